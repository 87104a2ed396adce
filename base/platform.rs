//! All that differs between operating systems. A figure that a system doesn't provide is `None`.
//!
//! | | Linux | macOS |
//! |---|---|---|
//! | clock of leases | `CLOCK_BOOTTIME` | `CLOCK_MONOTONIC` |
//! | cheap check that little time has passed | `CLOCK_REALTIME_COARSE` | none, so the precise clock is read |
//! | id of the machine's boot | `/proc` | `sysctl` |
//! | proof of a crash | a rejected connection on loopback | none, so the lease has to expire |
//! | limit of memory | control group, process, machine | machine |
//! | limit of CPU | control group | none |
//! | the scrub of tables reads | the disk | through the page cache |
//! | acknowledgements of a TCP peer | `TCP_INFO`, except under gVisor | none |
//! | a file system that doesn't last | overlay, aufs, tmpfs, ramfs | none |
//!
//! Flushes need no code here. On macOS `fsync` leaves data in the drive's cache, but `File::sync_all` and `File::sync_data`
//! use `F_FULLFSYNC` there. tumen, redb and lsm-tree flush only with these two.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
pub mod open_files;

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
use self::linux as system;
#[cfg(target_os = "macos")]
use self::macos as system;
pub use self::system::is_temporary;
pub use self::system::{clock_tick, cpu_limit, drop_cached, memory_limits, private_memory};
pub use self::system::{host_name, loopback, release_free_memory, resident_memory, tcp_progress, threads};

/// Longest id of a machine's boot that the journal stores, in bytes.
const MACHINE_BOOT_LEN_MAX: usize = 64;

/// The limits of this process's memory, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryLimits {
    /// The lower of the limits of the container and the process.
    pub own: Option<u64>,
    /// The memory of the machine.
    pub machine: Option<u64>,
}

/// What the peer of a TCP connection has acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct TcpProgress {
    /// Number of bytes since the connection began.
    pub acknowledged: u64,
    /// Time since its last acknowledgement.
    pub silence: Duration,
    /// Number of consecutive retransmissions or probes without an acknowledgement.
    pub unanswered: u8,
}

/// Exits the process without running exit handlers or flushing any stream, because those can block. Unlike a signal, this also
/// works in process 1 of a container.
#[allow(unsafe_code, reason = "neither std nor rustix has `_exit`")]
pub fn exit_immediately(status: i32) -> ! {
    // SAFETY: POSIX gives `_exit` this signature, and no precondition.
    unsafe extern "C" {
        safe fn _exit(status: std::ffi::c_int) -> !;
    }
    _exit(status)
}

/// Time on the clock of leases. It counts while the machine sleeps, which `std::time::Instant` does on neither system.
#[inline]
pub fn lease_time() -> Duration {
    read_clock(system::LEASE_CLOCK)
}

/// Processor time of this process, user and system.
pub fn processor_time() -> Duration {
    read_clock(ClockId::ProcessCPUTime)
}

/// An id that changes when the machine restarts.
pub fn machine_boot() -> Option<String> {
    system::machine_boot().filter(|id| (1..=MACHINE_BOOT_LEN_MAX).contains(&id.len()))
}

#[inline]
fn read_clock(clock: ClockId) -> Duration {
    // These clocks are never negative.
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_of_leases_keeps_up_with_a_sleeping_thread() {
        let before = lease_time();
        std::thread::sleep(Duration::from_millis(20));
        assert!(lease_time() - before >= Duration::from_millis(19));
    }

    #[test]
    fn each_system_identifies_its_boot_and_measures_memory() {
        assert_eq!(Some(machine_boot().unwrap()), machine_boot());
        let plausible = 1 << 16..memory_limits().machine.unwrap();
        assert!(plausible.contains(&private_memory().unwrap()));
        assert!(plausible.contains(&resident_memory().unwrap()));
    }
}
