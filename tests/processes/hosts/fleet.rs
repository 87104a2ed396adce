//! Pods without volumes: they have neither names nor addresses in their settings, and one DNS name as their seed.

mod networks;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::json;
use tumen_harness::hosts::{self, Disk, NameServer};
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

const CHILDREN: usize = 30;

/// Prepares pods, of which two found a cluster.
fn prepare(pods: usize, seed: &str) -> (Cluster, NameServer) {
    let flags = ["--join", seed, "--bootstrap-expect", "2", "--http", ":8080", "--partitions", "16"];
    let mut cluster = Cluster::prepare(pods, Options::default().hosts().alone().flags(&flags));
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

fn wait_until_unready(cluster: &Cluster, number: usize, reason: &str) {
    wait_until("the pod says what it waits for", PATIENCE, || {
        let ready = cluster.http.get(&cluster.node(number).http, "/ready")?;
        check(ready.text().contains(reason), || ready.text())
    });
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn pods_form_one_cluster_through_a_name_whose_addresses_change() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(4, "pods.test:7100");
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
    let (mut cluster, names) = prepare(4, "http://pods.test:8080");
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
    let (mut cluster, names) = prepare(4, "pods.test:7100");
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

fn start_with_children(pods: usize) -> (Cluster, NameServer) {
    let (mut cluster, names) = prepare(pods, "pods.test:7100");
    names.list(0..pods);
    super::start(&mut cluster);
    start_children(&cluster);
    (cluster, names)
}

fn start_children(cluster: &Cluster) {
    for nth in 0..CHILDREN {
        let order = json!({ "name": format!("job-{nth}"), "kind": "echo", "args": "" });
        wait_until("the child is started", PATIENCE, || {
            let answer = cluster.http.post(&cluster.node(0).http, "/children", &order)?;
            check(matches!(answer.status, 200 | 201), || answer.text())
        });
    }
}

/// Calls a child, and returns the pod and the fence of its instance.
fn instance(cluster: &Cluster, nth: usize) -> (usize, u64) {
    let http = &cluster.node(cluster.awake()[0]).http;
    let echoed = wait_until("the child answers", PATIENCE, || {
        let answer = cluster.http.post_text(http, &format!("/children/job-{nth}/echo"), "")?;
        check(answer.status == 200, || answer.text()).map(|()| answer.json())
    });
    (cluster.number_of(echoed["node"].as_str().unwrap()), echoed["fence"].as_u64().unwrap())
}

fn instances(cluster: &Cluster) -> Vec<(usize, u64)> {
    (0..CHILDREN).map(|nth| instance(cluster, nth)).collect()
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn a_silent_pod_keeps_its_children_for_the_grace_and_a_killed_one_does_not() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, _names) = start_with_children(3);
    let before = instances(&cluster);
    for (place, pause_ms) in [(1, 900), (0, 900), (1, 2300), (0, 2300)] {
        let victim = (cluster.leader(0) + place) % 3;
        cluster.freeze(victim);
        std::thread::sleep(Duration::from_millis(pause_ms));
        cluster.thaw(victim);
        cluster.wait_until_settled();
        assert_eq!(instances(&cluster), before, "after {pause_ms} ms");
    }

    cluster.cut(0, &[1, 2]);
    std::thread::sleep(Duration::from_millis(1700));
    cluster.heal();
    cluster.wait_until_settled();
    assert_eq!(instances(&cluster), before, "after the cut");

    let frozen_at = Instant::now();
    cluster.freeze(before[0].0);
    let (successor, fence) = instance(&cluster, 0);
    let frozen = frozen_at.elapsed();
    cluster.thaw(before[0].0);
    cluster.wait_until_settled();

    let killed_at = Instant::now();
    cluster.kill9(successor);
    assert!(before[0].1 < fence && fence < instance(&cluster, 0).1);
    let killed = killed_at.elapsed();
    eprintln!("\n  a child is back {frozen:.2?} after a freeze, and {killed:.2?} after a kill");
    assert!((killed..frozen).contains(&Duration::from_secs(3)));
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn children_survive_all_but_three_voters_of_seven_pods() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = start_with_children(7);
    let survivors = cluster.wait_for_voters(5).split_off(2);
    cluster.wait_until_settled();
    let before = instances(&cluster);

    (0..7).filter(|pod| !survivors.contains(pod)).for_each(|pod| cluster.kill9(pod));
    names.list(survivors.iter().copied());
    for ((pod, fence), after) in before.into_iter().zip(instances(&cluster)) {
        assert!(
            if survivors.contains(&pod) { after.1 == fence } else { after.1 > fence },
            "{fence} on {pod}: {after:?}"
        );
    }
}

fn wait_for_health(cluster: &Cluster, fits: impl Fn(&serde_json::Value) -> bool) {
    wait_until("health is as expected", PATIENCE, || {
        let health = cluster.http.get(&cluster.node(cluster.awake()[0]).http, "/health/cluster")?.json();
        check(fits(&health), || health.to_string())
    });
}

/// Starts the first two pods, and returns the voter.
fn start_two(cluster: &mut Cluster, names: &NameServer) -> usize {
    names.list(0..2);
    (0..2).for_each(|pod| cluster.launch(pod));
    cluster.wait_until_settled();
    start_children(cluster);
    wait_for_health(cluster, |health| health["status"] == "healthy");
    cluster.leader(0)
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn two_pods_are_healthy_and_the_replacement_of_the_one_without_a_vote_is_soon_ready() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(3, "pods.test:7100");
    let voter = start_two(&mut cluster, &names);

    let begun = Instant::now();
    cluster.kill9(1 - voter);
    names.list([voter, 2]);
    cluster.launch(2);
    wait_until("the replacement is ready", PATIENCE, || cluster.try_get(2, "/ready"));

    eprintln!("\n  the replacement is ready after {:.2?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(10));
    assert!(instances(&cluster).iter().all(|(pod, _)| *pod != 1 - voter));
}

#[test]
#[ignore = "needs network namespaces: .ci/full hosts"]
fn with_slow_disks_an_election_settles_and_health_names_them() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(3, "pods.test:7100");
    for number in 0..3 {
        let node = cluster.node_mut(number);
        let name = node.name.clone();
        let data = node.data_dir();
        node.flag(&["--name", &name, "--listen", ":7100", "--data-dir", data.to_str().unwrap()]);
        node.envs.push(("FSYNC_TAKES_MS".into(), "200".into()));
        Disk::attach(node);
    }
    names.list(0..3);
    super::start(&mut cluster);
    cluster.wait_for_voters(3);
    start_children(&cluster);
    wait_for_health(&cluster, |health| health["reasons"].to_string().contains("disk_slow"));

    cluster.kill9(cluster.leader(0));
    let leader = cluster.wait_until_settled()["leader"].clone();
    let before = instances(&cluster);

    for _ in 0..20 {
        std::thread::sleep(Duration::from_secs(1));
        cluster.try_get(cluster.awake()[0], "/ready").unwrap();
    }
    assert_eq!(cluster.wait_until_settled()["leader"], leader);
    assert_eq!(instances(&cluster), before);
}

/// Starts a server that all hosts reach, and returns its URL. It terminates with the test's namespaces.
fn start_postgres(cluster: &Cluster) -> &'static str {
    let script = "initdb --no-sync --username postgres arbiter
        echo 'host all all 10.77.0.0/16 trust' > arbiter/pg_hba.conf
        pg_ctl start -D arbiter -l arbiter/log -o '-h 10.77.0.1 --unix_socket_directories= --dynamic_shared_memory_type=mmap'";

    // Postgres refuses to run as root.
    let mut command = Command::new("unshare");
    command.args(["--map-user=1000", "sh", "-ec", script]).current_dir(cluster.dir());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    "postgres://postgres@10.77.0.1/postgres?sslmode=disable"
}

