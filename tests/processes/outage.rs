//! The reports of a node that has lost the majority: consistent in all interfaces, available soon, and until the others
//! return.

use std::time::{Duration, Instant};

use serde_json::Value as Json;
use tumen_harness::events::Stream;
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, state_of, wait_until};

/// Maximum time from the kills until the node reports the outage. Its lease expires after at most 1.5 s, and an election
/// would end 0.5 s later. The documentation promises 3 s, and the test allows 2 s more for a loaded machine.
const SOON: Duration = Duration::from_secs(5);

/// Runs a command at a node. Returns its output and its exit code.
fn tumen(cluster: &Cluster, number: usize, words: &[&str]) -> (String, Option<i32>) {
    let url = format!("http://{}", cluster.node(number).http);
    let output = bare().args(words).args(["--http", &url, "--timeout", "30s"]).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (String::from_utf8_lossy(&printed).into_owned(), output.status.code())
}

fn wait_until_healthy(cluster: &Cluster) {
    for number in cluster.awake() {
        wait_until(&format!("node {number} is healthy"), PATIENCE, || {
            let (printed, code) = tumen(cluster, number, &["health"]);
            check(code == Some(0), || printed)
        });
    }
}

/// Waits until `tumen health` reports an unserved part by its exit code and lists both other nodes. Fails if this takes
/// longer than [`SOON`].
fn check_reported(cluster: &Cluster, number: usize, since: Instant) {
    wait_until("the node reports the outage", PATIENCE, || {
        let (printed, code) = tumen(cluster, number, &["health"]);
        check(code == Some(2) && printed.matches("cannot be reached from this node").count() == 2, || printed)
    });
    let took = since.elapsed();
    eprintln!("the outage was reported after {took:?}");
    assert!(took <= SOON, "it took {took:?}");
}

fn sum(counts: &Json) -> u64 {
    counts.as_object().unwrap().values().map(|count| count.as_u64().unwrap()).sum()
}

/// Checks that every response of a node without the two others reports the outage.
fn check_alone(cluster: &Cluster, left: usize) {
    let http = &cluster.http;
    let name = |number: usize| cluster.node(number).name.as_str();
    let others: Vec<usize> = (0..3).filter(|number| *number != left).collect();
    let shown = cluster.get(left, "/cluster");
    assert_eq!((state_of(&shown, name(left)), &shown["leader"]), (Some("up"), &Json::Null), "{shown}");
    let health = cluster.get(left, "/health/cluster");
    for other in others.iter().map(|other| name(*other)) {
        assert_eq!(state_of(&shown, other), Some("unreachable"), "{shown}");
        assert_eq!(state_of(&cluster.get(left, "/health/nodes"), other), Some("unreachable"));
        let reasons = health["reasons"].as_array().unwrap();
        let named = reasons.iter().any(|one| one["code"] == "node_unreachable" && one["node"] == other);
        assert!(named, "{health}");
    }
    let stats = cluster.get(left, "/partitions/stats");
    assert_eq!((sum(&stats["partitions_per_node"]), sum(&stats["replicas_per_node"])), (0, 48), "{stats}");
    assert_eq!(cluster.get(left, "/partitions")["partitions"][0]["primary_node"], Json::Null);
    assert_eq!(cluster.get(left, "/partitions/partition-0")["state"], "unserved");
    assert_eq!(cluster.counted(left, "tumen_partitions_unserved "), 16);
    assert_eq!(cluster.counted(left, "tumen_members{state=\"unreachable\"}"), 2);
    let (printed, _) = tumen(cluster, left, &["status"]);
    for part in
        ["2 unreachable", "1 up", "0 of 16 served", "leader      none", "not ready: this node has no lease"]
    {
        assert!(printed.contains(part), "no {part:?} in:\n{printed}");
    }
    let (printed, code) = tumen(cluster, left, &["doctor"]);
    assert!(
        code == Some(1) && printed.contains(&format!("cannot reach {}, and", name(others[0]))),
        "{printed}"
    );
    assert_eq!(http.get(&cluster.node(left).http, "/ready").unwrap().status, 503);
}

