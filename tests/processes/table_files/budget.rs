//! The memory budget holds although every table is small.

use super::*;

const LIMIT: usize = 256 << 20;
const LEN: usize = 10_000;
/// One and a half times the limit.
const KEYS: usize = 40_000;
const WRITERS: usize = 16;

fn peak_memory(cluster: &Cluster) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.node(0).id().unwrap())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    peak.trim_end_matches("kB").trim().parse::<usize>().unwrap() << 10
}

fn write(cluster: &Cluster, key: usize) {
    wait_until("a value is written", PATIENCE, || {
        let put = cluster.http.put(&cluster.node(0).http, &format!("/kv/{key}"), value(key, LEN))?;
        assert_ne!(put.status, 507, "after {} MB: {}", key * LEN / 1_000_000, put.text());
        check(put.status < 300, || put.text())
    });
}

#[test]
#[ignore = "writes 400 MB, and needs Linux"]
fn a_node_with_1024_partitions_stores_more_than_its_memory_limit() {
    let flags =
        ["--mode", "strong", "--partitions", "1024", "--replication", "1", "--memory-limit", "256MiB"];
    let cluster = &Cluster::start(1, Options::default().disks().flags(&flags));
    std::thread::scope(|scope| {
        for first in 0..WRITERS {
            scope.spawn(move || (first..KEYS).step_by(WRITERS).for_each(|key| write(cluster, key)));
        }
    });
    for key in (0..KEYS).step_by(37) {
        wait_until("a value is read", PATIENCE, || {
            let read = cluster.http.get(&cluster.node(0).http, &format!("/kv/{key}"))?;
            check(read.body == value(key, LEN), || format!("{key} has status {}", read.status))
        });
    }
    let in_files = cluster.measured(0, "tumen_file_bytes") as usize;
    let peak = peak_memory(cluster);
    eprintln!("{} MiB in files, at most {} MiB in memory", in_files >> 20, peak >> 20);
    assert!(in_files > LIMIT && peak < LIMIT);
}
