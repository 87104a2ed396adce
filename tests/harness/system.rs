//! What the tests need from the operating system, where Linux and macOS differ.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::ClockId;

/// The clock that nodes use for leases.
#[cfg(target_os = "linux")]
pub(crate) const LEASE_CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
pub(crate) const LEASE_CLOCK: ClockId = ClockId::Monotonic;

/// The highest limit of open files that macOS always accepts.
const OPEN_FILES: u64 = 10_240;

/// Gives the tests' clients more than the 256 open files with which macOS starts a process.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(OPEN_FILES).min(OPEN_FILES);
    if limit.current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }).unwrap();
    }
}

/// Lowers a limit of a running process.
#[cfg(target_os = "linux")]
pub fn limit(process: u32, resource: Resource, value: u64) {
    let process = rustix::process::Pid::from_raw(process.try_into().unwrap());
    rustix::process::prlimit(process, resource, Rlimit { current: Some(value), maximum: Some(value) })
        .unwrap();
}

#[cfg(not(target_os = "linux"))]
pub fn limit(_process: u32, _resource: Resource, _value: u64) {
    panic!("this test needs Linux, which can change the limits of another process");
}

/// Returns whether a signal has stopped the process.
pub(crate) fn is_stopped(process: u32) -> bool {
    // The program may be missing on Linux, and the file is missing on macOS.
    let state = match std::fs::read_to_string(format!("/proc/{process}/stat")) {
        Ok(stat) => stat.rsplit(')').next().unwrap_or_default().to_owned(),
        Err(_) => {
            let shown =
                std::process::Command::new("ps").args(["-o", "state=", "-p", &process.to_string()]).output();
            String::from_utf8_lossy(&shown.unwrap().stdout).into_owned()
        }
    };
    state.trim_start().starts_with('T')
}
