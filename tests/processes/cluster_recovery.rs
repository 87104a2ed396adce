//! After the permanent loss of a majority of the voters, an operator continues the cluster from one survivor. No node
//! of the previous generation serves alongside it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, serving_log, wait_until};

/// Starts nodes as in the quick start: the first without seeds, the others with the first one's address.
fn start(count: usize, options: Options) -> Cluster {
    let mut cluster = Cluster::prepare(count, options.alone());
    let first = cluster.node(0).advertise.clone();
    for number in 1..count {
        cluster.node_mut(number).flag(&["--join", &first]);
    }
    cluster.launch(0);
    cluster.wait_until_settled();
    cluster.start_all();
    cluster.wait_until_settled();
    cluster
}

/// A client that writes continuously at one node and records the acknowledged writes.
struct Writer {
    acked: Arc<Mutex<BTreeMap<String, String>>>,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    fn start(cluster: &Cluster, at: usize) -> Self {
        let acked = Arc::new(Mutex::new(BTreeMap::new()));
        let over = Arc::new(AtomicBool::new(false));
        let node = cluster.node(at).http.clone();
        let log = Arc::clone(&acked);
        let ends = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            let http = Http::new();
            for number in 0_u64.. {
                if ends.load(Ordering::SeqCst) {
                    return;
                }
                let key = format!("key-{}", number % 512);
                let value = format!("value-{number}");
                match http.put(&node, &format!("/kv/{key}"), &value) {
                    Ok(answer) if answer.status < 300 => {
                        log.lock().unwrap().insert(key, value);
                    }
                    // The result is unknown, and the write may have replaced an acknowledged value.
                    _ => {
                        log.lock().unwrap().remove(&key);
                        std::thread::sleep(Duration::from_millis(20));
                    }
                }
            }
        });
        Self { acked, over, thread: Some(thread) }
    }

    fn count(&self) -> usize {
        self.acked.lock().unwrap().len()
    }

    /// Stops the client. Returns the values that must exist.
    fn stop(mut self) -> BTreeMap<String, String> {
        self.over.store(true, Ordering::SeqCst);
        self.thread.take().unwrap().join().unwrap();
        self.acked.lock().unwrap().clone()
    }
}