#[test]
#[ignore = "needs network namespaces and Postgres: .ci/full arbiters"]
fn with_postgres_the_survivor_replaces_a_frozen_voter_which_joins_it_later() {
    if hosts::has_passed() {
        return;
    }
    let (mut cluster, names) = prepare(2, "pods.test:7100");
    let url = start_postgres(&cluster);
    for pod in 0..2 {
        let settings = [("TUMEN_ARBITER", url), ("TUMEN_ARBITER_MAY_LOSE_DATA", "true")];
        cluster.node_mut(pod).envs.extend(settings.map(|(name, value)| (name.into(), value.into())));
    }
    let voter = start_two(&mut cluster, &names);
    let before = instances(&cluster);

    let begun = Instant::now();
    cluster.freeze(voter);
    wait_until("the first child has restarted", PATIENCE, || {
        check(instance(&cluster, 0).1 > before[0].1, || "its fence is the same".into())
    });
    eprintln!("\n  a child is back after {:.2?}", begun.elapsed());

    let after = instances(&cluster);
    for ((_, previous), (pod, fence)) in before.iter().zip(&after) {
        assert!(*pod != voter && fence > previous, "{before:?} {after:?}");
    }

    cluster.thaw(voter);
    cluster.wait_until_settled();
    assert_eq!(instances(&cluster), after);
}
