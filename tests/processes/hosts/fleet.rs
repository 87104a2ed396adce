//! Pods without volumes: they have neither names nor addresses in their settings, and one DNS name as their seed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use tumen_harness::hosts::{self, NameServer};
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

/// Prepares four pods, of which two found a cluster.
fn prepare(seed: &str) -> (Cluster, NameServer) {
    let flags = ["--join", seed, "--bootstrap-expect", "2", "--http", ":8080", "--partitions", "16"];
    let mut cluster = Cluster::prepare(4, Options::default().hosts().alone().flags(&flags));
    cluster.hosts().delay(Duration::from_millis(20), Duration::from_millis(10));

    for number in 0..cluster.len() {
        let script = cluster.dir().join(format!("pod-{number}"));
        let node = cluster.node_mut(number);
        let in_pod = format!(r#"hostname {}; exec "$0" "$@""#, node.name);
        let text =
            format!("#!/bin/sh\nexec unshare --uts sh -ec '{in_pod}' {:?} \"$@\"\n", bare().get_program());
        fs::write(&script, text).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        node.other_version = Some(script);
        node.by_flags = false;
    }

    let names = NameServer::start(cluster.dir());
    (cluster, names)
}

fn wait_until_unready(cluster: &Cluster, number: usize, why: &str) {
    wait_until("the pod says what it waits for", PATIENCE, || {
        let ready = cluster.http.get(&cluster.node(number).http, "/ready")?;
        check(ready.text().contains(why), || ready.text())
    });
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn pods_form_one_cluster_through_a_name_whose_addresses_change() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare("pods.test:7100");
    names.list([0]);
    cluster.launch(0);
    wait_until_unready(&cluster, 0, "waits for other nodes");

    // Only the first pod can find the others, by resolving the name again.
    names.list(1..4);
    cluster.start_all();
    cluster.wait_until_settled();
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn pods_form_one_cluster_through_the_name_of_their_http_ports() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare("http://pods.test:8080");
    names.list(0..4);
    cluster.start_all();
    cluster.wait_until_settled();
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn new_pods_that_meet_each_other_first_found_no_second_cluster() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare("pods.test:7100");
    let old = [2, 3];
    names.list(old);
    old.iter().for_each(|number| cluster.launch(*number));
    let before = cluster.wait_until_settled();

    names.list(0..4);
    for new in [0, 1] {
        cluster.cut(new, &old);
        cluster.launch(new);
    }
    wait_until_unready(&cluster, 0, "a cluster may run at");
    wait_until_unready(&cluster, 0, "no answer within");

    cluster.heal();
    assert_eq!(cluster.wait_until_settled()["id"], before["id"]);
}