fn check_all(cluster: &Cluster, asked: usize, values: &BTreeMap<String, String>) {
    let node = cluster.node(asked);
    for (key, value) in values {
        let read = wait_until(&format!("{} answers for {key}", node.name), PATIENCE, || {
            let read = cluster.http.get(&node.http, &format!("/kv/{key}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        assert_eq!((read.status, &read.text()), (200, value), "{key} at {}", node.name);
    }
}

fn tumen(cluster: &Cluster, asked: usize, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.args(args).args(["--http", &cluster.node(asked).http, "--timeout", "40s"]);
    command.env_clear().stdin(Stdio::null()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The data that an isolated node would keep in a recovery.
fn survey(cluster: &Cluster, asked: usize) -> Json {
    cluster.get(asked, "/cluster/recovery")
}

/// Runs the recovery as a script does.
fn recover(cluster: &Cluster, at: usize, stopped: &str) {
    survey(cluster, at);
    let done = tumen(cluster, at, &["cluster", "recover", "--stopped", stopped]);
    assert!(done.status.success(), "{}{}", text(&done.stdout), text(&done.stderr));
    assert!(text(&done.stdout).contains("generation 1 has begun"), "{}", text(&done.stdout));
}

fn set_aside(cluster: &Cluster, number: usize) -> Vec<PathBuf> {
    let dir = cluster.node(number).data_dir().join("set-aside");
    std::fs::read_dir(dir).map(|all| all.map(|one| one.unwrap().path()).collect()).unwrap_or_default()
}

#[test]
fn the_last_of_three_nodes_continues_with_all_acknowledged_writes() {
    let mut cluster = start(3, Options::default().flags(&["--mode", "sync"]));
    let id = cluster.get(2, "/cluster")["id"].clone();
    assert!(cluster.http.put(&cluster.node(0).http, "/config/switch", "true").unwrap().status < 300);
    let writer = Writer::start(&cluster, 2);
    wait_until("something is written", PATIENCE, || {
        check(writer.count() > 100, || writer.count().to_string())
    });

    // A recovery is rejected while a majority works.
    let refused = tumen(&cluster, 2, &["cluster", "recover", "--yes"]);
    assert!(
        !refused.status.success() && text(&refused.stderr).contains("no recovery is needed"),
        "{refused:?}"
    );
    cluster.kill9(0);
    let before = writer.count();
    wait_until("writes go on without the first", PATIENCE, || {
        cluster.try_get(2, "/ready").map(drop).or_else(|err| check(writer.count() > before + 50, || err))
    });
    std::thread::sleep(Duration::from_secs(3));
    let refused = cluster.http.get(&cluster.node(2).http, "/cluster/recovery").unwrap();
    assert_eq!((refused.status, &*refused.code()), (409, "not_needed"), "{}", refused.text());

    cluster.kill9(1);
    let found = survey(&cluster, 2);
    assert_eq!(found["missing"], json!(["node-1", "node-2"]), "{found}");
    let acked = writer.stop();
    let unasked = tumen(&cluster, 2, &["cluster", "recover"]);
    assert!(text(&unasked.stderr).contains("--stopped node-1,node-2"), "{unasked:?}");
    let half = tumen(&cluster, 2, &["cluster", "recover", "--stopped", "node-1"]);
    assert!(text(&half.stderr).contains("not confirmed as stopped: node-2"), "{half:?}");
    recover(&cluster, 2, "node-1,node-2");
    cluster.wait_until_settled();
    check_all(&cluster, 2, &acked);
    assert_eq!(cluster.get(2, "/cluster")["id"], id, "it is the same cluster");
    assert_eq!(cluster.get(2, "/config/switch"), json!(true));

    // New nodes join the cluster, which then continues without the survivor.
    let writer = Writer::start(&cluster, 2);
    let joined = cluster.add(&[2]);
    let second = cluster.add(&[2]);
    cluster.launch(joined);
    cluster.launch(second);
    cluster.wait_until_settled();
    let more = writer.stop();
    cluster.terminate(2);
    cluster.wait_until_settled();
    let all: BTreeMap<String, String> =
        acked.into_iter().filter(|(key, _)| !more.contains_key(key)).chain(more.clone()).collect();
    check_all(&cluster, joined, &more);
    assert!(all.len() >= more.len());
}

#[test]
fn of_two_without_disks_the_one_that_never_voted_goes_on() {
    let mut cluster = start(2, Options::default().flags(&["--mode", "sync"]));
    let writer = Writer::start(&cluster, 1);
    wait_until("something is written", PATIENCE, || {
        check(writer.count() > 100, || writer.count().to_string())
    });
    cluster.kill9(0);
    let found = survey(&cluster, 1);
    assert_eq!(found["missing"], json!(["node-1"]), "{found}");
    let all_kept = |one: &Json| one["kept"] == "all";
    assert!(found["partitions"].as_array().unwrap().iter().all(all_kept), "{found}");
    let acked = writer.stop();
    recover(&cluster, 1, "node-1");
    cluster.wait_until_settled();
    check_all(&cluster, 1, &acked);
    cluster.put(1, "after", "the recovery");
    let old = cluster.node(1).listen.clone();
    let new = cluster.node(0).listen.clone();
    assert_ne!(old, new);
    cluster.node_mut(0).flag(&["--join", &old]);
    cluster.launch(0);
    cluster.wait_until_settled();
    check_all(&cluster, 0, &acked);
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn nodes_of_the_generation_before_set_their_data_aside_and_join() {
    let mut cluster = start(3, Options::default().disks().flags(&["--mode", "strong"]));
    let writer = Writer::start(&cluster, 2);
    wait_until("something is written", PATIENCE, || {
        check(writer.count() > 100, || writer.count().to_string())
    });
    cluster.kill9(0);
    cluster.kill9(1);
    survey(&cluster, 2);
    let mut acked = writer.stop();
    recover(&cluster, 2, "node-1,node-2");
    cluster.wait_until_settled();
    check_all(&cluster, 2, &acked);
    for number in 0..100 {
        let key = format!("key-{number}");
        let value = format!("later-{number}");
        cluster.put(2, &key, &value);
        acked.insert(key, value);
    }
    // Both start together, because in their stored state they are a majority.
    cluster.launch(0);
    cluster.launch(1);
    cluster.wait_until_settled();
    for number in 0..3 {
        check_all(&cluster, number, &acked);
    }
    for number in 0..2 {
        let aside = set_aside(&cluster, number);
        let files = |dir: &PathBuf| ["tumen.redb", "copies.redb"].iter().all(|file| dir.join(file).is_file());
        assert!(!aside.is_empty() && aside.iter().all(files), "{aside:?}");
    }
    // The survivor can now restart like any other node.
    cluster.restart(2);
    cluster.wait_until_settled();
    check_all(&cluster, 2, &acked);
    serving_log::check(&cluster);
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn other_survivors_join_the_one_that_is_chosen() {
    let flags = ["--mode", "sync", "--replication", "5", "--partitions", "16"];
    let mut cluster = start(5, Options::default().flags(&flags));
    let writer = Writer::start(&cluster, 4);
    wait_until("something is written", PATIENCE, || {
        check(writer.count() > 100, || writer.count().to_string())
    });
    let acked = writer.stop();
    cluster.wait_until_replicas_are_equal();
    for number in 0..3 {
        cluster.kill9(number);
    }
    let found = survey(&cluster, 3);
    assert_eq!(
        (&found["missing"], &found["reachable"]),
        (&json!(["node-1", "node-2", "node-3"]), &json!(["node-5"]))
    );
    let order = json!({ "stopped": ["node-1", "node-2", "node-3", "node-5"] });
    let there = cluster.http.post(&cluster.node(3).http, "/cluster/recovery", &order).unwrap();
    assert_eq!(there.code(), "not_confirmed", "{}", there.text());
    let chosen = found["better_node"].as_str().map_or(3, |better| cluster.number_of(better));
    recover(&cluster, chosen, "node-1,node-2,node-3");
    cluster.wait_until_settled();
    for asked in [3, 4] {
        check_all(&cluster, asked, &acked);
    }
    // Both nodes have all data by now.
    cluster.terminate(chosen);
    cluster.wait_until_settled();
    check_all(&cluster, 7 - chosen, &acked);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its proxies read /proc")]
fn later_writes_of_the_other_nodes_are_set_aside_after_a_recovery() {
    let cluster = start(3, Options::default().disks().proxies().flags(&["--mode", "sync"]));
    cluster.put(0, "before", "the split");
    cluster.wait_until_replicas_are_equal();
    cluster.cut(2, &[0, 1]);
    survey(&cluster, 2);
    cluster.put(0, "only", "there");
    recover(&cluster, 2, "node-1,node-2");
    cluster.put(2, "after", "the recovery");
    cluster.put(0, "only", "there, and later");
    cluster.heal();
    wait_until("all are of one generation", PATIENCE, || {
        for number in 0..3 {
            let shown = cluster.try_get(number, "/cluster")?;
            check(shown["version"].as_u64() > Some(1_000_000), || shown.to_string())?;
        }
        Ok::<_, String>(())
    });
    cluster.wait_until_settled();
    for number in 0..3 {
        let read = |key: &str| cluster.http.get(&cluster.node(number).http, &format!("/kv/{key}")).unwrap();
        assert_eq!(
            (read("before").text(), read("after").text()),
            ("the split".into(), "the recovery".into())
        );
        assert_eq!(read("only").status, 404, "{}", read("only").text());
    }
    // The data that was moved aside can be read by a node that starts with it under another cluster name.
    let aside = set_aside(&cluster, 0).pop().unwrap();
    let http = tumen_harness::ports::take();
    let mut reader = Command::new(env!("CARGO_BIN_EXE_tumen"));
    reader.args([
        "node",
        "--name",
        "node-1",
        "--cluster",
        "before",
        "--listen",
        &tumen_harness::ports::take(),
    ]);
    reader.args(["--http", &http, "--data-dir", aside.to_str().unwrap(), "--end-with-stdin", "--http-open"]);
    let mut reader = reader.env_clear().stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    wait_until("it says what it has", PATIENCE, || {
        let answer = cluster.http.get(&http, "/cluster/recovery")?;
        check(answer.status == 200, || answer.text())
    });
    let order = json!({ "stopped": ["node-2", "node-3"] });
    let answer = cluster.http.post(&http, "/cluster/recovery", &order).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    let read = wait_until("it answers", PATIENCE, || {
        let read = cluster.http.get(&http, "/kv/only")?;
        check(read.status == 200, || read.text()).map(|()| read.text())
    });
    assert_eq!(read, "there, and later");
    drop(reader.stdin.take());
    reader.wait().unwrap();
}

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn a_recovery_that_is_killed_is_either_undone_or_complete() {
    let mut cluster = start(3, Options::default().disks().flags(&["--mode", "strong"]));
    let writer = Writer::start(&cluster, 2);
    wait_until("something is written", PATIENCE, || {
        check(writer.count() > 100, || writer.count().to_string())
    });
    let acked = writer.stop();
    cluster.wait_until_replicas_are_equal();
    cluster.kill9(0);
    cluster.kill9(1);
    survey(&cluster, 2);
    // Returns whether the node is unchanged. Otherwise it has completed the recovery.
    let is_isolated = |cluster: &Cluster| {
        wait_until("it is cut off, or goes on", PATIENCE, || match cluster.try_get(2, "/ready") {
            Ok(_) => Ok(false),
            Err(_) => cluster.try_get(2, "/cluster/recovery").map(|_| true),
        })
    };
    let mut cut_short = 0;
    for delay in tumen_harness::quick_or_long(vec![10, 100], vec![0, 10, 25, 50, 100, 200])
        .into_iter()
        .map(Duration::from_millis)
    {
        if !is_isolated(&cluster) {
            break;
        }
        let node = cluster.node(2).http.clone();
        let order = std::thread::spawn(move || {
            // The response is lost when the node dies.
            drop(Http::new().post(&node, "/cluster/recovery", &json!({ "stopped": ["node-1", "node-2"] })));
        });
        std::thread::sleep(delay);
        cluster.restart(2);
        order.join().unwrap();
        cut_short += 1;
    }
    assert!(cut_short > 0);
    if is_isolated(&cluster) {
        recover(&cluster, 2, "node-1,node-2");
    }
    cluster.wait_until_settled();
    check_all(&cluster, 2, &acked);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_second_of_two_goes_on_after_a_restart_too() {
    let mut cluster = start(2, Options::default().disks().flags(&["--mode", "sync"]));
    let writer = Writer::start(&cluster, 1);
    wait_until("something is written", PATIENCE, || {
        check(writer.count() > 100, || writer.count().to_string())
    });
    let acked = writer.stop();
    // The node was never a voter, so it depends on its own stored view of the cluster.
    cluster.kill9(0);
    cluster.restart(1);
    recover(&cluster, 1, "node-1");
    cluster.wait_until_settled();
    check_all(&cluster, 1, &acked);
}