#[test]
fn the_last_of_three_reports_unserved_partitions_and_unreachable_members_everywhere() {
    let flags = ["--partitions", "16", "--mode", "sync", "--replication", "3", "--rebuild-after", "10m"];
    let mut cluster = Cluster::start(3, Options::default().disks().flags(&flags));
    wait_until_healthy(&cluster);
    let left = cluster.leader(0);
    let others: Vec<usize> = (0..3).filter(|number| *number != left).collect();
    let keys = cluster.key_of_each(left);
    keys.keys().for_each(|key| cluster.put(left, key, "1"));
    for key in keys.keys() {
        // A replica learns that an entry is committed shortly after the writer does.
        wait_until("the copy here has it", PATIENCE, || {
            let read = cluster.http.get(&cluster.node(left).http, &format!("/kv/{key}?read=replica"))?;
            check(read.status == 200, || read.text())
        });
    }
    let led = keys.values().filter(|holders| holders[0] == left).count();
    assert!(led > 0, "it is primary of something");
    let stream = Stream::open(&cluster, left);
    let node = cluster.node(left).http.clone();
    let kept = ["/cluster", "/partitions", "/partitions/stats"].map(|path| {
        let answer = cluster.http.get(&node, path).unwrap();
        (path, answer.etag.unwrap())
    });
    let events = wait_until("it tells who is there", PATIENCE, || {
        let events = stream.story();
        check(events.len() >= 3, || format!("{events:?}")).map(|()| events)
    });

    let deaths = Instant::now();
    others.iter().for_each(|other| cluster.kill9(*other));
    check_reported(&cluster, left, deaths);
    check_alone(&cluster, left);
    for (path, tag) in &kept {
        let again = cluster.http.ask_with("GET", &node, path, ("if-none-match", tag), "").unwrap();
        assert_eq!(again.status, 200, "{path} is another answer by now");
    }
    let names: Vec<&str> = others.iter().map(|other| cluster.node(*other).name.as_str()).collect();
    let mut expected: Vec<String> = names.iter().map(|name| format!("unreachable {name}")).collect();
    let tells = |expected: &[String], back: usize| {
        wait_until(&format!("it tells {expected:?}, and of {back} that came back"), PATIENCE, || {
            let new = stream.story()[events.len()..].to_vec();
            let returned = new.iter().filter(|line| line.starts_with("came back")).count();
            let down: Vec<_> = new.iter().filter(|line| !line.starts_with("came back")).cloned().collect();
            check(down == expected && returned == back, || format!("{new:?}"))
        });
    };
    tells(&expected, 0);

    // Everything that was written is still readable, including the partitions of this node as primary.
    for key in keys.keys() {
        let read = cluster.http.get(&node, &format!("/kv/{key}?read=replica")).unwrap();
        assert_eq!((read.status, read.text().as_str()), (200, "1"), "{key}");
        let age: u64 = read.own["x-tumen-age-ms"].parse().unwrap();
        assert!(age > 0, "somebody else may have changed it since");
        let young = cluster.http.get(&node, &format!("/kv/{key}?read=replica&max_age_ms=1")).unwrap();
        assert_eq!(young.status, 503, "{}", young.text());
    }

    cluster.start_all();
    cluster.wait_until_settled();
    wait_until_healthy(&cluster);
    tells(&expected, 2);

    // The same with frozen nodes, which return as the same runs.
    let hang = Instant::now();
    others.iter().for_each(|other| cluster.freeze(*other));
    check_reported(&cluster, left, hang);
    expected.extend(expected.clone());
    tells(&expected, 2);
    check_alone(&cluster, left);
    others.iter().for_each(|other| cluster.thaw(*other));
    cluster.wait_until_settled();
    wait_until_healthy(&cluster);
    tells(&expected, 4);
    stream.check_numbers();
}

#[test]
fn small_clusters_with_enough_nodes_for_their_replicas_are_healthy() {
    for count in [1, 2] {
        let flags = ["--partitions", "8", "--replication", &count.to_string()];
        let cluster = Cluster::start(count, Options::default().flags(&flags));
        wait_until_healthy(&cluster);
    }
}

#[test]
fn a_node_of_another_mode_is_rejected_and_the_difference_is_reported_once() {
    let mut cluster = Cluster::prepare(2, Options::default().flags(&["--mode", "sync"]));
    cluster.node_mut(1).forget_flags(&["--mode"]);
    cluster.node_mut(1).flag(&["--mode", "strong"]);
    cluster.start_all();
    let line = wait_until("one of them says why it refuses the other", PATIENCE, || {
        let logs = [0, 1].map(|number| cluster.node(number).log()).concat();
        let line = logs.lines().find(|line| line.contains("configured differently")).map(str::to_owned);
        line.ok_or("no line says so")
    });
    assert_eq!(line.matches("mode is").count(), 1, "{line}");
}
