//! The health of a cluster of real processes as reported by each node: over HTTP, in its log, and by the exit code of the
//! command line.

mod ready;

use std::process::{Command, Output, Stdio};

use serde_json::{Value as Json, json};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

fn codes(shown: &Json) -> Vec<&str> {
    shown["reasons"].as_array().unwrap().iter().map(|reason| reason["code"].as_str().unwrap()).collect()
}

fn wait_until_all(cluster: &Cluster, status: &str, expected: &[&str]) {
    for number in cluster.awake() {
        wait_until(&format!("node {number} says {status} for {expected:?}"), PATIENCE, || {
            let shown = cluster.try_get(number, "/health/cluster")?;
            check(shown["status"] == status && codes(&shown) == expected, || shown.to_string())
        });
    }
}

fn tumen(asked: &str, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tumen"));
    command.args(args).args(["--http", asked, "--timeout", "30s"]);
    command.env_clear().stdin(Stdio::null()).output().unwrap()
}

/// Output and exit code of the command.
fn says(asked: &str, args: &[&str]) -> (String, Option<i32>) {
    let output = tumen(asked, args);
    (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.code())
}

/// The lines of the health monitor in a node's log at this level.
fn logged(cluster: &Cluster, number: usize, level: &str) -> Vec<Json> {
    let log = cluster.node(number).log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    lines
        .filter(|line| line["target"] == "tumen_actors::cluster::health_monitor" && line["level"] == level)
        .collect()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it relies on the proof of crashes")]
fn each_node_reports_the_clusters_health_and_each_change_once() {
    let flags = ["--mode", "sync", "--partitions", "8", "--replication", "3", "--rebuild-after", "10m"];
    let options = Options::default().flags(&flags).flags(&["--health-interval", "500ms"]);
    let mut cluster = Cluster::start(3, options);
    wait_until_all(&cluster, "healthy", &[]);
    for number in cluster.awake() {
        // Short-lived problems are counted but give no reason, because primaries may still move.
        wait_until(&format!("node {number} counts all as healthy"), PATIENCE, || {
            let shown = cluster.try_get(number, "/health/cluster")?;
            let nodes = &shown["nodes"];
            let partitions = &shown["partitions"];
            let balance = &shown["balance"];
            let whole = nodes["healthy"] == 3
                && (&partitions["total"], &partitions["healthy"]) == (&json!(8), &json!(8))
                && shown["replicas"] == json!({"total": 24, "healthy": 24})
                && (&shown["lag"]["status"], &balance["status"]) == (&json!("healthy"), &json!("healthy"))
                && (&balance["judged"], &balance["primary_moves"]) == (&json!(true), &json!(0))
                && shown["interval_ms"] == 500;
            check(whole, || shown.to_string())
        });
        let partitions = cluster.get(number, "/health/partitions");
        assert_eq!((&partitions["count"], &partitions["healthy_replicas"]), (&json!(8), &json!(24)));
        let one = &partitions["partitions"][0];
        assert_eq!(
            (&one["total_replicas"], &one["healthy_replicas"], &one["state"]),
            (&json!(3), &json!(3), &json!("serving"))
        );
        // The replicas of the names may take longer than a short-lived problem lasts.
        wait_until("the command reports a healthy cluster", PATIENCE, || {
            let (text, code) = says(&cluster.node(number).http, &["health"]);
            check(code == Some(0) && text.starts_with("cluster     healthy (snapshot "), || text)
        });
    }
    // The liveness endpoint is not affected.
    assert_eq!(cluster.get(0, "/health")["status"], "alive");

    let leader = cluster.leader(0);
    let victim = (0..3).find(|number| *number != leader).unwrap();
    let name = cluster.node(victim).name.clone();
    cluster.kill9(victim);
    wait_until_all(&cluster, "degraded", &["copies_missing", "node_lost"]);
    for number in cluster.awake() {
        // The replicas of a new primary count once they have caught up with it.
        let shown = wait_until(&format!("node {number} counts the surviving replicas"), PATIENCE, || {
            let shown = cluster.try_get(number, "/health/cluster")?;
            check(shown["replicas"] == json!({"total": 24, "healthy": 16}), || shown.to_string())?;
            // That count leaves out the directories, which may open later.
            check(shown["reasons"][2].is_null(), || shown.to_string()).map(|()| shown)
        });
        let lost = &shown["reasons"][1];
        assert_eq!((&lost["node"], &lost["status"]), (&json!(name), &json!("degraded")), "{shown}");
        assert_eq!(
            shown["reasons"][0]["numbers"]["wanted"],
            24 + 16 * 3,
            "names' copies are wanted too: {shown}"
        );
        let nodes = cluster.get(number, "/health/nodes");
        let one = nodes["nodes"].as_array().unwrap().iter().find(|node| node["name"] == *name).unwrap();
        assert_eq!((&one["status"], &one["state"]), (&json!("critical"), &json!("lost")), "{nodes}");
        let http = cluster.node(number).http.clone();
        let (text, code) = says(&http, &["health"]);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains(&format!("{name} is lost")), "{text}");
        let (text, code) = says(&http, &["health", "--nodes"]);
        assert!(code == Some(1) && text.contains("critical"), "{text}");
        let (text, code) = says(&http, &["health", "--partitions", "--json"]);
        assert_eq!(code, Some(1), "{text}");
        let parsed: Json = serde_json::from_str(&text).unwrap();
        assert_eq!(parsed["healthy_replicas"], 16);
        let metrics = cluster.http.get(&http, "/metrics").unwrap().text();
        assert!(metrics.contains("\ntumen_health 1\n"), "{metrics}");
        let reason =
            format!("tumen_health_reasons{{code=\"node_lost\",status=\"degraded\",node=\"{name}\"}} 1");
        assert!(metrics.contains(&reason), "{metrics}");
    }

    cluster.launch(victim);
    cluster.wait_until_settled();
    wait_until_all(&cluster, "healthy", &[]);
    // Each change is logged once, and the loss of a node is logged as an error.
    for number in (0..3).filter(|number| *number != victim) {
        let errors = logged(&cluster, number, "ERROR");
        let printed =
            |line: &Json| ["node", "was", "reasons"].map(|field| line[field].as_str().map(str::to_owned));
        let lost = [name.to_string(), "healthy".to_owned(), format!("{name} is lost")].map(Some);
        assert_eq!(errors.iter().map(printed).collect::<Vec<_>>(), [lost], "node {number}");
        let degraded = logged(&cluster, number, "WARN");
        // The cluster may have been degraded before, because replicas of names were not in sync yet.
        let mut lost: Vec<_> = degraded
            .iter()
            .filter(|line| line["reasons"].as_str().unwrap_or_default().contains(&format!("{name} is lost")))
            .map(|line| (line["was"].to_string(), line["reasons"].to_string()))
            .collect();
        assert!(!lost.is_empty(), "{degraded:?}");
        let count = lost.len();
        lost.sort();
        lost.dedup();
        assert_eq!(lost.len(), count, "a change is logged once: {degraded:?}");
    }

    // With two of three nodes down there is no majority, and the remaining node reports this.
    let left = leader;
    for number in (0..3).filter(|number| *number != left) {
        cluster.kill9(number);
    }
    wait_until("the one that is left has no lease", PATIENCE, || {
        let shown = cluster.try_get(left, "/health/cluster")?;
        let critical = shown["status"] == "critical" && codes(&shown).contains(&"no_lease");
        check(critical, || shown.to_string())
    });
    let (text, code) = says(&cluster.node(left).http, &["health"]);
    assert_eq!(code, Some(2), "{text}");
    let (text, code) = says(&cluster.node(victim).http, &["health"]);
    assert_eq!((text.as_str(), code), ("", Some(3)), "nobody answers there");
}
