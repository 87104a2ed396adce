//! Settings of a running cluster, changed by commands during writes and compared with the flags of the nodes.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Instant;

use serde_json::json;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, wait_until};

/// Number of acknowledged writes before a setting changes, and again between the change and the kill.
const WRITES: usize = 60;

/// Starts three nodes as in the README: the first alone, the others with its address.
fn quick_start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(3, Options::default().alone().disks().flags(flags));
    let first = cluster.node(0).listen.clone();
    for number in [1, 2] {
        cluster.node_mut(number).flag(&["--join", &first]);
    }
    cluster.launch(0);
    cluster.wait_until_settled();
    cluster.start_all();
    cluster.wait_until_settled();
    cluster
}

/// Runs an operator command at a node. Returns whether it succeeded, and its output.
fn tumen(cluster: &Cluster, number: usize, words: &[&str]) -> (bool, String) {
    let url = format!("http://{}", cluster.node(number).http);
    let output = bare().args(words).args(["--http", &url, "--timeout", "60s"]).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

/// Changes a setting. On a loaded machine the leader may change during the command, so it is retried; a repeated change has
/// no further effect.
fn set(cluster: &Cluster, number: usize, setting: &str, value: &str) -> String {
    wait_until(&format!("{setting} is {value}"), PATIENCE, || {
        let (done, printed) = tumen(cluster, number, &["cluster", "set", setting, value]);
        let passes = ["timeout", "no_leader", "setting_changing", "not_released", "no_quorum"];
        assert!(done || passes.iter().any(|code| printed.contains(code)), "{printed}");
        check(done, || printed.clone()).map(|()| printed)
    })
}

/// Clients that write new keys continuously.
struct Clients {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<Vec<(String, Instant)>>>,
}

impl Clients {
    fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicUsize::new(0));
        let threads = (0..6).map(|client| {
            let stop = Arc::clone(&stop);
            let count = Arc::clone(&count);
            let node = cluster.node(client % 3).http.clone();
            std::thread::spawn(move || {
                let http = Http::new();
                let mut acknowledged = Vec::new();
                for number in 0.. {
                    if stop.load(Ordering::SeqCst) {
                        break;
                    }
                    let key = format!("client-{client}-{number}");
                    let put = http.put(&node, &format!("/kv/{key}"), &key);
                    if put.is_ok_and(|put| matches!(put.status, 201 | 204)) {
                        acknowledged.push((key, Instant::now()));
                        count.fetch_add(1, Ordering::SeqCst);
                    }
                }
                acknowledged
            })
        });
        Self { threads: threads.collect(), stop, count }
    }

    /// Waits for [`WRITES`] more acknowledged writes.
    fn write_on(&self) {
        let before = self.count.load(Ordering::SeqCst);
        wait_until("clients write on", PATIENCE, || {
            let now = self.count.load(Ordering::SeqCst);
            check(now >= before + WRITES, || format!("{} writes", now - before))
        });
    }

    /// Stops the clients. Returns the keys of the acknowledged writes with their times.
    fn end(self) -> Vec<(String, Instant)> {
        self.stop.store(true, Ordering::SeqCst);
        self.threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    }
}

/// Kills all nodes at the same time with `kill -9`.
fn kill_all(cluster: &mut Cluster) {
    let ids = (0..cluster.len()).map(|number| cluster.node(number).id().unwrap().to_string());
    let killed = Command::new("kill").arg("-9").args(ids).status().unwrap();
    assert!(killed.success());
    (0..cluster.len()).for_each(|number| cluster.kill9(number));
}

