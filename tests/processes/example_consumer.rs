//! The example `consumer` as three processes, whose files grow during kills, freezes, a network partition, panics and a
//! rolling deploy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tumen_harness::{Cluster, Options, PATIENCE, check, quick_or_long, wait_until};

use crate::example_applications::{start_with, wait_until_whole};

const SHARDS: usize = 12;
/// The other shards stay empty. Their loops never wait for their entities, so only the lease can stop them.
const GROWING: usize = 6;

struct Folder<'a>(&'a Path);

impl Folder<'_> {
    fn file(&self, shard: usize, extension: &str) -> PathBuf {
        self.0.join(format!("{shard}.{extension}"))
    }

    fn append(&self, shard: usize, extension: &str, line: &str) {
        let mut file = File::options().create(true).append(true).open(self.file(shard, extension)).unwrap();
        file.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// The loop of each read, in order.
    fn reads(&self, shard: usize) -> Vec<String> {
        fs::read_to_string(self.file(shard, "reads")).unwrap().lines().map(str::to_owned).collect()
    }

    fn node_of_last_shard(&self) -> String {
        self.reads(SHARDS - 1).pop().unwrap().split(' ').next().unwrap().to_owned()
    }

    /// Waits until each shard was read three more times, and not by this node.
    fn wait_for_reads_without(&self, node: &str) {
        let before: Vec<_> = (0..SHARDS).map(|shard| self.reads(shard).len()).collect();
        for (shard, before) in before.into_iter().enumerate() {
            wait_until("the shard is read", PATIENCE, || {
                let reads = self.reads(shard).split_off(before);
                check(reads.iter().filter(|it| !it.starts_with(node)).count() >= 3, || {
                    format!("{shard}: {reads:?}")
                })
            });
        }
    }
}

fn cause_faults(cluster: &mut Cluster, folder: &Folder<'_>, round: usize) {
    let victim = (cluster.leader(0) + round) % 3;
    let name = cluster.node(victim).name.clone();
    cluster.kill9(victim);
    folder.wait_for_reads_without(&name);
    cluster.launch(victim);
    wait_until_whole(cluster);

    folder.wait_for_reads_without("none");
    let name = folder.node_of_last_shard();
    let victim = cluster.number_of(&name);
    cluster.freeze(victim);
    folder.wait_for_reads_without(&name);
    (0..SHARDS).for_each(|shard| folder.append(shard, "reads", "thawed"));
    cluster.thaw(victim);
    wait_until_whole(cluster);

    cause_cut(cluster, folder);
    for number in 0..3 {
        cluster.terminate(number);
        cluster.launch(number);
        wait_until_whole(cluster);
    }

    // Health reports repeated panics for a while, so they come last.
    cause_panics(folder);
}

fn cause_cut(cluster: &Cluster, folder: &Folder<'_>) {
    folder.wait_for_reads_without("none");
    let name = folder.node_of_last_shard();
    let victim = cluster.number_of(&name);
    cluster.cut(victim, &[(victim + 1) % 3, (victim + 2) % 3]);
    folder.wait_for_reads_without(&name);
    cluster.heal();
    wait_until_whole(cluster);
}

fn cause_panics(folder: &Folder<'_>) {
    (0..SHARDS).for_each(|shard| folder.append(shard, "panic", ""));
    folder.wait_for_reads_without("none");
    assert!((0..SHARDS).all(|shard| !folder.file(shard, "panic").exists()));
}

/// Checks that no loop reads after its successor has. A process that froze in the middle of a read completes that one.
fn check_loops(shard: usize, reads: &[String], loops_min: usize) {
    let mut seen = BTreeSet::new();
    let mut present = None;
    let mut may_complete = false;
    let mut completed = 0;
    for (at, reader) in reads.iter().enumerate() {
        if reader == "thawed" {
            may_complete = true;
        } else if seen.insert(reader) {
            present = Some(reader);
        } else if present != Some(reader) {
            assert!(
                std::mem::take(&mut may_complete),
                "shard {shard}, read {at}: {reader} beside {present:?}"
            );
            completed += 1;
        }
    }
    eprintln!(
        "shard {shard}: {} reads, {} loops, {completed} reads completed after a freeze",
        reads.len(),
        seen.len()
    );
    assert!(seen.len() >= loops_min, "shard {shard}: {seen:?}");
}

#[test]
fn each_line_counts_once_and_one_loop_reads_a_shard_at_a_time() {
    consume_during(2, |cluster, folder| {
        cause_cut(cluster, folder);
        cause_panics(folder);
    });
}

#[test]
#[ignore = "long: adds kills, freezes and a rolling deploy"]
fn each_line_counts_once_through_all_faults() {
    consume_during(3, |cluster, folder| {
        (0..quick_or_long(1, 3)).for_each(|round| cause_faults(cluster, folder, round));
    });
}

fn consume_during(loops_min: usize, faults: fn(&mut Cluster, &Folder<'_>)) {
    let dir = tempfile::tempdir().unwrap();
    let folder = Folder(dir.path());
    (0..SHARDS).for_each(|shard| fs::write(folder.file(shard, "reads"), "").unwrap());
    let envs = [("TUMEN_PARTITIONS", "12"), ("SHARDS", dir.path().to_str().unwrap())];
    let (mut cluster, _) = start_with("consumer", 3, Options::default().disks().proxies(), &envs);
    let mut expected = BTreeMap::new();
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| faults(&mut cluster, &folder));
        while !faults.is_finished() {
            let line = format!("line {}", expected.len());
            (0..GROWING).for_each(|shard| folder.append(shard, "log", &line));
            expected.insert(line, 1);
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    eprintln!("{} lines", GROWING * expected.len());
    for shard in 0..SHARDS {
        let expected = if shard < GROWING { json!(expected) } else { json!({}) };
        wait_until("each line has counted once", PATIENCE, || {
            let counts = cluster.try_get(0, &format!("/shards/{shard}"))?;
            check(counts == expected, || format!("shard {shard}: {counts}"))
        });
        check_loops(shard, &folder.reads(shard), loops_min);
    }
}
