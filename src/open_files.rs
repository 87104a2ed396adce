//! The process's limit of open files, and the share of it that HTTP clients may use.
//!
//! The other half is a reserve for the data directory, the connections to other nodes and the application.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit that a node asks for. Some programs that it may start do work for each possible file, so it is no higher.
const WANTED: u64 = 65_536;

/// Raises the soft limit, as far as the hard limit allows.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::debug!(%error, current, wanted, "limit of open files not raised");
    }
}

/// Number of files that HTTP connections may use. It follows a limit that is changed while the process runs.
pub(crate) fn http_share() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.and_then(|limit| usize::try_from(limit / 2).ok()).unwrap_or(usize::MAX)
}
