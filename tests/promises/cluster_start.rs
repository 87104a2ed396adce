//! Nodes that start in any number and any order form one cluster.

use tumen_harness::{Cluster, Options, check, serving_log, up, wait_until};

/// Checks that each node serves keys of every other node.
fn check_routes(cluster: &Cluster) {
    for served_by in cluster.awake() {
        let key = cluster.key_of(served_by);
        for asked in cluster.awake() {
            let node = cluster.node(asked);
            let put =
                cluster.http.put(&node.http, &format!("/kv/{key}"), format!("by {}", node.name)).unwrap();
            assert!(matches!(put.status, 201 | 204), "{}: {} {}", node.name, put.status, put.text());
            for reader in cluster.awake() {
                let got = cluster.http.get(&cluster.node(reader).http, &format!("/kv/{key}")).unwrap();
                assert_eq!((got.status, got.text()), (200, format!("by {}", node.name)));
            }
        }
    }
}

fn start_in_order(order: &[usize]) {
    let mut cluster = Cluster::prepare(order.len(), Options::default().long_lease());
    for number in order {
        cluster.launch(*number);
    }
    let shown = cluster.wait_until_settled();
    assert_eq!(up(&shown).len(), order.len());
    cluster.wait_until_replicated(order.len().min(3));
    check_routes(&cluster);
    serving_log::check(&cluster);
}

#[test]
fn one_node_is_a_cluster() {
    start_in_order(&[0]);
    let mut cluster = Cluster::start(1, Options::default().long_lease().alone());
    cluster.wait_until_replicated(1);
    check_routes(&cluster);
    let printed = cluster.node(0).stdout();
    assert_eq!(printed.lines().count(), 1, "one line when it is ready: {printed:?}");
    assert!(printed.contains(&cluster.node(0).http) && printed.contains("node-1"), "{printed:?}");
    cluster.terminate(0);
}

#[test]
#[ignore = "a repetition: .ci/full runs it"]
fn two_nodes_start_in_any_order() {
    start_in_order(&[0, 1]);
    start_in_order(&[1, 0]);
}

#[test]
fn three_nodes_start_in_any_order() {
    start_in_order(&[0, 1, 2]);
    start_in_order(&[2, 0, 1]);
}

#[test]
#[ignore = "a repetition: .ci/full runs it"]
fn five_nodes_start_in_any_order() {
    start_in_order(&[4, 1, 3, 0, 2]);
}

#[test]
fn nodes_that_wait_for_their_seed_join_when_it_comes() {
    let mut cluster = Cluster::prepare(1, Options::default().long_lease().alone());
    let late = [cluster.add(&[0]), cluster.add(&[0])];
    for number in late {
        cluster.launch(number);
    }
    // A node with configured seeds does not found a cluster because they are unreachable. It reports that it waits for them.
    wait_until("a node without a cluster says so", tumen_harness::PATIENCE, || {
        let node = cluster.node(late[0]);
        let answer = cluster.http.get(&node.http, "/ready")?;
        check(answer.status == 503 && answer.code() == "not_ready", || answer.text())
    });
    cluster.launch(0);
    cluster.wait_until_settled();
    cluster.wait_until_replicated(3);
    serving_log::check(&cluster);
}
