//! Pods in networks with only IPv6, with sidecars, or with a slow name server.

use std::time::Duration;

use tumen_harness::hosts;

use super::{instances, prepare, start_children, wait_until_unready};

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn pods_form_one_cluster_with_only_ipv6_between_their_hosts() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(4, "pods.test:7100");
    cluster.hosts().use_ipv6();
    names.use_ipv6();
    for pod in [0, 2] {
        cluster.node_mut(pod).flag(&["--listen", "[::]:7100"]);
    }

    // The first two start before DNS lists any pod, so only their routes show which address counts.
    for pod in [0, 1] {
        cluster.launch(pod);
        wait_until_unready(&cluster, pod, "no address");
    }
    names.list(0..4);
    cluster.start_all();
    let shown = cluster.wait_until_settled();

    for node in shown["nodes"].as_array().unwrap() {
        let pod = cluster.number_of(node["name"].as_str().unwrap());
        let ip = if pod == 0 { "fd00:77::2".to_owned() } else { format!("fd00:77:{pod}::2") };
        assert_eq!(node["address"], format!("[{ip}]:7100"));
        assert_eq!(node["http"], format!("[{ip}]:8080"));
        assert_eq!(cluster.http.get(&format!("[{ip}]:8080"), "/health").unwrap().status, 200);
    }

    start_children(&cluster);
    cluster.kill9(3);
    assert!(instances(&cluster).iter().all(|(pod, _)| *pod != 3));
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_pod_whose_sidecar_does_not_listen_yet_bootstraps_no_second_cluster() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(2, "pods.test:7100");
    for pod in 0..2 {
        cluster.node_mut(pod).forget_flags(&["--bootstrap-expect"]);
        cluster.node_mut(pod).flag(&["--bootstrap-expect", "1"]);
    }
    names.list([1]);
    cluster.launch(1);
    let before = cluster.wait_until_settled();

    let refuse =
        "nft 'create table ip sidecar; add chain ip sidecar output { type filter hook output priority 0; }'
                  nft add rule ip sidecar output tcp dport 7100 reject with tcp reset";
    cluster.hosts().run_on(0, refuse);
    cluster.launch(0);
    wait_until_unready(&cluster, 0, "connection refused");

    // A founder listens for 1 s.
    std::thread::sleep(Duration::from_secs(3));
    assert!(cluster.get(0, "/cluster")["id"].is_null());
    wait_until_unready(&cluster, 0, "a cluster may run at");

    cluster.hosts().run_on(0, "nft delete table ip sidecar");
    assert_eq!(cluster.wait_until_settled()["id"], before["id"]);
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn pods_join_through_seeds_whose_lookup_takes_five_seconds() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(3, "pods.test:7100");
    cluster.node_mut(2).forget_flags(&["--join"]);
    cluster.node_mut(2).flag(&["--join", "http://pods.test:8080"]);
    names.list([0]);
    names.delay(Duration::from_secs(5));

    for pod in [0, 1] {
        cluster.launch(pod);
    }
    cluster.wait_until_settled();

    cluster.launch(2);
    cluster.wait_until_settled();
}
