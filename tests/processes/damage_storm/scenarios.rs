//! Losses that the storm meets rarely or never: nodes that lag, and clients that delete.

use std::fs;
use std::ops::Range;

use serde_json::{Value as Json, json};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::damaged_start::{change, files, run};
use crate::table_files::{value, wait_for_quiet_files};

const LEN: usize = 50_000;

fn start(nodes: usize) -> Cluster {
    let replicas = nodes.to_string();
    let flags =
        ["--mode", "strong", "--partitions", "1", "--memory-budget", "1MB", "--replication", &replicas];
    Cluster::start(nodes, Options::default().disks().flags(&flags))
}

fn succeed(cluster: &Cluster, node: usize, command: &str) -> String {
    wait_until(command, PATIENCE, || run(cluster, node, command))
}

fn restore(cluster: &Cluster, flags: &str) -> Json {
    let command = format!("set-aside restore --json --work-dir {} {flags}", cluster.dir().display());
    serde_json::from_str(&run(cluster, 0, &command).unwrap()).unwrap()
}

fn write_large(cluster: &Cluster, keys: Range<usize>) {
    for key in keys {
        wait_until("a value is written", PATIENCE, || {
            let put = cluster.http.put(&cluster.node(0).http, &format!("/kv/{key}"), value(key, LEN))?;
            check(put.status < 300, || put.text())
        });
    }
}

fn read(cluster: &Cluster, key: &str) -> Option<Vec<u8>> {
    wait_until(key, PATIENCE, || {
        let read = cluster.http.get(&cluster.node(0).http, &format!("/kv/{key}"))?;
        check(matches!(read.status, 200 | 404), || read.text())
            .map(|()| (read.status == 200).then_some(read.body))
    })
}

fn texts<const N: usize>(cluster: &Cluster, keys: [&str; N]) -> [String; N] {
    keys.map(|key| read(cluster, key).map_or_else(|| "-".to_owned(), |it| String::from_utf8(it).unwrap()))
}

fn delete(cluster: &Cluster, key: &str) {
    assert!(cluster.http.delete(&cluster.node(0).http, &format!("/kv/{key}")).unwrap().status < 300);
}

fn remove_tables(cluster: &Cluster, node: usize) {
    files(&cluster.node(node).data_dir(), "/tables/")
        .into_iter()
        .for_each(|file| fs::remove_file(file).unwrap());
}

fn accept_loss(cluster: &Cluster) {
    succeed(cluster, 0, "partition accept-loss partition-0 --yes");
    succeed(cluster, 0, "partitions --verify");
}

#[test]
fn writes_behind_a_damaged_record_come_back_and_later_changes_stay() {
    let mut cluster = start(1);
    let keys = ["updated", "rewritten", "deleted", "deleted-later", "new", "destroyed"];
    keys[..4].iter().for_each(|key| cluster.put(0, key, "old"));
    cluster.put(0, "destroyed", "<needle>");
    ["updated", "rewritten", "new"].into_iter().for_each(|key| cluster.put(0, key, "lost"));
    delete(&cluster, "deleted");
    cluster.terminate(0);
    for file in files(&cluster.node(0).data_dir(), ".segment") {
        change(&file, |bytes| {
            if let Some(at) = bytes.windows(8).position(|here| here == b"<needle>") {
                bytes[at] ^= 1;
            }
        });
    }
    cluster.launch(0);
    accept_loss(&cluster);
    cluster.put(0, "rewritten", "later");
    delete(&cluster, "deleted-later");

    let expected =
        json!({ "records": { "kv": 3 }, "maybe_outdated": [], "changed_since": ["key \"rewritten\""] });
    assert_eq!(restore(&cluster, "--dry-run"), expected);
    assert_eq!(texts(&cluster, keys), ["old", "later", "old", "-", "-", "-"]);
    assert!(run(&cluster, 0, "set-aside restore other").unwrap_err().contains("No row was changed"));
    assert_eq!(restore(&cluster, ""), expected);
    assert_eq!(texts(&cluster, keys), ["lost", "later", "-", "-", "lost", "-"]);
    delete(&cluster, "new");
    cluster.put(0, "updated", "old");
    assert_eq!(restore(&cluster, "--older-rows")["records"], json!({}));
    assert_eq!(restore(&cluster, "--again --dry-run")["records"], json!({ "kv": 2 }));
    let outside = cluster.http.get(&cluster.node(0).http, "/cluster/set-aside/node-1/..%2F").unwrap();
    assert!(String::from_utf8_lossy(&outside.body).contains("no such directory"));
}

