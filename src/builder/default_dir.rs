//! The default data directory, which all programs with the same cluster name and node name share.
//!
//! A node without seeds whose directory belongs to a cluster of several nodes waits for the others. That is right after a
//! restart. But another program, or a node that is meant to run alone, would wait forever. So the directory records how its
//! node was last started.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use tumen_actors::cluster::health_monitor::Source;
use tumen_actors::node::{MembersRecord, Runtime, StartError};
use tumen_actors::{platform, private_files};
use tumen_core::cluster::health::Reason;

use crate::config::Config;

const FILE_NAME: &str = "last-start.txt";

/// How a node is started.
#[derive(Debug, Default)]
pub(super) struct Start {
    /// The address that it advertises.
    pub(super) address: String,
    /// The kinds of entities, workers and children that its program declares.
    pub(super) kinds: BTreeSet<String>,
    /// True if it looks for other nodes. This isn't recorded.
    pub(super) has_seeds: bool,
}

/// Checks that the node won't wait for the members of another program's cluster. Does nothing for a directory that was set.
pub(super) fn check_members(config: &Config, start: &Start) -> Result<(), StartError> {
    let Some(dir) = config.chosen_data_dir().filter(|_| !start.has_seeds) else { return Ok(()) };
    let Some(last) = Start::read(dir) else { return Ok(()) };
    let difference = if last.address != start.address {
        format!("in which this node had the address {} instead of {}", last.address, start.address)
    } else if last.kinds != start.kinds && last.kinds.is_disjoint(&start.kinds) {
        "whose program had none of this program's actors".to_owned()
    } else {
        return Ok(());
    };

    let record = config
        .effective_state_dir()
        .and_then(|state_dir| MembersRecord::read(&state_dir, &config.cluster, &config.name, &last.address));
    let members = record.map(|record| record.contents.members).unwrap_or_default();
    if members.is_empty() {
        return Ok(());
    }
    let members: Vec<String> = members.iter().map(ToString::to_string).collect();
    Err(StartError::Store(format!(
        "its data belongs to a cluster with {}, {difference}; nothing was changed; to continue that cluster, start this node as \
         before, or set data_dir to {}",
        members.join(" and "),
        dir.display()
    )))
}

/// Logs the default directory, and records the start in it. The node has opened the directory by now.
pub(super) fn record(config: &Config, start: &Start) {
    let Some(dir) = config.chosen_data_dir() else { return };
    tracing::info!(data_dir = %dir.display(), "node keeps its data in the default directory");
    if let Err(error) = start.write(dir) {
        tracing::warn!(data_dir = %dir.display(), %error, "{FILE_NAME} not written");
    }
}

/// Reports a default directory that won't outlive its container or machine. The node runs anyway, because first trials happen
/// there.
pub(super) fn report_if_temporary(config: &Config, runtime: &Runtime) {
    let Some(dir) = config.chosen_data_dir().filter(|dir| platform::is_temporary(dir)) else { return };
    let reason = Reason::DataDirTemporary { node: config.name.clone() };

    // A first program has no subscriber, and a subscriber may filter tumen's lines.
    if tracing::enabled!(tracing::Level::WARN) {
        tracing::warn!(data_dir = %dir.display(), "{reason}");
    } else {
        drop(writeln!(io::stderr(), "tumen: {reason}"));
    }
    runtime.health().report(Source::new("data_dir"), [reason]);
}

impl Start {
    fn read(dir: &Path) -> Option<Self> {
        let text = fs::read_to_string(dir.join(FILE_NAME)).ok()?;
        let mut start = Self::default();
        for line in text.lines() {
            match line.split_once(' ') {
                Some(("address", address)) => address.clone_into(&mut start.address),
                Some(("kind", kind)) => start.kinds.extend([kind.to_owned()]),
                _ => {}
            }
        }
        Some(start)
    }

    /// The file isn't synced. After a power cut it may be empty, which names no members and so stops no start.
    fn write(&self, dir: &Path) -> io::Result<()> {
        let mut file = private_files::create(&dir.join(FILE_NAME))?;
        writeln!(file, "address {}", self.address)?;
        self.kinds.iter().try_for_each(|kind| writeln!(file, "kind {kind}"))
    }
}
