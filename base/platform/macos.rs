//! The clock, ids and figures of macOS.

use rustix::time::ClockId;
use sysctl::{Ctl, Sysctl};
use tumen_core::cluster::membership::loopback::Loopback;

use super::{MemoryLimits, TcpProgress};

/// Unlike Linux's clock of this name, it continues while the system is asleep: see Apple's `clock_gettime(3)`.
pub(super) const LEASE_CLOCK: ClockId = ClockId::Monotonic;

/// `OPEN_MAX`. Apple's `setrlimit(2)` advises no higher soft limit, even if there is no hard one.
pub(super) const OPEN_FILES_WANTED: u64 = 10_240;
pub(super) const OPEN_FILES_DIR: &str = "/dev/fd";

/// macOS has no clock that is much cheaper than the precise one.
#[inline]
pub const fn clock_tick() -> Option<u64> {
    None
}

pub(super) fn machine_boot() -> Option<String> {
    // `kern.boottime` would change when the wall clock is set.
    kernel_value("kern.bootsessionuuid")
}

/// Returns the name of the host.
pub fn host_name() -> Option<String> {
    kernel_value("kern.hostname")
}

/// Always `None`, so other nodes wait until the lease has expired. Apple's `listen(2)` allows a full queue to reject a
/// connection, and a frozen node would then be mistaken for a crashed one.
pub fn loopback() -> Option<Loopback> {
    None
}

/// Resident memory of this process, in bytes.
pub fn resident_memory() -> Option<u64> {
    memory_stats::memory_stats().map(|usage| usage.physical_mem as u64)
}

/// The memory that counts towards a limit. It includes the program's code here.
pub fn private_memory() -> Option<u64> {
    resident_memory()
}

/// Always `None`: threads aren't counted here.
pub fn threads() -> Option<u64> {
    None
}

/// Reads the limits of this process's memory.
pub fn memory_limits() -> MemoryLimits {
    let machine = kernel_value("hw.memsize").and_then(|bytes| bytes.parse().ok());
    MemoryLimits { own: None, machine }
}

fn kernel_value(name: &str) -> Option<String> {
    Ctl::new(name).ok()?.value_string().ok()
}

/// This system has no call that drops a file's pages from the cache.
pub const fn drop_cached(_: &std::fs::File) {}

/// Always `None`: acknowledgements aren't read here.
pub const fn tcp_progress(_: std::os::fd::BorrowedFd<'_>) -> Option<TcpProgress> {
    None
}

/// Always `false`: containers on macOS run Linux, and no home directory is in memory.
pub const fn is_temporary(_: &std::path::Path) -> bool {
    false
}

/// macOS has no containers that limit the CPU.
pub const fn cpu_limit() -> Option<f64> {
    None
}

/// The system's allocator releases free memory by itself.
pub const fn release_free_memory() {}
