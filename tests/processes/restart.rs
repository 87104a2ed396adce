//! Nodes that restart with their original command lines rejoin their cluster while clients continue. This includes the
//! founder. The cluster is started as in the README: `node-1` has no seeds, and the others join it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value as Json;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, wait_until};

/// Number of keys written before the first restart.
const KEYS: usize = 30;

/// Starts three nodes one after the other and writes the keys.
fn readme(options: Options) -> Cluster {
    let mut cluster = Cluster::prepare(1, options.alone().flags(&["--health-interval", "200ms"]));
    cluster.add(&[0]);
    cluster.add(&[0]);
    cluster.start_all();
    wait_until_healthy(&cluster);
    for number in 0..KEYS {
        cluster.put(number % 3, &format!("old-{number}"), &format!("value-{number}"));
    }
    wait_until_healthy(&cluster);
    cluster
}

/// Waits until all running nodes are in one cluster and each reports it as healthy. Returns the cluster's id.
fn wait_until_healthy(cluster: &Cluster) -> Json {
    let shown = cluster.wait_until_settled();
    wait_until("every node calls the cluster healthy", PATIENCE, || {
        cluster.awake().into_iter().try_for_each(|number| {
            let health = cluster.try_get(number, "/health/cluster")?;
            let whole = health["replicas"]["healthy"] == health["replicas"]["total"];
            check(health["status"] == "healthy" && whole, || health.to_string())
        })
    });
    shown["id"].clone()
}

/// Checks every initial key at every node.
fn check_keys(cluster: &Cluster) {
    for number in 0..KEYS {
        for node in cluster.awake() {
            let read = read(&cluster.http, &cluster.node(node).http, &format!("old-{number}"));
            assert_eq!(read, Some(format!("value-{number}")), "old-{number} at {}", cluster.node(node).name);
        }
    }
}

/// Reads a key at a node and retries until it succeeds.
fn read(http: &Http, node: &str, key: &str) -> Option<String> {
    wait_until(&format!("{node} answers for {key}"), PATIENCE, || {
        let read = http.get(node, &format!("/kv/{key}"))?;
        check(matches!(read.status, 200 | 404), || read.text())?;
        Ok::<_, String>((read.status == 200).then(|| read.text()))
    })
}

/// Runs `work` while one client per node reads and writes. An existing key must never be reported as missing. Returns the
/// values of the acknowledged writes by key.
fn under_load(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) -> BTreeMap<String, String> {
    let nodes: Vec<String> = (0..cluster.len()).map(|number| cluster.node(number).http.clone()).collect();
    let over = AtomicBool::new(false);
    let written = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for (client, node) in nodes.iter().enumerate() {
            let over = &over;
            let written = &written;
            scope.spawn(move || {
                let http = Http::new();
                for turn in 0.. {
                    if over.load(Ordering::SeqCst) {
                        return;
                    }
                    // A restarting node refuses the connection or reports that it is not ready.
                    let key = format!("old-{}", turn % KEYS);
                    if let Ok(read) = http.get(node, &format!("/kv/{key}")) {
                        assert_ne!(read.status, 404, "{node} lost {key}");
                    }
                    let key = format!("new-{client}-{turn}");
                    let value = turn.to_string();
                    if http.put(node, &format!("/kv/{key}"), &value).is_ok_and(|put| put.status == 201) {
                        written.lock().unwrap().insert(key, value);
                    }
                    thread::sleep(Duration::from_millis(5));
                }
            });
        }
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(cluster)));
        over.store(true, Ordering::SeqCst);
        done.unwrap_or_else(|err| std::panic::resume_unwind(err));
    });
    written.into_inner().unwrap()
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn a_founder_that_is_killed_and_started_at_once_rejoins_under_load() {
    let mut cluster = readme(Options::default().flags(&["--mode", "sync"]));
    let id = wait_until_healthy(&cluster);
    let written = under_load(&mut cluster, |cluster| {
        for forgets in [false, true, false] {
            cluster.kill9(0);
            if forgets {
                // The node does not remember the other members, as after the loss of its state directory. They connect to it
                // instead.
                std::fs::remove_dir_all(cluster.node(0).state_dir()).unwrap();
            }
            cluster.launch(0);
            assert_eq!(wait_until_healthy(cluster), id, "it is the same cluster");
        }
    });
    check_keys(&cluster);
    assert!(!written.is_empty());
    for (key, value) in &written {
        assert_eq!(
            read(&cluster.http, &cluster.node(0).http, key).as_ref(),
            Some(value),
            "{key} was acknowledged"
        );
    }
}