fn check_all_there(cluster: &Cluster, acknowledged: &[(String, Instant)]) {
    let mut missing = Vec::new();
    for (key, _) in acknowledged {
        let read = wait_until(&format!("{key} is answered"), PATIENCE, || {
            let read = cluster.http.get(&cluster.node(1).http, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        if (read.status, read.text()) != (200, key.clone()) {
            missing.push(key);
        }
    }
    assert!(missing.is_empty(), "{} of {} are missing: {missing:?}", missing.len(), acknowledged.len());
}

#[test]
fn strong_holds_for_every_write_that_is_acknowledged_after_the_command_returned() {
    let _alone = crate::alone();
    let mut cluster = quick_start(&["--partitions", "16", "--mode", "async"]);
    let clients = Clients::start(&cluster);
    clients.write_on();
    let printed = set(&cluster, 1, "mode", "strong");
    let returned = Instant::now();
    assert!(printed.contains("mode is strong"), "{printed}");
    clients.write_on();
    kill_all(&mut cluster);
    let acknowledged = clients.end();
    let after = acknowledged.iter().filter(|(_, at)| *at > returned).count();
    assert!(after >= WRITES && acknowledged.len() >= after + WRITES, "{after} of {}", acknowledged.len());
    cluster.start_all();
    cluster.wait_until_settled();
    assert_eq!(cluster.get(0, "/cluster")["mode"], "strong", "it survives a restart");
    // Earlier acknowledged writes have reached the disks by then too.
    check_all_there(&cluster, &acknowledged);
}

#[test]
fn a_cluster_started_with_a_stronger_mode_is_not_ready_until_it_has_it() {
    let _alone = crate::alone();
    let mut cluster = quick_start(&["--partitions", "16", "--mode", "async"]);
    cluster.put(0, "kept", "value");
    (0..3).for_each(|number| cluster.terminate(number));
    for number in 0..3 {
        cluster.node_mut(number).forget_flags(&["--mode"]);
        cluster.node_mut(number).flag(&["--mode", "strong"]);
    }
    cluster.start_all();
    for number in 0..3 {
        let http = cluster.node(number).http.clone();
        wait_until("the node says what holds and how to change it", PATIENCE, || {
            let ready = cluster.http.get(&http, "/ready")?;
            assert_ne!(ready.status, 200, "it was taken for strong");
            check(ready.text().contains("tumen cluster set mode strong"), || ready.text())
        });
        let config = cluster.get(number, "/config");
        assert_eq!(
            (&config["mode"], &config["started_with"]),
            (&json!("async"), &json!({ "mode": "strong" }))
        );
    }
    let (healthy, printed) = tumen(&cluster, 2, &["doctor"]);
    assert!(!healthy && printed.contains("tumen cluster set mode strong"), "{printed}");
    let (_, printed) = tumen(&cluster, 2, &["status"]);
    assert!(printed.contains("was started with mode strong, but the cluster uses async"), "{printed}");
    set(&cluster, 2, "mode", "strong");
    cluster.wait_until_settled();
    let config = cluster.get(0, "/config");
    assert_eq!((&config["mode"], &config["started_with"]), (&json!("strong"), &json!(null)));
    assert_eq!(cluster.http.get(&cluster.node(0).http, "/kv/kept").unwrap().text(), "value");

    // After an operator weakens the mode by command, nodes that start with the previous value stay ready.
    set(&cluster, 0, "mode", "sync");
    cluster.restart(2);
    cluster.wait_until_settled();
    let (_, printed) = tumen(&cluster, 2, &["cluster", "settings"]);
    assert!(printed.contains("was started with mode strong, but the cluster uses sync"), "{printed}");
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn flags_that_change_node_by_node_lock_nobody_out_and_what_is_fixed_is_rejected() {
    let _alone = crate::alone();
    let mut cluster = quick_start(&["--partitions", "16", "--mode", "sync"]);
    let clients = Clients::start(&cluster);
    for number in 0..3 {
        cluster.terminate(number);
        cluster.node_mut(number).forget_flags(&["--mode"]);
        cluster.node_mut(number).flag(&["--mode", "async", "--strategy", "rotation"]);
        cluster.launch(number);
        cluster.wait_until_settled();
    }
    let config = cluster.get(1, "/config");
    assert_eq!((&config["mode"], &config["strategy"]), (&json!("sync"), &json!("balanced")));
    let (_, printed) = tumen(&cluster, 1, &["cluster", "settings"]);
    assert!(printed.contains("`tumen cluster set strategy rotation`"), "{printed}");

    cluster.terminate(2);
    cluster.node_mut(2).forget_flags(&["--partitions"]);
    cluster.node_mut(2).flag(&["--partitions", "32"]);
    cluster.launch(2);
    let status = cluster.node_mut(2).wait_for_end(PATIENCE);
    let log = cluster.node(2).log();
    assert!(!status.success() && log.contains("partitions is fixed when a cluster is founded"), "{log}");
    let (done, printed) = tumen(&cluster, 0, &["cluster", "set", "partitions", "32"]);
    assert!(!done && printed.contains("fixed when a cluster is founded"), "{printed}");
    check_all_there(&cluster, &clients.end());
}

#[test]
fn replicas_are_added_and_removed_while_clients_write() {
    let _alone = crate::alone();
    let cluster = quick_start(&["--partitions", "16", "--mode", "sync", "--replication", "2"]);
    let clients = Clients::start(&cluster);
    for copies in [3, 1, 2] {
        set(&cluster, copies % 3, "replication", &copies.to_string());
        wait_until(&format!("each partition has {copies} copies that count"), PATIENCE, || {
            for partition in 0..16 {
                let shown = cluster.try_get(0, &format!("/partitions/partition-{partition}"))?;
                let counted = shown["copies"].as_array().map_or(0, Vec::len);
                check(counted == copies && shown["state"] == "serving", || shown.to_string())?;
            }
            Ok::<_, String>(())
        });
    }
    cluster.wait_until_settled();
    check_all_there(&cluster, &clients.end());
}
