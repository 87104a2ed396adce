//! Where a node's data lives. A node forgets its data at a restart only if its settings say so.
//!
//! ```text
//!  `data_dir` is set ────────────────────────────────────▶ that directory
//!  `memory_only`, a caller, or consistency `available` ──▶ memory
//!  an arbiter, and no entities or replicated workers ────▶ memory, with the arbiter's copy
//!  no arbiter, and the node reaches only this machine ───▶ STATE_DIR/data/CLUSTER/NODE
//!  none of these ────────────────────────────────────────▶ the node doesn't start
//! ```

use std::path::{Path, PathBuf};

use tumen_actors::node::MembersRecord;

use super::path::{has_data, shell_word};
use super::{Address, Config, ConfigErrors, Problem, Seed};

const SET_DATA_DIR: &str = "set data_dir (TUMEN_DATA_DIR) to a directory that outlives the process";
const SET_MEMORY_ONLY: &str =
    "set memory_only (TUMEN_MEMORY_ONLY=true) to accept that the data is lost when all nodes stop";

/// The facts about a program that decide where its data may live.
#[derive(Clone, Copy)]
pub(crate) struct Program {
    /// True if it has an arbiter, from a setting or from its code.
    pub(crate) has_arbiter: bool,
    /// True if it has entities or replicated workers.
    pub(crate) replicates: bool,
}

impl Config {
    /// Sets `data_dir` to the default directory if the node needs that. No file is created.
    ///
    /// # Errors
    /// The node has no default directory, and its settings don't say where its data lives.
    pub(crate) fn locate_data(&mut self, program: Program) -> Result<(), ConfigErrors> {
        if self.data_dir.is_some() || self.chooses_memory() {
            return Ok(());
        }
        if program.has_arbiter {
            let data = if program.replicates {
                "entities and replicated workers, such as the key-value store of `tumen node`"
            } else if !self.arbiter_copy {
                "the children, because arbiter_copy is false"
            } else {
                return Ok(());
            };
            return Err(problem(format!(
                "the arbiter keeps no copy of {data}; {SET_DATA_DIR}, or {SET_MEMORY_ONLY}. With entities or replicated \
                 workers, a takeover also waits for an operator, unless you set arbiter_may_lose_data"
            )));
        }

        let dir = self.default_data_dir().map_err(|reason| {
            problem(format!(
                "the node has no place for its data, and gets no default directory because {reason}; {SET_DATA_DIR}, or set \
                 arbiter (TUMEN_ARBITER) if the program has no entities and no replicated workers, or {SET_MEMORY_ONLY}"
            ))
        })?;
        self.data_dir = Some(dir);
        self.has_default_data_dir = true;
        Ok(())
    }

    /// Returns whether the node will have a data directory, unless its code adds an arbiter.
    pub(super) fn expects_data_dir(&self) -> bool {
        let needs_default = !self.chooses_memory() && self.arbiter.is_none();
        self.data_dir.is_some() || (needs_default && self.default_data_dir().is_ok())
    }

    fn chooses_memory(&self) -> bool {
        self.memory_only || self.caller || self.consistency.is_available()
    }

    /// Returns the default directory, or the reason why this node has none.
    fn default_data_dir(&self) -> Result<PathBuf, &'static str> {
        // A directory inside a pod's container would count as a disk, and vanish with the pod.
        if !self.stays_on_this_machine() {
            return Err("it can reach other machines");
        }
        if !self.origins.contains_key("name") {
            return Err("it takes its name from the host, as a pod does");
        }
        // Tests start such nodes. They must not share a directory with each other, or with the program that they test.
        if !self.is_findable() {
            return Err("it listens on port 0, as a test does");
        }

