//! The successor decides what exists, in every mode and with disks too. What only a returning node knew goes to a former
//! copy.

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::succession::{former_copies, heal, start_successor};
use super::{Job, SECOND, TRACES, WINDOW, assert_reason, draw, runs_within, setup};
use crate::clients::reason;
use crate::http_client::http;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Storage {
    /// Each change waits for the copy.
    Copy,
    Memory,
    Disks,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Absence {
    Frozen,
    Killed,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    storage: Storage,
    absence: Absence,
    nodes: usize,
    successor_dies: bool,
}

fn cases(storage: Storage, absence: Absence) -> impl Iterator<Item = Case> {
    let shapes = [(1, false), (1, true), (3, false), (3, true)].into_iter();
    shapes.map(move |(nodes, successor_dies)| Case { storage, absence, nodes, successor_dies })
}

async fn start(case: Case) -> TestCluster {
    drop(TRACES.take());
    let mode = if case.storage == Storage::Memory { Mode::Sync } else { Mode::Strong };
    let cluster = TestCluster::new(case.nodes).seed(1).fleet().arbiter();
    let cluster = if case.storage == Storage::Disks { cluster.disks() } else { cluster };
    let cluster = cluster.start(move |node: Builder| setup(node).mode(mode)).await;
    runs_within(&cluster, 2 * SECOND).await;

    cluster.any_node().start_child::<Job>("gone", ()).await.unwrap();
    assert_eq!(draw(&cluster, "gone").await, 1);
    cluster.any_node().put_meta("gone", &1).await.unwrap();
    sleep(WINDOW).await;
    cluster
}

/// Replaces all nodes by a successor, which deletes a child and a key. Then the nodes return.
async fn replace_and_return(cluster: &TestCluster, case: Case) {
    let absent = cluster.numbers();
    for number in &absent {
        cluster.arbiter().cut_off(*number);
        cluster.freeze(*number);
    }
    if case.absence == Absence::Killed {
        cluster.kill_all().await;
    }

    let successor = start_successor(cluster, &absent).await;
    cluster.node(successor).terminate_child("gone").await.unwrap();
    assert!(cluster.node(successor).delete_meta("gone").await.unwrap());
    sleep(WINDOW).await;
    if case.successor_dies {
        cluster.kill(successor).await;
    }

    heal(cluster);
    if case.absence == Absence::Killed {
        for number in absent {
            cluster.restart(number).await;
        }
    }
    sleep(4 * WINDOW).await;
    cluster.settle().await;

    let node = cluster.node(0);
    assert!(node.lookup("gone").unwrap().is_none(), "{case:?}");
    assert_eq!(node.get_meta::<u8>("gone").unwrap(), None, "{case:?}");
}

async fn nothing_returns(storage: Storage, absence: Absence) {
    for case in cases(storage, absence) {
        let cluster = start(case).await;
        replace_and_return(&cluster, case).await;
        assert_eq!(former_copies(&cluster, 0).await, [0; 0], "{case:?}");
        assert_eq!(reason(&cluster, 0, "arbiter_former_copy"), None, "{case:?}");

        cluster.node(0).start_child::<Job>("gone", ()).await.unwrap();
        assert_eq!(draw(&cluster, "gone").await, 1, "{case:?}");
        cluster.kill_all().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_pod_that_returns_brings_nothing_back_that_its_successor_has_deleted() {
    nothing_returns(Storage::Copy, Absence::Frozen).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn neither_does_a_pod_in_the_mode_sync() {
    nothing_returns(Storage::Memory, Absence::Frozen).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn neither_does_a_node_with_a_disk() {
    nothing_returns(Storage::Disks, Absence::Frozen).await;
    nothing_returns(Storage::Disks, Absence::Killed).await;
}

async fn late_changes_are_preserved(storage: Storage, absence: Absence) {
    for case in cases(storage, absence) {
        let cluster = start(case).await;
        // The nodes serve for a part of the window, and the copy misses this change.
        cluster.numbers().into_iter().for_each(|number| cluster.arbiter().cut_off(number));
        cluster.any_node().start_child::<Job>("late", ()).await.unwrap();
        sleep(SECOND / 2).await;
        replace_and_return(&cluster, case).await;

        assert!(cluster.node(0).lookup("late").unwrap().is_none(), "{case:?}");
        assert_eq!(former_copies(&cluster, 0).await, [4], "{case:?}");
        let reports = |number: &usize| reason(&cluster, *number, "arbiter_former_copy").is_some();
        let reporter = (0..case.nodes).find(reports).unwrap_or_else(|| panic!("{case:?}"));
        assert_reason(&cluster, reporter, "arbiter_former_copy", "former copy 4");

        let (status, text) =
            http(&cluster, reporter, "POST /cluster/arbiter/former-copies/4/restore", &[], "").await;
        assert_eq!(status, 200, "{case:?}: {text}");
        sleep(4 * WINDOW).await;
        cluster.settle().await;
        assert_eq!(draw(&cluster, "late").await, 1, "{case:?}");
        assert_eq!(draw(&cluster, "gone").await, 2, "{case:?}");
        cluster.kill_all().await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn what_only_a_frozen_node_knew_goes_to_a_former_copy() {
    late_changes_are_preserved(Storage::Memory, Absence::Frozen).await;
    late_changes_are_preserved(Storage::Disks, Absence::Frozen).await;
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn what_only_a_disk_has_goes_to_a_former_copy() {
    late_changes_are_preserved(Storage::Disks, Absence::Killed).await;
}
