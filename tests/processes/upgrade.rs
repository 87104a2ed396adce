//! Rolling upgrades from the last release under load, and the default mode.

use std::time::Duration;

use tumen_harness::node::bare;
use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

/// The program with which a node restarts.
#[derive(Clone, Copy)]
pub(crate) enum Program {
    /// The last release.
    Old,
    /// This version, with these further flags.
    New(&'static [&'static str]),
}

pub(crate) const MANUAL: Program = Program::New(&["--upgrade", "manual"]);

pub(crate) fn options() -> Options {
    Options::default().disks().medium_lease().small()
}

pub(crate) fn start_old(options: Options) -> Cluster {
    let mut cluster = Cluster::prepare(3, options);
    (0..3).for_each(|number| cluster.node_mut(number).other_version = Some(tumen_harness::old_program()));
    cluster.start_all();
    cluster.wait_until_settled();
    cluster
}

pub(crate) fn replace(cluster: &mut Cluster, number: usize, program: Program) {
    cluster.terminate(number);
    let node = cluster.node_mut(number);
    node.forget_flags(&["--upgrade", "--encryption"]);
    match program {
        Program::Old => node.other_version = Some(tumen_harness::old_program()),
        Program::New(flags) => {
            node.other_version = None;
            node.flag(flags);
        }
    }
    cluster.launch(number);
    cluster.wait_until_settled();
}

fn deploy(cluster: &mut Cluster, program: Program) {
    (0..3).for_each(|number| replace(cluster, number, program));
}

pub(crate) fn wait_for(cluster: &Cluster, version: &str, mode: &str) {
    for number in 0..3 {
        wait_until("the version and the mode are reached", PATIENCE, || {
            let format = cluster.try_get(number, "/cluster/format")?;
            let shown = cluster.try_get(number, "/cluster")?;
            let is_reached = format["cluster_version"] == version && shown["mode"] == mode;
            check(is_reached, || format!("{format}, and the mode is {}", shown["mode"]))
        });
    }
}

fn assert_kept(cluster: &Cluster, keys: &[String]) {
    assert_eq!(missing(cluster, keys), Vec::<String>::new());
    eprintln!("{} writes were acknowledged, and none is lost", keys.len());
}

#[test]
fn the_default_mode_loses_nothing_with_a_node_that_is_isolated_and_then_killed() {
    let mut cluster = Cluster::start(3, Options::default().disks().proxies().small());
    cluster.wait_until_replicated(3);
    wait_for(&cluster, "0.3.0", "strong");

    let keys = write_during(&mut cluster, 0, |cluster| {
        cluster.cut(0, &[1, 2]);
        // In `async`, the isolated node would acknowledge writes for the rest of its lease.
        std::thread::sleep(Duration::from_millis(500));
        cluster.kill9(0);
        cluster.wait_until_settled();
    });

    cluster.heal();
    cluster.launch(0);
    cluster.wait_until_settled();
    assert_kept(&cluster, &keys);
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn an_upgraded_cluster_rejects_the_old_program() {
    let mut cluster = start_old(options());
    let keys = write_during(&mut cluster, 0, |cluster| {
        deploy(cluster, Program::New(&[]));
        wait_for(cluster, "0.3.0", "strong");
    });

    // The old program can't open a data directory, even after a kill, and leaves the directory usable.
    cluster.kill9(2);
    cluster.node_mut(2).other_version = Some(tumen_harness::old_program());
    cluster.launch(2);
    assert!(!cluster.node_mut(2).wait_for_end(PATIENCE).success());
    assert!(cluster.node(2).log().contains("has format 5, this version reads format 4"));
    cluster.node_mut(2).other_version = None;
    cluster.launch(2);
    cluster.wait_until_settled();
    assert_kept(&cluster, &keys);

    let added = cluster.add(&[0]);
    cluster.node_mut(added).other_version = Some(tumen_harness::old_program());
    cluster.launch(added);
    wait_until("the old node is rejected", PATIENCE, || {
        let is_told = cluster.node(added).log().contains("start node-4 with tumen 0.3.0 or later");
        check(is_told, || "its log has no reason".to_owned())
    });
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_cluster_that_chose_async_keeps_it() {
    let mut cluster = start_old(options().flags(&["--mode", "async"]));
    // The mode is the cluster's, so it stays although the new nodes don't choose it.
    (0..3).for_each(|number| cluster.node_mut(number).forget_flags(&["--mode"]));
    let keys = write_during(&mut cluster, 0, |cluster| {
        deploy(cluster, Program::New(&[]));
        wait_for(cluster, "0.3.0", "async");
    });
    assert_kept(&cluster, &keys);
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_manual_upgrade_can_be_rolled_back_until_the_command() {
    let mut cluster = start_old(options());
    let keys = write_during(&mut cluster, 0, |cluster| {
        deploy(cluster, MANUAL);
        wait_for(cluster, "0.2.0", "strong");
        deploy(cluster, Program::Old);
        deploy(cluster, MANUAL);
        wait_for(cluster, "0.2.0", "strong");

        let output = bare().args(["cluster", "upgrade", "--http", &cluster.node(0).http]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("cluster version 0.3.0"), "{output:?}");
        wait_for(cluster, "0.3.0", "strong");
    });
    assert_kept(&cluster, &keys);
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_cluster_with_a_cookie_gets_encryption_by_one_deploy_and_can_go_back() {
    let dir = tempfile::tempdir().unwrap();
    let cookie = dir.path().join("cookie");
    std::fs::write(&cookie, "the-cookie-of-both-versions").unwrap();
    let mut cluster = start_old(options().flags(&["--cookie-file", cookie.to_str().unwrap()]));
    let keys = write_during(&mut cluster, 0, |cluster| {
        deploy(cluster, Program::New(&["--upgrade", "manual", "--encryption", "always"]));
        deploy(cluster, Program::Old);
        deploy(cluster, Program::New(&["--encryption", "always"]));
        wait_for(cluster, "0.3.0", "strong");
    });
    assert_kept(&cluster, &keys);
}