        let state_dir = self.effective_state_dir().filter(|dir| dir.is_absolute());
        let state_dir = state_dir.ok_or("it has no home directory or absolute state_dir")?;
        Ok(state_dir.join("data").join(file_name(self.cluster.as_str())).join(file_name(self.name.as_str())))
    }

    fn stays_on_this_machine(&self) -> bool {
        let seeds = self.join.iter().map(|(Seed::Cluster(address) | Seed::Http(address))| address);
        let http_seeds = self.known_nodes.iter().map(|seed| &seed.0);
        let own = std::iter::once(&self.listen.0).chain(&self.advertise);
        own.chain(seeds).chain(http_seeds).all(Address::is_loopback)
    }

    /// Returns `state_dir`, or else the directory that the XDG Base Directory Specification defines, if the user has a home
    /// directory.
    pub(crate) fn effective_state_dir(&self) -> Option<PathBuf> {
        self.state_dir.clone().or_else(user_state_dir)
    }

    /// Returns the data directory if the node has chosen it by default.
    pub(crate) fn chosen_data_dir(&self) -> Option<&Path> {
        self.data_dir.as_deref().filter(|_| self.has_default_data_dir)
    }

    /// Adds to the reason of a failure how to start afresh, if the node uses a default directory. Its user may not know of
    /// that directory, and another program with the same names may have filled it.
    pub(crate) fn with_fresh_start_advice(&self, reason: String) -> String {
        let Some(dir) = self.chosen_data_dir() else { return reason };
        // The other nodes' directories belong to the same cluster, and would bring it back.
        let cluster_dir = shell_word(dir.parent().unwrap_or(dir));
        format!(
            "{reason}\nThis node uses the default data directory {}. If its data is left from another program or trial, give \
             this cluster another name, or start afresh: stop all nodes of the cluster {}, and delete their \
             data with\n    rm -r {cluster_dir}\nTo use another directory, set data_dir. In a test, set memory_only.",
            dir.display(),
            self.cluster
        )
    }

    /// Records the data directory in the user's state directory too, which doesn't move when `state_dir` is changed or
    /// forgotten. `address` is the address that the node advertises.
    pub(crate) fn record_data_dir(&self, address: &str) {
        let (Some(data_dir), Some(user_dir)) = (&self.data_dir, user_state_dir()) else { return };
        if !self.is_findable() || self.state_dir.as_ref().is_none_or(|dir| *dir == user_dir) {
            return;
        }

        // A service often has no home that it can write to.
        if let Err(error) =
            MembersRecord::write_data_dir(&user_dir, &self.cluster, &self.name, address, data_dir)
        {
            tracing::debug!(dir = %user_dir.display(), %error, "data directory recorded only in state_dir");
        }
    }

    /// Checks that the node isn't about to start without the data that it had at its last start. `address` is the address that
    /// it advertises.
    ///
    /// # Errors
    /// The node has used another directory before, which still has data.
    pub(crate) fn check_previous_data_dir(&self, address: &str) -> Result<(), ConfigErrors> {
        self.check_records(address, self.state_dir.iter().chain(&user_state_dir()))
    }

    fn check_records<'a>(
        &self,
        address: &str,
        dirs: impl Iterator<Item = &'a PathBuf>,
    ) -> Result<(), ConfigErrors> {
        let is_set = self.data_dir.is_some() && !self.has_default_data_dir;
        let is_filled = self.data_dir.as_deref().is_some_and(has_data);
        // A directory that is set and has data may be a copy of the previous one.
        if (is_set && is_filled) || (self.data_dir.is_none() && self.chooses_memory()) || self.caller {
            return Ok(());
        }

        // Nodes with the same names and their own addresses and directories are unrelated. But a node that has lost its
        // `data_dir` may have lost its other variables too.
        let records = dirs.flat_map(|dir| {
            if is_set || is_filled {
                Vec::from_iter(MembersRecord::read(dir, &self.cluster, &self.name, address))
            } else {
                MembersRecord::read_all(dir, &self.cluster, &self.name)
            }
        });
        let own = self.data_dir.as_ref().and_then(|dir| dir.canonicalize().ok());
        for MembersRecord { path, contents } in records {
            let Some(previous) = contents.data_dir.map(PathBuf::from) else { continue };
            if has_data(&previous) && previous.canonicalize().ok() != own {
                return Err(problem(self.describe_previous_data_dir(&previous, &path)));
            }
        }
        Ok(())
    }

    fn describe_previous_data_dir(&self, previous: &Path, record: &Path) -> String {
        let previous = previous.display();
        let (now, or_move) = match &self.data_dir {
            Some(dir) => {
                let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.clone());
                (format!("would now use {}", dir.display()), ", or move that directory to the new path")
            }
            None => ("now has no data_dir".to_owned(), ""),
        };
        format!(
            "{} has its data in {previous}, but {now}; to keep the data, set data_dir (TUMEN_DATA_DIR) to {previous}{or_move}; \
             to start without the data, rename or delete that directory, or else the file {} that records it",
            self.name,
            record.display()
        )
    }
}

/// Returns tumen's part of the user's state directory.
pub(super) fn user_state_dir() -> Option<PathBuf> {
    let in_home = || Some(path_in_variable("HOME")?.join(".local/state"));
    Some(path_in_variable("XDG_STATE_HOME").or_else(in_home)?.join("tumen"))
}

/// Returns the value of an environment variable, if it is an absolute path.
pub(crate) fn path_in_variable(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// Returns the name of a cluster or node as a file name. Such a name has no `/` or `%`, but may be `..`.
fn file_name(name: &str) -> String {
    name.strip_prefix('.').map_or_else(|| name.to_owned(), |rest| format!("%2E{rest}"))
}

fn problem(text: String) -> ConfigErrors {
    ConfigErrors(vec![Problem::new(text)])
}

#[cfg(test)]
mod tests;
