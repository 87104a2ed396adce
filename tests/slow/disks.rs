//! Disks that stall, under writes whose history stays linearizable.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::{Recorder, TestCluster};

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Values(Vec<u64>);

messages! {
    Push(u64) -> ();
    Last -> Option<u64>;
}

impl Entity for Values {
    const KIND: &'static str = "values";
}

impl EntityHandler<Push> for Values {
    async fn handle(&mut self, Push(value): Push, _: &mut EntityContext<Self>) -> Result<()> {
        self.0.push(value);
        Ok(())
    }
}

impl EntityQuery<Last> for Values {
    fn query(&self, _: Last) -> Result<Option<u64>> {
        Ok(self.0.last().copied())
    }
}

const KEYS: usize = 12;

async fn start(mode: Mode, replication: u32) -> TestCluster {
    let setup = move |node: tumen::Builder| {
        node.mode(mode).replication(replication).entity::<Values>(|e| e.handles::<Push>().queries::<Last>())
    };
    TestCluster::new(3).seed(1).disks().start(setup).await
}

/// Runs `faults` concurrently with clients on all nodes. Returns the acknowledged values, each with the time of its
/// reply.
async fn under_load(cluster: &TestCluster, faults: impl Future<Output = ()>) -> Vec<(u64, Instant)> {
    let recorder = Recorder::new();
    let is_done = Cell::new(false);
    let next = Cell::new(0);
    let acknowledged = RefCell::new(Vec::new());
    let client = async |number: usize| {
        while !is_done.get() {
            let key = cluster.random(KEYS).to_string();
            let value = next.replace(next.get() + 1);
            let values = cluster.node(number).entity::<Values>(&key);
            if recorder.write(&key, value, values.call(Push(value))).await.is_ok() {
                acknowledged.borrow_mut().push((value, Instant::now()));
            }
            drop(recorder.read(&key, values.query(Last)).await);
            sleep(SECOND / 10).await;
        }
    };
    let faults = async {
        sleep(SECOND).await;
        faults.await;
        is_done.set(true);
    };
    tokio::join!(join_all((0..3).map(client)), faults);
    assert!(recorder.assert_linearizable().operations > 50);
    cluster.assert_invariants();
    acknowledged.take()
}

async fn wait_until(what: &str, within: Duration, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < within, "not within {within:?}: {what}");
        sleep(SECOND / 20).await;
    }
}

/// The nodes whose disk is stalled, by the health of this node.
fn stalled(cluster: &TestCluster, number: usize) -> Vec<usize> {
    let health = cluster.node(number).health();
    let reasons = health.reasons.iter().filter(|reason| reason.code() == "disk_stalled");
    reasons.map(|reason| cluster.number_of(reason.node().unwrap())).collect()
}

/// Number of the users' partitions that a node is primary of, by the snapshot of the next node.
fn primaries(cluster: &TestCluster, number: usize) -> usize {
    let snapshot = cluster.node((number + 1) % 3).snapshot().unwrap();
    let node = cluster.node(number);
    let primaries = snapshot.users().assignments.iter().filter_map(|assignment| snapshot.primary(assignment));
    primaries.filter(|primary| primary.name() == node.name()).count()
}

fn leader(cluster: &TestCluster, asked: usize) -> Option<usize> {
    cluster.node(asked).runtime().leader().map(|leader| cluster.number_of(&leader))
}

async fn stored_values(cluster: &TestCluster) -> Vec<u64> {
    let mut all = Vec::new();
    for key in 0..KEYS {
        let values = cluster.node(0).entities::<Values>().get(&key.to_string()).await.unwrap();
        all.extend(values.unwrap_or_default().0);
    }
    all
}

