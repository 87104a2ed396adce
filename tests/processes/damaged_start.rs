//! A lone node that finds damage when it starts deletes nothing, and continues with what is intact.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::table_files::value;

const VALUES: usize = 200;
const VALUE_LEN: usize = 10_000;

/// Runs a command at a node. Both results have all that it printed.
pub(crate) fn run(cluster: &Cluster, node: usize, command: &str) -> Result<String, String> {
    let output =
        bare().args(command.split_whitespace()).args(["--http", &cluster.node(node).http]).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(printed) } else { Err(printed) }
}

/// The files of a data directory whose paths contain this text, in the order of their numbers.
pub(crate) fn files(dir: &Path, text: &str) -> Vec<PathBuf> {
    let entries = [dir, &dir.join("tables")].map(fs::read_dir).into_iter().flatten().flatten().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
    files.retain(|file| file.is_file() && file.to_str().unwrap().contains(text));
    files.sort_by_key(|file| (file.as_os_str().len(), file.clone()));
    files
}

/// Changes a file in its place.
pub(crate) fn change(file: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(file).unwrap();
    edit(&mut bytes);
    fs::write(file, bytes).unwrap();
}

fn options() -> Options {
    Options::default().disks().flags(&["--mode", "strong", "--partitions", "4", "--memory-budget", "1MB"])
}

