//! A cluster of 0.2.0 whose version is still 0.1.14 must be raised before a rolling upgrade.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Cluster, PATIENCE, archive, old_program};

use crate::upgrade::{Program, options, replace, wait_for};

/// Starts three nodes of the last release on data of 0.1.14, and keeps them from raising the version.
fn start_unraised() -> Cluster {
    let mut cluster = Cluster::prepare(3, options().flags(&["--upgrade", "manual"]));
    let set = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/stored/sets/0.2.0-unraised-store.tar.gz");
    archive::unpack(&set, cluster.dir());
    for number in 0..3 {
        let unpacked = cluster.dir().join(format!("node-{}", number + 1));
        let node = cluster.node_mut(number);
        std::fs::rename(unpacked, node.data_dir()).unwrap();
        node.other_version = Some(old_program());
        node.forget_flags(&["--cluster", "--partitions"]);
        node.flag(&["--cluster", "store"]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    wait_for(&cluster, "0.1.14", "async");
    cluster
}

fn files_in(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.is_file()).map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

fn run_old_command(cluster: &Cluster, args: &[&str]) {
    let output =
        Command::new(old_program()).args(args).args(["--http", &cluster.node(0).http]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn assert_exits_with_advice(cluster: &mut Cluster, number: usize) {
    cluster.launch(number);
    assert!(!cluster.node_mut(number).wait_for_end(PATIENCE).success());
    let log = cluster.node(number).log();
    assert!(log.contains("is still 0.1.14"), "{log}");
    assert!(log.contains("tumen cluster upgrade"), "{log}");
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_new_node_exits_until_a_running_cluster_is_raised() {
    let mut cluster = start_unraised();
    let mut keys = write_during(&mut cluster, 0, |cluster| cluster.terminate(2));

    let before = files_in(&cluster.node(2).data_dir());
    cluster.node_mut(2).other_version = None;
    assert_exits_with_advice(&mut cluster, 2);
    assert!(files_in(&cluster.node(2).data_dir()) == before, "the data directory has changed");

    cluster.node_mut(2).other_version = Some(old_program());
    cluster.launch(2);
    cluster.wait_until_settled();
    run_old_command(&cluster, &["cluster", "upgrade"]);

    keys.extend(write_during(&mut cluster, 1, |cluster| {
        (0..3).rev().for_each(|number| replace(cluster, number, Program::New(&[])));
        wait_for(cluster, "0.3.0", "strong");
    }));
    assert_eq!(missing(&cluster, &keys), Vec::<String>::new());
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_new_node_without_data_exits_beside_an_unraised_cluster() {
    let mut cluster = start_unraised();
    let added = cluster.add(&[0]);
    assert_exits_with_advice(&mut cluster, added);
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_restart_of_all_nodes_keeps_the_mode_that_an_operator_has_chosen() {
    let mut cluster = start_unraised();
    run_old_command(&cluster, &["cluster", "set", "mode", "async"]);
    for number in 0..3 {
        cluster.kill9(number);
        cluster.node_mut(number).other_version = None;
    }

    cluster.start_all();
    cluster.wait_until_settled();
    wait_for(&cluster, "0.2.0", "async");
}