#[test]
fn a_rolling_restart_without_data_directories_keeps_every_key() {
    let mut cluster = readme(Options::default());
    let id = wait_until_healthy(&cluster);
    under_load(&mut cluster, |cluster| {
        for number in 0..3 {
            cluster.terminate(number);
            cluster.launch(number);
            assert_eq!(wait_until_healthy(cluster), id, "it is the same cluster");
        }
    });
    check_keys(&cluster);
}

/// Kills a node and deletes its data.
fn empty(cluster: &mut Cluster, number: usize) {
    cluster.kill9(number);
    std::fs::remove_dir_all(cluster.node(number).data_dir()).unwrap();
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn a_founder_whose_data_directory_was_emptied_rejoins() {
    let mut cluster = readme(Options::default().disks().flags(&["--mode", "strong"]));
    let id = wait_until_healthy(&cluster);
    under_load(&mut cluster, |cluster| {
        empty(cluster, 0);
        cluster.launch(0);
        assert_eq!(wait_until_healthy(cluster), id, "it is the same cluster");
    });
    // All nodes restart. The founder has neither data nor a list of members, but the others still have theirs and inform it.
    empty(&mut cluster, 0);
    cluster.kill9(1);
    cluster.kill9(2);
    std::fs::remove_dir_all(cluster.node(0).state_dir()).unwrap();
    cluster.start_all();
    assert_eq!(wait_until_healthy(&cluster), id, "it is the same cluster");
    check_keys(&cluster);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it relies on the proof of crashes")]
fn after_a_full_stop_without_disks_one_cluster_is_bootstrapped() {
    let mut cluster = readme(Options::default());
    let previous = wait_until_healthy(&cluster);
    (0..3).for_each(|number| cluster.kill9(number));
    cluster.start_all();
    assert_ne!(wait_until_healthy(&cluster), previous, "nobody remembers anything");
    // A single node that starts the next day founds a cluster. On the same machine it can verify that the others have
    // exited.
    (0..3).for_each(|number| cluster.terminate(number));
    cluster.launch(0);
    cluster.wait_until_settled();
}

/// Runs a command of `tumen` against this node and returns its stdout.
fn tumen(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let http = format!("http://{}", cluster.node(node).http);
    let done = bare().args(args).args(["--http", &http]).output().unwrap();
    assert!(done.stderr.is_empty(), "{args:?}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8(done.stdout).unwrap()
}

#[test]
fn silence_bootstraps_nothing_and_two_clusters_that_meet_report_it() {
    let mut cluster = readme(Options::default().disks().flags(&["--mode", "strong"]));
    let id = wait_until_healthy(&cluster);
    // The other nodes are stopped, and their disks may still have the cluster's data.
    cluster.kill9(1);
    cluster.kill9(2);
    empty(&mut cluster, 0);
    cluster.launch(0);
    let waits = wait_until("the founder says whom it waits for", PATIENCE, || {
        let ready = cluster.http.get(&cluster.node(0).http, "/ready")?;
        check(ready.status == 503 && ready.text().contains("tumen cluster found"), || ready.text())
            .map(|()| ready.text())
    });
    for missing in [1, 2].map(|number| cluster.node(number)) {
        assert!(waits.contains(&format!("{} ({})", missing.name, missing.listen)), "{waits}");
    }
    thread::sleep(Duration::from_secs(2));
    assert_eq!(
        cluster.http.get(&cluster.node(0).http, "/ready").unwrap().status,
        503,
        "it waits for as long as it must"
    );

    let found = bare().args(["cluster", "found", "--yes", "--http", &cluster.node(0).http]).output().unwrap();
    assert!(found.status.success(), "{found:?}");
    assert_ne!(cluster.wait_until_settled()["id"], id);
    cluster.put(0, "other", "of the second cluster");
    cluster.launch(1);
    cluster.launch(2);
    for number in 0..3 {
        wait_until("every node tells of two clusters", PATIENCE, || {
            let health = cluster.try_get(number, "/health/cluster")?;
            let reported =
                health["reasons"].as_array().unwrap().iter().any(|reason| reason["code"] == "two_clusters");
            check(reported && health["status"] == "critical", || health.to_string())
        });
        for asked in ["status", "health", "doctor"] {
            assert!(
                tumen(&cluster, number, &[asked]).contains("tumen cluster rejoin"),
                "{asked} says how to end it"
            );
        }
    }

    tumen(&cluster, 0, &["cluster", "rejoin", "--yes"]);
    assert_eq!(wait_until_healthy(&cluster), id, "it is the first cluster");
    check_keys(&cluster);
    assert_eq!(read(&cluster.http, &cluster.node(0).http, "other"), None);
}
