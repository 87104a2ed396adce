//! The commands that move a child or a primary to a named node, and that preview a rebalance.

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

/// Reruns a command until it prints a text.
fn expect(cluster: &Cluster, words: &str, wanted: &str) {
    wait_until(words, PATIENCE, || {
        let output = bare().args(words.split(' ')).args(["--http", &cluster.node(0).http]).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        check(printed.contains(wanted), || printed.clone())
    });
}

#[test]
fn an_operator_pins_and_unpins() {
    let cluster = Cluster::start(3, Options::default().long_lease().flags(&["--partitions", "12"]));
    for number in 0..3 {
        let child = serde_json::json!({ "name": format!("child-{number}"), "kind": "echo", "args": "" });
        wait_until("the child starts", PATIENCE, || {
            let answer = cluster.http.post(&cluster.node(0).http, "/children", &child)?;
            check(matches!(answer.status, 200 | 201), || answer.text())
        });
        expect(&cluster, &format!("children move child-{number} --to node-2"), "moves to node-2");
    }
    for number in 0..6 {
        expect(&cluster, &format!("partition move partition-{number} --to node-2"), "moves to node-2");
        expect(&cluster, &format!("partition show partition-{number}"), "primary node-2");
    }
    expect(&cluster, "rebalance --json", r#""node-2":3"#);
    expect(&cluster, "rebalance --preview", "All nodes have room");
    let findings = bare().args(["doctor", "--http", &cluster.node(0).http]).output().unwrap().stdout;
    assert!(!String::from_utf8_lossy(&findings).contains("uneven"));

    expect(&cluster, "children move nobody --to node-2", "there is no child nobody");
    expect(&cluster, "partition move partition-0 --to node-9", "node-9");
    expect(&cluster, "rebalance --unpin --json", r#""node-2":1"#);

    assert!(
        bare().args(["drain", "node-2", "--http", &cluster.node(0).http]).output().unwrap().status.success()
    );
    let words = ["partition", "move", "partition-0", "--to", "node-2", "--http", &cluster.node(0).http];
    let refusal = String::from_utf8(bare().args(words).output().unwrap().stderr).unwrap();
    assert!(refusal.contains("node-2 is drained"), "{refusal}");
    assert_eq!(refusal.matches("rejected").count(), 1, "{refusal}");
}

#[test]
#[ignore = "twelve processes: .ci/full runs it"]
fn the_benchmark_of_skew_draws_its_plot() {
    let dir = tempfile::tempdir().unwrap();
    let plot = dir.path().join("skew.svg");
    let words = "bench skew --json --actors workers --phase 3 --rate 20 --plot";
    let output = bare().args(words.split(' ')).arg(&plot).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let figures: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(figures["cases"][1]["seconds"].as_array().unwrap().len(), 7);
    assert_eq!(std::fs::read_to_string(plot).unwrap().matches("<polyline").count(), 4);
}
