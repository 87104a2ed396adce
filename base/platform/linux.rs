//! The clock, ids and figures of Linux, most of them from `/proc`.

use std::ffi::{c_int, c_void};
use std::fs;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::path::Path;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use rustix::time::ClockId;
use tumen_core::cluster::membership::loopback::Loopback;

use super::{MemoryLimits, TcpProgress};

/// `CLOCK_MONOTONIC` would stand still while the machine is suspended.
pub(super) const LEASE_CLOCK: ClockId = ClockId::Boottime;

/// The soft limit that a node requests. It is no higher, because some programs that the node may start do work for each
/// possible file descriptor.
pub(super) const OPEN_FILES_WANTED: u64 = 65_536;
pub(super) const OPEN_FILES_DIR: &str = "/proc/self/fd";

/// Address space of a thread's stack. The limits of a process count all of it.
const STACK_LEN: u64 = 2 << 20;
/// Address space that an allocator requests at a time, with its overhead. It fails once that no longer fits.
const ARENA_LEN: u64 = 144 << 20;

/// Returns a number that changes at each timer interrupt of the kernel, which is at least every 10 ms.
///
/// The coarse wall clock is used because it also jumps when the machine resumes from a suspend.
#[inline]
pub fn clock_tick() -> Option<u64> {
    let now = rustix::time::clock_gettime(ClockId::RealtimeCoarse);
    Some((now.tv_sec << 30 | now.tv_nsec).cast_unsigned())
}

pub(super) fn machine_boot() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned())
}

/// Returns the name of the host, which in a container is that of the container or its pod.
pub fn host_name() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

/// Returns whether an existing path lies in a container's own layer or in memory, by the type of its file system.
pub fn is_temporary(path: &Path) -> bool {
    // These are the magic numbers of `statfs(2)` and of aufs. The width of their field depends on the architecture.
    const OVERLAY: u32 = 0x794c_7630;
    const AUFS: u32 = 0x6175_6673;
    const TMPFS: u32 = 0x0102_1994;
    const RAMFS: u32 = 0x8584_58f6;
    rustix::fs::statfs(path).is_ok_and(|found| matches!(found.f_type as u32, OVERLAY | AUFS | TMPFS | RAMFS))
}

/// Returns the loopback interface of this process. `None` if the system does not identify it. A rejected connection to
/// a loopback address then proves nothing, and other nodes wait until the lease has expired.
pub fn loopback() -> Option<Loopback> {
    let namespace = fs::read_link("/proc/self/ns/net").ok()?;
    Some(Loopback::new(&machine_boot()?, namespace.to_str()?))
}

/// Number of threads of this process.
pub fn threads() -> Option<u64> {
    status_field("Threads:")
}

/// Resident memory of this process, in bytes.
pub fn resident_memory() -> Option<u64> {
    status_field("VmRSS:").map(|kib| kib << 10)
}

/// The memory of this process, without the files that it maps. The page cache is not a part of it.
pub fn private_memory() -> Option<u64> {
    status_field("RssAnon:").map(|kib| kib << 10).or_else(resident_memory)
}

/// Returns the memory that glibc's allocator keeps for reuse to the system. After a burst it would otherwise keep it for good.
#[cfg_attr(
    target_env = "gnu",
    allow(unsafe_code, reason = "only this function of glibc releases its free memory")
)]
#[allow(clippy::missing_const_for_fn, reason = "it is empty with other C libraries")]
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: the function takes a number, and may be called from any thread at any time.
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> c_int;
        }
        malloc_trim(0);
    }
}

/// Reads the limits of this process's memory.
pub fn memory_limits() -> MemoryLimits {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/self/status");
    let number = |name| field(&status, name).unwrap_or(0);
    let data_overhead = number("Threads:") * STACK_LEN + ARENA_LEN;
    // Code, and address space that allocators have reserved. They may still use the latter, hence the lower bound.
    let other_mappings = number("VmSize:").saturating_sub(number("VmData:")) << 10;
    let usable = |limit: u64, overhead| limit.saturating_sub(overhead).max(limit / 4);
    let limits = [
        container_limit(&read("/proc/self/cgroup"), Path::new("/sys/fs/cgroup")),
        getrlimit(Resource::Data).current.map(|limit| usable(limit, data_overhead)),
        getrlimit(Resource::As).current.map(|limit| usable(limit, data_overhead + other_mappings)),
    ];
    let machine = field(&read("/proc/meminfo"), "MemTotal:").map(|kib| kib << 10);
    // A control group without a limit may show a huge one.
    let own =
        limits.into_iter().flatten().min().filter(|limit| machine.is_none_or(|machine| *limit < machine));
    MemoryLimits { own, machine }
}

/// The lowest limit of these control groups and their ancestors. A container may see its own group as the root.
fn container_limit(groups: &str, root: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let group = Path::new(group.trim_start_matches('/'));
        let lowest = |root: &Path, file: &str| {
            let read =
                |group| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
            group.ancestors().filter_map(read).min()
        };
        if controllers.is_empty() {
            // Above `memory.high` the kernel throttles the process, which can cost it its lease.
            ["memory.max", "memory.high"].into_iter().filter_map(|file| lowest(root, file)).min()
        } else if controllers.split(',').any(|it| it == "memory") {
            lowest(&root.join("memory"), "memory.limit_in_bytes")
        } else {
            None
        }
    };
    groups.lines().filter_map(limit_of).min()
}

