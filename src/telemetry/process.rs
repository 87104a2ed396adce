//! Resources that this process uses. Figures that the system doesn't provide are `None`.

use std::fs;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

pub(crate) fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

pub(crate) fn resident_bytes() -> Option<u64> {
    status_field("VmRSS:").map(|kib| kib << 10)
}

pub(crate) fn threads() -> Option<u64> {
    status_field("Threads:")
}

pub(crate) fn open_files() -> Option<u64> {
    Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64)
}

pub(crate) fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

fn status_field(name: &str) -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
