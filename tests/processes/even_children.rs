//! With `--rebalance-children-after`, a node that has restarted gets its share of the children back.

use serde_json::json;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

#[test]
fn children_are_even_after_a_restart() {
    let flags = ["--partitions", "4", "--rebalance-children-after", "500ms"];
    let mut cluster = Cluster::start(3, Options::default().long_lease().flags(&flags));
    for number in 0..30 {
        let child = json!({ "name": format!("child-{number}"), "kind": "echo", "args": "" });
        wait_until("the child starts", PATIENCE, || {
            let answer = cluster.http.post(&cluster.node(0).http, "/children", &child)?;
            check(matches!(answer.status, 200 | 201), || answer.text())
        });
    }

    cluster.terminate(2);
    wait_for_counts(&cluster, &[15, 15]);
    cluster.launch(2);
    wait_for_counts(&cluster, &[10, 10, 10]);
}

fn wait_for_counts(cluster: &Cluster, expected: &[u64]) {
    wait_until("the children are even", PATIENCE, || {
        let balance = cluster.try_get(0, "/balance/children")?;
        check(balance["nodes"].as_object().unwrap().values().eq(expected), || balance.to_string())
    });
}
