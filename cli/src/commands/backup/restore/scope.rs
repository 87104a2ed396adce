//! The partitions that a restore writes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tumen::__cli::shapes::{BeginRestore, PartitionDetail, Partitions};
use tumen_core::wire::stable_hash;

use super::{RETRY_DELAY, RestoreArgs};
use crate::commands::backup::archive::FileInfo;
use crate::commands::backup::create::KEYS;
use crate::commands::client::{CliError, Client, encoded};
use crate::commands::health::doctor::lost_partitions;

/// Time within which all nodes learn that a loss was accepted.
const REPORTED_WITHIN: Duration = Duration::from_secs(3);

/// What a restore changes besides the records that it writes. The default is nothing.
#[derive(Default)]
pub(super) struct Scope {
    /// Names of partitions and directories. Empty: all.
    names: BTreeSet<String>,
    /// True if the restore concerns the whole application. Its actors then restart, as after a crash.
    pub(super) is_whole: bool,
    /// True if the keys of each entity or key that it writes are deleted first.
    pub(super) forgets_keys: bool,
    /// True if workers are restored without the data that the cluster's program doesn't know.
    drops_unknown_fields: bool,
}

impl Scope {
    /// # Errors
    /// A partition is unknown or lost.
    pub(super) fn new(client: &Client, args: &RestoreArgs) -> Result<Self, CliError> {
        let lost: Vec<String> =
            lasting(|| lost_partitions(client))?.into_iter().map(|partition| partition.id).collect();
        if !lost.is_empty() {
            let lost = lost.join(",");
            return Err(CliError::Backup(format!(
                "a restore needs all partitions, but these are lost: {lost}. Nothing was changed. Start their nodes, or run \
                 `tumen partition accept-loss --all`. Then --partition {lost} restores only them"
            )));
        }

        let name_of = |id: &String| {
            client
                .get::<PartitionDetail>(&format!("/partitions/{}", encoded(id)))
                .map(|found| found.value.partition.id)
        };
        let names = args.partition.iter().map(name_of).collect::<Result<_, _>>()?;
        let forgets_keys = (args.overwrite || args.replace) && !args.without.iter().any(|name| name == KEYS);
        Ok(Self {
            names,
            is_whole: args.partition.is_empty(),
            forgets_keys,
            drops_unknown_fields: args.drop_unknown_fields,
        })
    }

    /// The request that begins the restore. A command with other partitions, or without `--replace`, does not continue it.
    pub(super) fn begin(&self, backup: &str, dir: &str, args: &RestoreArgs) -> BeginRestore {
        let mut options = if args.replace { " --replace".to_owned() } else { String::new() };
        if !self.names.is_empty() {
            options += &format!(" --partition {}", self.list());
        }
        let backup = match options.is_empty() {
            true => backup.to_owned(),
            false => format!("{backup}+{:x}", stable_hash(options.as_bytes())),
        };
        BeginRestore {
            backup,
            source: Some(format!("{dir}{options:.512}")),
            overwrite: args.overwrite || args.replace,
        }
    }

    /// The last parameters of a request, if it needs any.
    pub(super) fn query(&self) -> String {
        if self.names.is_empty() { String::new() } else { format!("&partitions={}", self.list()) }
    }

    /// As [`Self::query`], for a request that writes or checks the records of this file.
    pub(super) fn query_for(&self, file: &FileInfo) -> String {
        let drops = self.drops_unknown_fields && file.kind.is_some();
        self.query() + if drops { "&drop_unknown_fields=true" } else { "" }
    }

    /// Its partitions, without directories.
    pub(super) fn partitions(&self, client: &Client) -> Result<Vec<String>, CliError> {
        let all = client
            .get::<Partitions>("/partitions")?
            .value
            .partitions
            .into_iter()
            .map(|partition| partition.id);
        Ok(all.filter(|id| self.names.is_empty() || self.names.contains(id)).collect())
    }

    fn list(&self) -> String {
        self.names.iter().map(String::as_str).collect::<Vec<_>>().join(",")
    }
}

/// Returns the obstacles that don't end in a moment. A restore often follows `accept-loss` directly.
pub(super) fn lasting<T>(find: impl Fn() -> Result<Vec<T>, CliError>) -> Result<Vec<T>, CliError> {
    let begun = Instant::now();
    loop {
        let found = find()?;
        if found.is_empty() || begun.elapsed() >= REPORTED_WITHIN {
            return Ok(found);
        }
        std::thread::sleep(RETRY_DELAY);
    }
}
