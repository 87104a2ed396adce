//! Keeps a node's responses accurate while it serves nothing: a rejection names its cause, and "not found" is reported
//! only if the node's tables are complete.

use tumen_actors::node::{Runtime, Uninformed};
use tumen_core::PartitionId;
use tumen_core::names::{self, Name};
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::routing::RouteError;

use crate::error::{Error, Result};

/// The codes of the rejections that an outage of the arbiter can cause.
const CAUSED_BY_OUTAGE: [&str; 4] = ["no_quorum", "not_ready", "no_leader", "no_plan"];

/// Checks that this node would know a name, or metadata under this key.
pub(crate) fn check_name(runtime: &Runtime, name: &Name) -> Result<()> {
    runtime.check_directories(&[names::directory_of(name)]).map_err(|err| rejection(runtime, err))
}

/// Checks that this node knows all names and all metadata.
pub(crate) fn check_all_names(runtime: &Runtime) -> Result<()> {
    check_all_directories(runtime).map_err(|err| rejection(runtime, err))
}

pub(crate) fn check_all_directories(runtime: &Runtime) -> Result<(), Uninformed> {
    let directories: Vec<PartitionId> = names::directories().collect();
    runtime.check_directories(&directories)
}

/// Checks that this node knows the members, and what they can run.
pub(crate) fn check_members(runtime: &Runtime) -> Result<()> {
    runtime.check_directories(&[]).map_err(|err| rejection(runtime, err))
}

/// Checks that this node knows the cluster's configuration.
pub(crate) fn check_configuration(runtime: &Runtime) -> Result<()> {
    runtime.check_configuration().map_err(|err| rejection(runtime, err))
}

#[cold]
fn rejection(runtime: &Runtime, err: Uninformed) -> Error {
    let error = match err {
        Uninformed::NotJoined => RouteError::NoPlan.into(),
        Uninformed::NoLease => CallError::NoQuorum.into(),
        Uninformed::Lost(directory) => Error::Lost(directory.to_string()),
        Uninformed::Loading => CallError::NotReady.into(),
    };
    explain(runtime, error)
}

/// Replaces a rejection that an outage of the arbiter has caused with an error that names the arbiter.
#[cold]
pub(crate) fn explain(runtime: &Runtime, error: Error) -> Error {
    if matches!(error, Error::Handler(_)) {
        return error;
    }
    caused_by_arbiter(runtime, error.code()).unwrap_or(error)
}

/// Returns the error for a rejection with this code, if the arbiter has caused it.
#[cold]
pub(crate) fn caused_by_arbiter(runtime: &Runtime, code: &str) -> Option<Error> {
    let code = CAUSED_BY_OUTAGE.into_iter().find(|it| *it == code)?;
    // A caller node keeps its lease, and only receives the rejections of the paused members.
    if runtime.lease_guard().is_open() && code != "no_quorum" {
        return None;
    }
    Some(Error::ArbiterAway { why: runtime.arbiter_outage()?, code })
}

/// Applies [`explain`] to a result.
pub(crate) trait Explained<T> {
    fn explained(self, runtime: &Runtime) -> Result<T>;
}

impl<T, E: Into<Error>> Explained<T> for Result<T, E> {
    fn explained(self, runtime: &Runtime) -> Result<T> {
        self.map_err(|error| explain(runtime, error.into()))
    }
}
