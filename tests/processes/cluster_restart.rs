//! State that survives when some or all nodes restart, with and without disks.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use tumen_harness::{Cluster, Options, PATIENCE, check, serving_log, wait_until};

#[test]
#[ignore = "a long variant: .ci/full runs it"]
fn a_long_log_is_cut_and_the_state_is_there_after_all_were_killed() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().flags(&["--mode", "strong"]));
    let large = |number: usize| format!("{number:08}").repeat(16 << 10);
    cluster.put(0, "small", "written before");
    for number in 0..80 {
        cluster.put(number % 3, "large", &large(number));
    }
    wait_until("a node has cut its log", PATIENCE, || {
        let cut = (0..3).any(|number| cluster.node(number).log().contains("state snapshot written to disk"));
        check(cut, || "none has".into())
    });
    for number in 80..100 {
        cluster.put(number % 3, "large", &large(number));
    }
    for number in 0..3 {
        cluster.kill9(number);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    for (key, value) in [("large", large(99)), ("small", "written before".to_owned())] {
        let read = cluster.http.get(&cluster.node(1).http, &format!("/kv/{key}")).unwrap();
        assert!(read.status == 200 && read.text() == value, "{key}: {}", read.status);
    }
    serving_log::check(&cluster);
}

#[test]
fn without_disks_a_cluster_that_stopped_is_gone_and_another_is_bootstrapped() {
    let mut cluster = Cluster::start(3, Options::default().small());
    let before = cluster.wait_until_settled();
    for number in 0..3 {
        cluster.kill9(number);
    }
    cluster.start_all();
    let after = cluster.wait_until_settled();
    assert_ne!(after["id"], before["id"]);
}

#[test]
fn without_a_disk_a_voter_returns_with_a_new_store_id() {
    let mut cluster = Cluster::start(3, Options::default().small());
    let leader = cluster.leader(0);
    let victim = (0..3).find(|number| *number != leader).unwrap();
    wait_until("all three vote", PATIENCE, || {
        check(voters(&cluster, leader).len() == 3, || "not yet".into())
    });
    let before = voters(&cluster, leader);
    cluster.restart(victim);
    cluster.wait_until_settled();
    let name = cluster.node(victim).name.clone();
    let after = wait_until("the new life votes, and the old one does not", PATIENCE, || {
        let now = voters(&cluster, leader);
        check(now.len() == 3 && now.get(&name) != before.get(&name), || format!("{now:?}")).map(|()| now)
    });
    for (other, store_id) in before.iter().filter(|(other, _)| **other != name) {
        assert_eq!(after.get(other), Some(store_id), "a voter that was there all the time keeps its life");
    }
}

/// The voters with their store ids, from the leader's last log line about them.
fn voters(cluster: &Cluster, leader: usize) -> BTreeMap<String, String> {
    let log = cluster.node(leader).log();
    let mut printed = log.lines().filter_map(|line| serde_json::from_str::<Json>(line).ok());
    let Some(last) = printed.rfind(|line| line["message"] == "changing the voters") else {
        return BTreeMap::new();
    };
    // Format: {Life(1): node-1, Life(2): node-2}.
    let to = last["to"].as_str().unwrap().trim_matches(['{', '}']).to_owned();
    let voters = to.split(", ").filter_map(|voter| voter.split_once(": "));
    voters.map(|(store_id, name)| (name.to_owned(), store_id.to_owned())).collect()
}

#[test]
fn a_boot_serves_nothing_until_a_newer_epoch_names_it() {
    // Without crash detection by refused connections, the cluster waits until the lease of the previous boot expires.
    let mut cluster =
        Cluster::start(3, Options::default().small().flags(&["--crash-proof", "never", "--lease", "3s"]));
    let leader = cluster.leader(0);
    let victim = (0..3).find(|number| *number != leader).unwrap();
    let key = cluster.key_of(victim);
    let http = cluster.node(victim).http.clone();
    cluster.restart(victim);
    let mut waited = 0;
    let answer = wait_until("the restarted node answers for a key", PATIENCE, || {
        let ready = cluster.http.get(&http, "/ready")?;
        waited += u32::from(ready.status == 503);
        let shown = cluster.http.get(&http, &format!("/kv/{key}"))?;
        check(matches!(shown.status, 200 | 404), || shown.text()).map(|()| shown)
    });
    assert_eq!(answer.status, 404, "it came back without what the former boot knew");
    assert!(waited > 0, "it was not ready at first");
    cluster.wait_until_settled();
    // Each boot's first epoch is higher than all epochs of the previous boot. This check verifies it with the other claims.
    serving_log::check(&cluster);
}