/// Reads the number of CPUs that this process's container may use, such as 0.25.
pub fn cpu_limit() -> Option<f64> {
    container_cpus(&fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
}

/// As [`container_limit`], for the CPU.
fn container_cpus(groups: &str, root: &Path) -> Option<f64> {
    let read = |file| fs::read_to_string(file).unwrap_or_default();
    let mut limits = Vec::new();
    for (controllers, group) in groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':')) {
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            if controllers.is_empty() {
                limits.push(read(root.join(group).join("cpu.max")));
            } else if controllers.split(',').any(|it| it == "cpu") {
                let files = ["cpu.cfs_quota_us", "cpu.cfs_period_us"];
                limits.push(files.map(|file| read(root.join("cpu").join(group).join(file))).join(" "));
            }
        }
    }

    // Each text has a quota and its period. Without a limit, the quota is `max` or -1.
    let cpus = limits.iter().filter_map(|text| {
        let mut numbers = text.split_whitespace().map_while(|number| number.parse::<u32>().ok());
        Some(f64::from(numbers.next()?) / f64::from(numbers.next()?))
    });
    cpus.min_by(f64::total_cmp)
}

fn status_field(name: &str) -> Option<u64> {
    field(&fs::read_to_string("/proc/self/status").ok()?, name)
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// Drops a file's pages from the cache, so that the next read reaches the disk. It is only a hint.
pub fn drop_cached(file: &fs::File) {
    _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

// Offsets in `struct tcp_info` of `linux/tcp.h`, which only grows at its end.
const RETRANSMITS: usize = 2;
const PROBES: usize = 3;
const LAST_ACK_RECV: usize = 56;
const BYTES_ACKED: usize = 120;

/// Reads what the peer of a TCP socket has acknowledged. `None` if the kernel doesn't say.
#[allow(unsafe_code, reason = "neither rustix nor tokio reads TCP_INFO")]
pub fn tcp_progress(socket: BorrowedFd<'_>) -> Option<TcpProgress> {
    unsafe extern "C" {
        fn getsockopt(socket: c_int, level: c_int, name: c_int, value: *mut c_void, len: *mut u32) -> c_int;
    }
    const IPPROTO_TCP: c_int = 6;
    const TCP_INFO: c_int = 11;

    let mut info = [0_u8; BYTES_ACKED + 8];
    let mut len = info.len() as u32;
    // SAFETY: the socket is open, and the kernel writes at most `len` bytes to `info`.
    let status = unsafe {
        getsockopt(socket.as_raw_fd(), IPPROTO_TCP, TCP_INFO, info.as_mut_ptr().cast(), &raw mut len)
    };
    if status != 0 {
        return None;
    }

    parse_tcp_info(info.get(..len as usize)?)
}

fn parse_tcp_info(info: &[u8]) -> Option<TcpProgress> {
    let acknowledged = u64::from_ne_bytes(*info.get(BYTES_ACKED..)?.first_chunk()?);
    let silence_ms = u32::from_ne_bytes(*info[LAST_ACK_RECV..].first_chunk()?);
    let unanswered = info[RETRANSMITS].max(info[PROBES]);

    // gVisor supports the call, but leaves all these fields zero.
    if acknowledged == 0 && silence_ms == 0 && unanswered == 0 {
        return None;
    }
    Some(TcpProgress { acknowledged, silence: Duration::from_millis(silence_ms.into()), unanswered })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_leaves_the_acknowledgements_out_reports_no_progress() {
        // gVisor sets the state of the connection, and its round trip.
        let mut info = [0; BYTES_ACKED + 8];
        info[0] = 1;
        info[68] = 200;
        assert!(parse_tcp_info(&info).is_none());

        info[BYTES_ACKED..].copy_from_slice(&7_u64.to_ne_bytes());
        assert_eq!(parse_tcp_info(&info).unwrap().acknowledged, 7);
        assert!(parse_tcp_info(&info[..104]).is_none());
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pod/node/memory.max", "max\n"),
            ("pod/throttled/memory.high", "300\n"),
            ("pod/memory.max", "500\n"),
            ("memory/memory.limit_in_bytes", "700\n"),
            ("pod/node/cpu.max", "max 100000\n"),
            ("pod/cpu.max", "25000 100000\n"),
            ("cpu/cpu.cfs_quota_us", "150000\n"),
            ("cpu/cpu.cfs_period_us", "100000\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        let limit = |groups| container_limit(groups, root.path());
        assert_eq!(limit("0::/pod/node\n"), Some(500));
        assert_eq!(limit("5:cpu:/pod\n4:memory:/docker/1f\n0::/\n"), Some(700));
        assert_eq!(limit("0::/pod/throttled\n"), Some(300));
        assert_eq!(limit("0::/other\n"), None);

        let cpus = |groups| container_cpus(groups, root.path());
        assert_eq!(cpus("0::/pod/node\n"), Some(0.25));
        assert_eq!(cpus("5:cpu,cpuacct:/docker/1f\n"), Some(1.5));
        assert_eq!(cpus("0::/other\n"), None);
    }
}