async fn stall_one(mode: Mode, replication: u32, is_leader: bool) {
    let cluster = start(mode, replication).await;
    let victim = (leader(&cluster, 0).unwrap() + usize::from(!is_leader)) % 3;
    let faults = async {
        cluster.stall_disk(victim);
        wait_until("all report it", 4 * SECOND, || (0..3).all(|at| stalled(&cluster, at) == [victim])).await;
        wait_until("it has handed over", 8 * SECOND, || primaries(&cluster, victim) == 0).await;
        assert_ne!(leader(&cluster, (victim + 1) % 3), Some(victim));
        sleep(SECOND).await;
        let begun = Instant::now();
        let version = cluster.node(victim).admin().current_epoch();
        for key in 0..3 * KEYS {
            cluster.node(key % 3).entity::<Values>(&format!("other-{key}")).call(Push(0)).await.unwrap();
        }
        assert!(begun.elapsed() < SECOND, "writes took {:?}", begun.elapsed());
        sleep(3 * SECOND).await;
        assert_eq!(cluster.node(victim).admin().current_epoch(), version, "something moved again");
        cluster.resume_disk(victim);
        wait_until("it has its share again", 8 * SECOND, || primaries(&cluster, victim) >= 2).await;
        cluster.settle().await;
        assert!((0..3).all(|at| stalled(&cluster, at).is_empty()));
    };
    let acknowledged = under_load(&cluster, faults).await;
    let stored = stored_values(&cluster).await;
    assert!(acknowledged.iter().all(|(value, _)| stored.contains(value)));
}

#[tokio::test]
async fn a_follower_with_a_stalled_disk_hands_its_partitions_over_and_gets_them_back() {
    stall_one(Mode::Strong, 3, false).await;
}

#[tokio::test]
async fn a_leader_with_a_stalled_disk_hands_its_leadership_over_too() {
    stall_one(Mode::Sync, 3, true).await;
}

#[tokio::test]
async fn with_two_replicas_writes_continue_without_the_stalled_one() {
    stall_one(Mode::Sync, 2, false).await;
}

#[tokio::test]
async fn in_strong_repeated_power_cuts_of_all_nodes_lose_nothing() {
    let setup = |node: tumen::Builder| {
        node.mode(Mode::Strong).entity::<Values>(|e| e.handles::<Push>().queries::<Last>())
    };
    let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
    let cut_power = async || {
        join_all((0..3).map(|number| cluster.crash(number))).await;
        for number in 0..3 {
            cluster.restart(number).await;
        }
        cluster.settle().await;
    };
    let faults = async {
        for _ in 0..3 {
            cut_power().await;
            sleep(SECOND).await;
        }
    };
    let acknowledged = under_load(&cluster, faults).await;
    let stored = stored_values(&cluster).await;
    assert!(acknowledged.iter().all(|(value, _)| stored.contains(value)));
}

#[tokio::test]
async fn an_idle_node_notices_its_stalled_disk() {
    let cluster = start(Mode::Sync, 3).await;
    sleep(SECOND).await;
    cluster.stall_disk(1);
    wait_until("all report it", 7 * SECOND, || (0..3).all(|at| stalled(&cluster, at) == [1])).await;
}

#[tokio::test]
async fn nothing_moves_while_all_disks_stall() {
    let cluster = start(Mode::Sync, 3).await;
    let before = (cluster.node(0).admin().current_epoch(), leader(&cluster, 0));
    let faults = async {
        (0..3).for_each(|number| cluster.stall_disk(number));
        wait_until("all report all", 4 * SECOND, || (0..3).all(|at| stalled(&cluster, at) == [0, 1, 2]))
            .await;
        assert_eq!(cluster.node(0).health().status.name(), "critical");
        sleep(8 * SECOND).await;
        (0..3).for_each(|number| cluster.resume_disk(number));
        sleep(5 * SECOND).await;
    };
    let acknowledged = under_load(&cluster, faults).await;
    assert!(acknowledged.last().unwrap().1.elapsed() < SECOND, "writes did not continue");
    assert_eq!((cluster.node(0).admin().current_epoch(), leader(&cluster, 0)), before);
}

#[tokio::test]
async fn a_power_cut_after_all_disks_stalled_loses_about_a_second_of_writes() {
    let cluster = start(Mode::Sync, 3).await;
    let faults = async {
        (0..3).for_each(|number| cluster.stall_disk(number));
        sleep(6 * SECOND).await;
    };
    let acknowledged = under_load(&cluster, faults).await;
    join_all((0..3).map(|number| cluster.crash(number))).await;
    for number in 0..3 {
        cluster.restart(number).await;
    }
    cluster.settle().await;
    let stored = stored_values(&cluster).await;
    let lost: Vec<Instant> =
        acknowledged.iter().filter(|(value, _)| !stored.contains(value)).map(|(_, at)| *at).collect();
    assert!(!lost.is_empty() && stored.len() > 20, "{} are lost, {} stored", lost.len(), stored.len());
    let span = lost[lost.len() - 1] - lost[0];
    assert!(span <= SECOND * 11 / 10, "the writes of {span:?} are lost");
}
