//! A backup through a rolling deploy.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tumen_harness::{Cluster, Http, Options};

use super::apps::{lines, tumen};

/// More than the attempts that a backup makes in a cluster that doesn't change.
const RESTARTS: usize = 6;
/// A client writes a rising number to each of these keys in turn.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn write_chain(nodes: &[String], is_over: &AtomicBool) {
    let http = Http::new();
    for number in 1_u64.. {
        for key in KEYS {
            // The key makes a late first attempt harmless.
            let put = |node: &String| {
                http.put_keyed(node, &format!("/kv/{key}"), &format!("<{number}>"), &format!("{key}{number}"))
            };
            while !nodes.iter().any(|node| put(node).is_ok_and(|answer| answer.status < 300)) {
                if is_over.load(Ordering::Relaxed) {
                    return;
                }
                thread::sleep(Duration::from_millis(50));
            }
        }
        if is_over.load(Ordering::Relaxed) {
            return;
        }
    }
}

#[test]
fn a_backup_completes_although_each_node_restarts_twice() {
    let mut cluster = Cluster::start(3, Options::default().disks().small().long_lease());
    cluster.wait_until_settled();
    let dir = cluster.dir().join("monday").display().to_string();
    let nodes: Vec<String> = (0..3).map(|number| cluster.node(number).http.clone()).collect();

    let (proxy, reads) = super::proxy::start(&nodes[0], "GET /backup/kinds/kv/partition-0?");
    let is_over = Arc::new(AtomicBool::new(false));
    let writer = thread::spawn({
        let is_over = Arc::clone(&is_over);
        move || write_chain(&nodes, &is_over)
    });
    let backup = thread::spawn({
        let dir = dir.clone();
        move || tumen(&["backup", &dir, "--http", &proxy])
    });

    let mut restarts = 0;
    while !backup.is_finished() {
        if let Ok(_held) = reads.recv_timeout(Duration::from_millis(20))
            && restarts < RESTARTS
        {
            cluster.terminate(restarts % 3);
            cluster.launch(restarts % 3);
            cluster.wait_until_settled();
            cluster.wait_until_balanced();
            restarts += 1;
        }
    }
    is_over.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let (done, printed, errors) = backup.join().unwrap();
    assert!(done, "{printed}{errors}");
    assert_eq!(restarts, RESTARTS, "{errors}");

    let records = lines(&Path::new(&dir).join("kv.kind.jsonl.gz"));
    let numbers = KEYS.map(|key| {
        let change = records.iter().find(|record| record["key"] == key).unwrap()["change"].as_str().unwrap();
        let (before, _) = change.rsplit_once('>').unwrap();
        before.rsplit_once('<').unwrap().1.parse::<u64>().unwrap()
    });
    assert!(numbers.is_sorted_by(|earlier, later| earlier >= later), "{numbers:?}");
    assert!(numbers[0] <= numbers[3] + 1, "{numbers:?}");
}
