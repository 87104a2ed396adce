//! Limits and usage as the operating system shows them, in bytes. Figures that it doesn't provide are `None`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

use crate::store::REPLICAS_FILE_NAME;

/// Address space of a thread's stack. The limits of a process count all of it.
const STACK_LEN: u64 = 2 << 20;
/// Address space that an allocator requests at a time, with its overhead. It fails once that no longer fits.
const ARENA_LEN: u64 = 144 << 20;

/// The space that a data directory takes and has left.
pub(super) struct Directory {
    /// Without its directories.
    pub(super) used: u64,
    /// The part that is the store of the replicas.
    pub(super) store: u64,
    /// `None`: the file system shows no size.
    pub(super) free: Option<u64>,
}

pub(super) fn directory(path: &Path) -> Option<Directory> {
    let (mut used, mut store) = (0, 0);
    for file in fs::read_dir(path).ok()?.flatten() {
        // A store grows by holes, so its length says little.
        let len = file.metadata().map_or(0, |found| found.blocks() * 512);
        used += len;
        store += if file.file_name() == REPLICAS_FILE_NAME { len } else { 0 };
    }
    let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0);
    Some(Directory { used, store, free: disk.map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize)) })
}

/// The memory of this process, without the files that it maps. The page cache is not a part of it.
pub(super) fn resident_memory() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    field(&status, "RssAnon:").or_else(|| field(&status, "VmRSS:")).map(|kib| kib << 10)
}

/// The lower of the limits of the container and the process, and the memory of the machine.
pub(super) fn memory_limits() -> (Option<u64>, Option<u64>) {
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
    (
        limits.into_iter().flatten().min().filter(|limit| machine.is_none_or(|machine| *limit < machine)),
        machine,
    )
}

/// The lowest limit of these control groups and their ancestors. A container may see its own group as the root.
fn container_limit(groups: &str, root: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let read =
            |group: &Path| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(limit_of).min()
}

fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_counts_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("pod/node/memory.max", "max\n"),
            ("pod/memory.max", "500\n"),
            ("memory/memory.limit_in_bytes", "700\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        let limit = |groups| container_limit(groups, root.path());
        assert_eq!(limit("0::/pod/node\n"), Some(500));
        assert_eq!(limit("5:cpu:/pod\n4:memory:/docker/1f\n0::/\n"), Some(700));
        assert_eq!(limit("0::/other\n"), None);
    }
}
