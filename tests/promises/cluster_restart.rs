//! Nodes that restart from their disks continue as the same cluster, with each replica where it was.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use tumen_harness::{Cluster, Options, PATIENCE, check, serving_log, wait_until};

/// The epoch of each partition, by id.
fn epochs(cluster: &Cluster) -> BTreeMap<String, u64> {
    let shown = cluster.get(0, "/partitions");
    let one = |partition: &Json| {
        (partition["id"].as_str().unwrap().to_owned(), partition["epoch"].as_u64().unwrap())
    };
    shown["partitions"].as_array().unwrap().iter().map(one).collect()
}

/// The nodes with replicas of each partition, regardless of their roles.
fn holders(cluster: &Cluster) -> BTreeMap<String, Vec<String>> {
    let shown = cluster.get(0, "/partitions");
    let one = |partition: &Json| {
        let replicas = partition["replica_nodes"].as_array().unwrap().iter();
        let names = replicas.chain([&partition["primary_node"]]).filter_map(Json::as_str);
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort_unstable();
        (partition["id"].as_str().unwrap().to_owned(), names)
    };
    shown["partitions"].as_array().unwrap().iter().map(one).collect()
}

/// Number of values written before a restart.
const VALUES: usize = 64;

/// Writes values, distributed over all nodes.
fn write_values(cluster: &Cluster) {
    for value in 0..VALUES {
        cluster.put(value % cluster.len(), &format!("kept-{value}"), &format!("value-{value}"));
    }
}

/// Reads each value at a different node from the one that wrote it.
fn check_values(cluster: &Cluster) {
    for value in 0..VALUES {
        let node = cluster.node((value + 1) % cluster.len());
        let read = wait_until(&format!("{} answers for kept-{value}", node.name), PATIENCE, || {
            let read = cluster.http.get(&node.http, &format!("/kv/kept-{value}"))?;
            check(matches!(read.status, 200 | 404), || read.text()).map(|()| read)
        });
        assert_eq!((read.status, read.text()), (200, format!("value-{value}")), "kept-{value}");
    }
}

/// Stops all nodes, restarts them and compares the state.
fn restart_all(mode: &str, stop: impl Fn(&mut Cluster, usize)) {
    let mut cluster =
        Cluster::start(3, Options::default().medium_lease().small().disks().flags(&["--mode", mode]));
    write_values(&cluster);
    let before = cluster.wait_until_settled();
    let epochs_before = epochs(&cluster);
    let holders_before = holders(&cluster);
    for number in 0..3 {
        stop(&mut cluster, number);
    }
    cluster.start_all();
    let after = cluster.wait_until_settled();
    assert_eq!(after["id"], before["id"], "it is the same cluster");
    let version = |shown: &Json| shown["version"].as_u64().unwrap();
    assert!(
        version(&after) > version(&before),
        "{} does not go on from {}",
        version(&after),
        version(&before)
    );
    assert!(after["term"].as_u64() > before["term"].as_u64());
    for (partition, epoch) in epochs(&cluster) {
        assert!(epoch > epochs_before[&partition], "{partition} is served by new boots under an old epoch");
    }
    assert_eq!(holders(&cluster), holders_before, "each partition is where it was");
    check_values(&cluster);
    serving_log::check(&cluster);
}

#[test]
fn with_disks_the_version_goes_on_after_all_were_killed() {
    restart_all("strong", Cluster::kill9);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn with_disks_the_version_goes_on_after_all_stopped_in_good_order() {
    restart_all("sync", Cluster::terminate);
}

#[test]
fn with_disks_a_rolling_restart_moves_no_replicas() {
    let mut cluster = Cluster::start(4, Options::default().medium_lease().small().disks());
    let before = holders(&cluster);
    for number in 0..4 {
        cluster.terminate(number);
        cluster.wait_until_settled();
        cluster.launch(number);
        cluster.wait_until_settled();
        assert_eq!(holders(&cluster), before);
    }
    serving_log::check(&cluster);
}