#[test]
#[ignore = "waits 15 s for a replica to count as stuck"]
fn the_rows_of_a_stuck_replica_are_set_aside_and_come_back() {
    let mut cluster = start(3);
    write_large(&cluster, 0..10);
    succeed(&cluster, 0, "partitions --verify");
    cluster.kill9(2);
    write_large(&cluster, 10..100);
    wait_for_quiet_files(&cluster);
    cluster.put(0, "readable", "in the log");
    (0..2).for_each(|node| cluster.kill9(node));
    (0..2).for_each(|node| remove_tables(&cluster, node));
    cluster.start_all();
    accept_loss(&cluster);
    delete(&cluster, "readable");

    let listed = restore(&cluster, "");
    assert_eq!(listed["maybe_outdated"].as_array().unwrap().len(), 10, "{listed}");
    assert!(read(&cluster, "3").is_none());
    restore(&cluster, "--older-rows");
    (0..10).for_each(|key| assert!(read(&cluster, &key.to_string()) == Some(value(key, LEN)), "{key}"));
    delete(&cluster, "3");
    restore(&cluster, "--older-rows");
    assert_eq!(texts(&cluster, ["readable", "3"]), ["-", "-"]);
}

#[test]
#[ignore = "takes 20 s"]
fn a_recovery_prefers_the_intact_survivor_and_can_combine_both() {
    let mut cluster = start(2);
    write_large(&cluster, 0..20);
    succeed(&cluster, 0, "partitions --verify");
    wait_for_quiet_files(&cluster);
    (0..2).for_each(|node| cluster.kill9(node));
    (0..2).for_each(|node| fs::remove_file(cluster.node(node).data_dir().join("tumen.redb")).unwrap());
    remove_tables(&cluster, 0);
    cluster.start_all();
    wait_until("the intact node is the better one", PATIENCE, || {
        let survey = cluster.try_get(0, "/cluster/recovery")?;
        check(survey["better_node"] == "node-2", || survey.to_string())
    });
    assert!(run(&cluster, 0, "cluster recover --yes").unwrap_err().contains("fewer damaged"));
    let (Ok(printed) | Err(printed)) = run(&cluster, 0, "cluster recover --yes --give-up-newer");
    assert!(printed.contains("`tumen set-aside restore`"), "{printed}");
    wait_until("the other node has joined", PATIENCE, || {
        let shown = cluster.try_get(0, "/cluster")?;
        check(tumen_harness::up(&shown).len() == 2, || shown.to_string())
    });
    accept_loss(&cluster);
    assert!(read(&cluster, "3").is_none());
    assert_eq!(restore(&cluster, "")["maybe_outdated"], json!([]));
    (0..20).for_each(|key| assert!(read(&cluster, &key.to_string()) == Some(value(key, LEN)), "{key}"));
}

#[test]
#[ignore = "takes 20 s"]
fn the_later_writes_of_a_node_that_returns_after_a_recovery_come_back() {
    let mut cluster = start(3);
    cluster.put(0, "updated", "old");
    succeed(&cluster, 0, "partitions --verify");
    cluster.kill9(0);
    ["updated", "new"].into_iter().for_each(|key| cluster.put(1, key, "lost"));
    (1..3).for_each(|node| cluster.kill9(node));
    cluster.launch(0);
    succeed(&cluster, 0, "cluster recover --stopped node-2,node-3");
    cluster.launch(1);
    cluster.wait_until_settled();
    assert_eq!(texts(&cluster, ["updated", "new"]), ["old", "-"]);
    restore(&cluster, "");
    assert_eq!(texts(&cluster, ["updated", "new"]), ["lost", "lost"]);
}

#[test]
fn a_replica_answers_after_a_recovery_that_lost_the_record_of_a_restore() {
    let mut cluster = start(1);
    cluster.put(0, "key", "value");
    let backup = cluster.dir().join("backup").display().to_string();
    succeed(&cluster, 0, &format!("backup {backup}"));
    // A recovery raises even the version of an empty configuration, so only the second one falls behind the restore's mark.
    for _ in 0..2 {
        succeed(&cluster, 0, &format!("restore {backup} --overwrite --yes"));
        cluster.terminate(0);
        fs::remove_file(cluster.node(0).data_dir().join("tumen.redb")).unwrap();
        cluster.launch(0);
        succeed(&cluster, 0, "cluster recover --yes");
        assert_eq!(texts(&cluster, ["key?read=replica&max_age_ms=60000"]), ["value"]);
    }
}