/// A node of whose values at least half have reached the tables' files.
fn filled_node() -> Cluster {
    let cluster = Cluster::start(1, options());
    for key in 0..VALUES {
        wait_until("a value is written", PATIENCE, || {
            let put =
                cluster.http.put(&cluster.node(0).http, &format!("/kv/{key}"), value(key, VALUE_LEN))?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
    }
    wait_until("the values are in files", PATIENCE, || {
        let len = cluster.measured(0, "tumen_file_bytes") as usize;
        check(len > VALUES * VALUE_LEN / 2, || len.to_string())
    });
    cluster
}

/// Returns the number of values that are left. None may be wrong.
fn count_values(cluster: &Cluster) -> usize {
    let is_left = |key: &usize| {
        let read = wait_until("a value is read", PATIENCE, || {
            let read = cluster.http.get(&cluster.node(0).http, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        assert!(read.status == 404 || read.body == value(*key, VALUE_LEN), "value {key} is wrong");
        read.status == 200
    };
    (0..VALUES).filter(is_left).count()
}

fn set_aside(cluster: &Cluster) -> Vec<Json> {
    wait_until("the node lists what it has set aside", PATIENCE, || {
        let list = cluster.get(0, "/cluster/set-aside");
        check(list["unanswered"][0].is_null(), || list.to_string())
            .map(|()| list["entries"].as_array().unwrap().clone())
    })
}

fn contents(dir: &Path, text: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |file: PathBuf| (file.strip_prefix(dir).unwrap().to_owned(), fs::read(&file).unwrap());
    files(dir, text).into_iter().map(read).collect()
}

fn wait_until_lost(cluster: &Cluster) {
    wait_until("all partitions are lost", PATIENCE, || {
        let lost = cluster.try_get(0, "/partitions?lost=true")?;
        check(lost["partitions"].as_array().unwrap().len() == 4, || lost.to_string())
    });
}

#[test]
fn damaged_headers_cost_nothing_and_files_that_nothing_names_stay_until_an_operator_removes_them() {
    let mut cluster = filled_node();
    let dir = cluster.node(0).data_dir();
    cluster.kill9(0);
    let segment = files(&dir, ".segment").pop().unwrap();
    change(&segment, |bytes| bytes[5] ^= 1);
    cluster.launch(0);
    assert_eq!(count_values(&cluster), VALUES);
    assert!(cluster.node(0).log().contains(segment.file_name().unwrap().to_str().unwrap()));
    assert!(set_aside(&cluster).is_empty());

    cluster.kill9(0);
    change(&dir.join("copies.redb"), |bytes| bytes[..4096].fill(7));
    cluster.launch(0);
    assert_eq!(count_values(&cluster), VALUES);
    assert!(run(&cluster, 0, "set-aside list").unwrap().contains("copies.redb is damaged"));

    cluster.kill9(0);
    let before = ["/tables/", ".segment"].map(|text| contents(&dir, text));
    fs::remove_file(dir.join("copies.redb")).unwrap();
    cluster.launch(0);
    wait_until_lost(&cluster);
    let entry = set_aside(&cluster).remove(1);
    let aside = Path::new(entry["path"].as_str().unwrap());
    assert!(before == ["/tables/", ".segment"].map(|text| contents(aside, text)));
    assert!(entry["bytes"].as_u64().unwrap() > (VALUES * VALUE_LEN) as u64, "{entry}");
    let status = run(&cluster, 0, "status").unwrap();
    assert!(
        status.lines().any(|line| line.starts_with("set aside") && line.contains("B on node-1")),
        "{status}"
    );

    assert!(run(&cluster, 0, "set-aside remove --all").unwrap_err().contains("--yes"));
    assert!(run(&cluster, 0, "set-aside remove other --yes").unwrap_err().contains("nothing is set aside"));
    for name in ["tumen.redb", "..%2Ftumen.redb"] {
        let refused =
            cluster.http.delete(&cluster.node(0).http, &format!("/cluster/set-aside/node-1/{name}"));
        assert_eq!(refused.unwrap().status, 404);
    }
    run(&cluster, 0, &format!("set-aside remove {} --yes", entry["name"].as_str().unwrap())).unwrap();
    assert!(!aside.exists() && set_aside(&cluster).len() == 1);
    run(&cluster, 0, "set-aside remove --all --yes").unwrap();
    assert!(!run(&cluster, 0, "status").unwrap().contains("set aside"));
}

#[test]
fn replicas_of_another_cluster_are_set_aside_as_a_whole_data_directory() {
    let mut cluster = filled_node();
    let mut other = Cluster::start(1, options());
    cluster.terminate(0);
    other.terminate(0);
    let dir = cluster.node(0).data_dir();
    let votes = fs::read(dir.join("tumen.redb")).unwrap();
    fs::copy(other.node(0).data_dir().join("tumen.redb"), dir.join("tumen.redb")).unwrap();
    cluster.launch(0);
    wait_until_lost(&cluster);
    let aside = set_aside(&cluster)[0]["path"].as_str().unwrap().to_owned();
    cluster.kill9(0);
    fs::write(Path::new(&aside).join("tumen.redb"), votes).unwrap();
    cluster.node_mut(0).forget_flags(&["--data-dir"]);
    cluster.node_mut(0).flag(&["--data-dir", &aside]);
    cluster.launch(0);
    assert_eq!(count_values(&cluster), VALUES);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn failed_reads_are_no_damage_and_a_failed_fsync_is_remembered() {
    let mut cluster = filled_node();
    let dir = cluster.node(0).data_dir();
    cluster.kill9(0);
    let disk = crate::failing_disk::FailingDisk::attach(cluster.node_mut(0));
    for file in ["tumen.redb", "copies.redb", ".segment"] {
        let _failure = disk.fail("reads", file);
        cluster.launch(0);
        assert_eq!(cluster.node_mut(0).wait_for_end(PATIENCE).code(), Some(1));
        let log = cluster.node(0).log();
        assert!(log.contains("check the disk") && log.contains(file) && !log.contains("damaged"), "{log}");
    }
    cluster.launch(0);
    for (file, said) in
        [(".segment", "an fsync of the last run failed"), ("copies.redb", "writing the file again")]
    {
        cluster.wait_until_settled();
        let failure = disk.fail("syncs", file);
        drop(cluster.http.put(&cluster.node(0).http, "/kv/other", "value"));
        cluster.node_mut(0).wait_for_end(PATIENCE);
        drop(failure);
        assert_eq!(files(&dir, ".sync-failed").len(), 1);
        cluster.launch(0);
        assert_eq!(count_values(&cluster), VALUES);
        assert!(cluster.node(0).log().contains(said) && files(&dir, ".sync-failed").is_empty(), "{file}");
    }
    assert!(set_aside(&cluster).is_empty());

    // Starts that keep failing share one copy.
    cluster.kill9(0);
    change(&dir.join("copies.redb"), |bytes| bytes[0] ^= 1);
    let failure = disk.fail("syncs", "copies.redb.rebuilt");
    for _ in 0..2 {
        cluster.launch(0);
        cluster.node_mut(0).wait_for_end(PATIENCE);
    }
    drop(failure);
    cluster.launch(0);
    assert_eq!(count_values(&cluster), VALUES);
    assert_eq!(set_aside(&cluster).len(), 1);
}

#[test]
#[ignore = "it waits for the scrub: .ci/full runs it"]
fn the_scrub_writes_a_damaged_segment_again_before_a_start_needs_it() {
    let mut cluster = filled_node();
    let dir = cluster.node(0).data_dir();
    // The first pass follows a start.
    cluster.restart(0);
    cluster.wait_until_settled();
    cluster.freeze(0);
    let segment = files(&dir, ".segment").remove(0);
    change(&segment, |bytes| bytes[..200].fill(7));
    cluster.thaw(0);
    wait_until("the segment is replaced", PATIENCE, || check(!segment.exists(), || "it exists".to_owned()));
    cluster.restart(0);
    assert_eq!(count_values(&cluster), VALUES);
    assert!(set_aside(&cluster).is_empty());
}
