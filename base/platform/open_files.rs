//! The process's limit of open files, and the share of it that HTTP clients may use.
//!
//! The other half is a reserve for the data directory, the connections to other nodes and the application.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::system::OPEN_FILES_WANTED;

/// Raises the soft limit, as far as the hard limit allows. It is often 1,024 on Linux, and 256 on macOS.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES_WANTED, |maximum| maximum.min(OPEN_FILES_WANTED));
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::debug!(%error, current, wanted, "limit of open files not raised");
    }
}

/// The present soft limit, if there is one.
pub fn limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Number of files that are open now.
pub fn count() -> Option<u64> {
    Some(std::fs::read_dir(super::system::OPEN_FILES_DIR).ok()?.count() as u64)
}

/// Number of files that HTTP connections may use. It follows a limit that is changed while the process runs.
pub fn http_share() -> usize {
    limit().and_then(|limit| usize::try_from(limit / 2).ok()).unwrap_or(usize::MAX)
}
