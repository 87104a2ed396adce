//! A table file that is missing, truncated or changed is never served, and its rows are fetched again.

mod budget;
mod repairs;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

const VALUES: usize = 100;
const VICTIM: usize = 1;
/// Time without new or removed files after which the stored states name all of them.
const QUIET_FOR: Duration = Duration::from_millis(1500);

/// A value that doesn't compress.
pub(crate) fn value(key: usize, len: usize) -> Vec<u8> {
    let mut state = key as u64;
    let mut value = vec![0; len];
    for chunk in value.chunks_mut(8) {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        chunk.copy_from_slice(&(state ^ (state >> 32)).to_le_bytes()[..chunk.len()]);
    }
    value
}

/// A node's table files with their lengths, the largest last.
pub(crate) fn files(cluster: &Cluster, node: usize) -> BTreeSet<(u64, PathBuf)> {
    let entries = fs::read_dir(cluster.node(node).data_dir().join("tables")).into_iter().flatten();
    entries.flatten().filter_map(|entry| Some((entry.metadata().ok()?.len(), entry.path()))).collect()
}

pub(crate) fn wait_for_quiet_files(cluster: &Cluster) {
    let mut last = BTreeSet::new();
    let mut since = Instant::now();
    wait_until("the table files stay the same", PATIENCE, || {
        let now = (0..cluster.len()).flat_map(|node| files(cluster, node)).collect();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        check(!last.is_empty() && since.elapsed() > QUIET_FOR, || format!("{last:?}"))
    });
}

/// Reads each value from the victim's replica and from the primary. An error is retried, a wrong answer is not.
fn check_values(cluster: &Cluster) {
    for key in 0..VALUES {
        for query in ["?read=replica&max_age_ms=60000", ""] {
            let path = format!("/kv/{key}{query}");
            let read = wait_until(&format!("{path} is read"), PATIENCE, || {
                let read = cluster.http.get(&cluster.node(VICTIM).http, &path)?;
                check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
            });
            assert!(read.body == value(key, 100_000), "{path} is wrong, with status {}", read.status);
        }
    }
}

fn change_a_byte(file: &Path, len: u64) {
    let mut bytes = fs::read(file).unwrap();
    bytes[len as usize / 2] ^= 0x20;
    fs::write(file, bytes).unwrap();
}

fn filled_cluster(partitions: &str) -> Cluster {
    let flags = ["--mode", "sync", "--partitions", partitions, "--memory-budget", "2MB"];
    let cluster = Cluster::start(3, Options::default().disks().flags(&flags));
    for key in 0..VALUES {
        wait_until("a value is written", PATIENCE, || {
            let put =
                cluster.http.put(&cluster.node(key % 3).http, &format!("/kv/{key}"), value(key, 100_000))?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
    }
    cluster
}

#[test]
fn a_missing_truncated_or_changed_table_file_is_never_served_and_is_copied_again() {
    let mut cluster = filled_cluster("4");
    let remove: fn(&Path, u64) = |file, _| fs::remove_file(file).unwrap();
    let truncate: fn(&Path, u64) =
        |file, len| fs::File::options().write(true).open(file).unwrap().set_len(len / 2).unwrap();
    for (name, damage) in [("missing", remove), ("truncated", truncate), ("changed", change_a_byte)] {
        wait_for_quiet_files(&cluster);
        cluster.kill9(VICTIM);
        let (len, file) = files(&cluster, VICTIM).pop_last().unwrap();
        damage(&file, len);
        cluster.launch(VICTIM);
        cluster.wait_until_settled();
        check_values(&cluster);
        wait_until(&format!("the {name} file is reported and all replicas are equal"), PATIENCE, || {
            let shown =
                cluster.http.post(&cluster.node(0).http, "/partitions/full-sync", &serde_json::json!({}))?;
            check(shown.status == 200 && shown.json()["equal"] == true, || shown.text())?;
            check(cluster.node(VICTIM).log().contains("replica is damaged"), || "no warning".to_owned())?;
            let health = cluster.try_get(0, "/health/partitions")?;
            check(health["healthy_replicas"] == 12, || health.to_string())
        });
        check_values(&cluster);
    }
}
