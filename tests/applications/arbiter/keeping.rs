//! Children, saved state, schedules, metadata and configuration outlive all pods, or their loss is named.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tumen::Builder;
use tumen::arbiter::{Answer, Arbiter, CopyStore, Record};
use tumen::prelude::*;
use tumen::testing::{TestArbiter, TestCluster};

use super::{
    BEAT, Job, SECOND, WINDOW, assert_reason, draw, replaced_within, runs_within, setup, start, trace,
};
use crate::clients::{leader_first, reason};

/// Saves its count only when it stops, and takes its time for that.
struct Tally {
    count: u64,
    delay: Duration,
}

#[tumen::child("tally")]
impl Tally {
    fn start(delay: Duration, cx: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self { count: cx.saved()?.unwrap_or(0), delay })
    }

    fn add(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    async fn adopt(&mut self, name: String, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.start_child::<Self>(name, Duration::ZERO).await.map(drop)
    }

    async fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        sleep(self.delay).await;
        drop(cx.save(&self.count).await);
    }
}

/// An arbiter of the user's own. The copy is the record of a second store, which can fail alone.
#[derive(Clone, Default)]
pub(super) struct Own {
    record: TestArbiter,
    pub(super) copy: TestArbiter,
    /// `None`: it keeps no copy, as an older release does.
    len_max: Option<usize>,
}

impl Arbiter for Own {
    fn read(&self) -> Answer<'_, Option<Record>> {
        self.record.read()
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        self.record.compare_and_swap(expected, text)
    }

    fn copy_store(&self) -> Option<CopyStore> {
        Some(CopyStore::new(self.copy.clone(), self.len_max?))
    }
}

impl Own {
    pub(super) fn keeping(len_max: usize) -> Self {
        Self { len_max: Some(len_max), ..Self::default() }
    }

    fn without_copy(&self) -> Self {
        Self { len_max: None, ..self.clone() }
    }

    fn application(&self) -> impl Fn(Builder) -> Builder + Send + Sync + use<> {
        let own = self.clone();
        move |node| with_tallies(node).own_arbiter(own.clone())
    }

    pub(super) async fn start(&self) -> TestCluster {
        let cluster = TestCluster::new(1).seed(1).fleet().start(self.application()).await;
        runs_within(&cluster, 2 * SECOND).await;
        cluster
    }
}

fn with_tallies(node: Builder) -> Builder {
    setup(node).register::<Tally>()
}

/// Starts a pod after all have exited, and waits for its singleton.
pub(super) async fn start_again(cluster: &TestCluster) -> usize {
    let pod = cluster.add_node().await;
    replaced_within(cluster, trace("job").fence, 3 * WINDOW).await;
    cluster.settle().await;
    pod
}

async fn add(cluster: &TestCluster, name: &str) -> u64 {
    cluster.any_node().child::<Tally>(name).add().await.unwrap_or_else(|err| panic!("{name}: {err}"))
}

/// Returns bytes that don't compress.
pub(super) fn noise(cluster: &TestCluster, len: usize) -> String {
    (0..len).map(|_| char::from(b'a' + cluster.random(26) as u8)).collect()
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn orderly_stops_of_all_pods_lose_nothing() {
    for (pods, stagger) in [(1, 0), (2, 0), (3, 0), (3, 30), (2, 2000)] {
        drop(super::TRACES.take());
        let cluster = start(pods, with_tallies).await;
        let node = cluster.node(0);
        let names: Vec<String> = (0..6).map(|nth| format!("tally-{nth}")).collect();
        for (nth, name) in (0..).zip(&names) {
            node.start_child::<Tally>(name, BEAT * 2 * nth).await.unwrap();
            assert_eq!(add(&cluster, name).await, 1);
        }
        node.child::<Tally>("tally-0").adopt("owned".to_owned()).await.unwrap();
        node.terminate_child("tally-5").await.unwrap();
        node.put_meta("cursor", &7).await.unwrap();
        node.cluster_config().set("limit", 8).await.unwrap();
        assert_eq!(draw(&cluster, "job").await, 1);

        let stop = async |pod: usize| {
            sleep(Duration::from_millis(stagger) * pod as u32).await;
            cluster.stop(pod).await;
        };
        join_all((0..pods).map(stop)).await;
        let case = format!("{pods} pods, {stagger} ms apart");

        let node = cluster.node(start_again(&cluster).await);
        assert_eq!(draw(&cluster, "job").await, 2, "{case}");
        for name in &names[..5] {
            assert_eq!(add(&cluster, name).await, 2, "{case}: {name}");
        }
        assert!(node.lookup("tally-5").unwrap().is_none(), "{case}");
        assert_eq!(node.get_meta("cursor").unwrap(), Some(7), "{case}");
        assert_eq!(node.cluster_config().get("limit").unwrap(), Some(8), "{case}");
        assert_eq!(reason(&cluster, pods, "arbiter_takeover"), None, "{case}");

        assert_eq!(add(&cluster, "owned").await, 1, "{case}");
        node.terminate_child("tally-0").await.unwrap();
        assert!(node.lookup("owned").unwrap().is_none(), "{case}");
        cluster.assert_invariants();
        cluster.kill_all().await;
    }
}

#[tokio::test]
async fn a_run_that_falls_due_without_pods_runs_after_a_crash_that_health_names() {
    let cluster = start(2, setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    sleep(WINDOW + SECOND).await;
    let copy = cluster.arbiter().copy();
    sleep(WINDOW).await;
    assert_eq!(cluster.arbiter().copy(), copy, "an idle cluster writes no copy");

    cluster.kill_all().await;
    sleep(30 * SECOND).await;
    assert_eq!(trace("job").scheduled_runs, 0);
    let pod = start_again(&cluster).await;
    assert_eq!(draw(&cluster, "job").await, 2);
    assert_eq!(trace("job").scheduled_runs, 1);
    assert_reason(&cluster, pod, "arbiter_takeover", "last few seconds");
}

#[tokio::test]
async fn founders_that_die_during_the_restore_leave_the_copy_whole() {
    let cluster = start(1, setup).await;
    cluster.node(0).start_child::<Job>("child", ()).await.unwrap();
    assert_eq!([draw(&cluster, "job").await, draw(&cluster, "child").await], [1, 1]);
    cluster.stop(0).await;

    // Each founder gets further. The last one has a second pod alongside it, which continues.
    for (after_ms, has_survivor) in [(0, false), (30, false), (60, true)] {
        let copy = cluster.arbiter().copy();
        let mut pods = vec![cluster.add_node().await];
        if has_survivor {
            pods.push(cluster.add_node().await);
        }
        while cluster.arbiter().copy() == copy {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_millis(after_ms)).await;

        let record = cluster.arbiter().record().unwrap();
        let is_bootstrapper = |pod: &usize| record.contains(&format!("members=127.0.0.1:{}", 7000 + pod));
        cluster.kill(pods.iter().copied().find(is_bootstrapper).unwrap_or(pods[0])).await;
    }

    // From its first moment a pod finds the child with its state, or reports that it can't tell.
    let node = cluster.node(cluster.add_node().await);
    let begun = Instant::now();
    let drawn = loop {
        match node.child::<Job>("child").draw().await {
            Ok(drawn) => break drawn,
            Err(err) => assert!(err.code() != "not_found" && begun.elapsed() < 5 * WINDOW, "{err}"),
        }
        sleep(BEAT / 5).await;
    };
    cluster.settle().await;
    assert_eq!([drawn, draw(&cluster, "job").await], [2, 2]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_stale_leader_neither_overwrites_the_copy_nor_continues_without_it() {
    for does_stop in [true, false] {
        drop(super::TRACES.take());
        let cluster = start(3, setup).await;
        assert_eq!(draw(&cluster, "job").await, 1);
        let nodes = leader_first(&cluster, 3);
        sleep(SECOND).await;
        cluster.split(&nodes[..1]);
        sleep(2 * WINDOW).await;

        let other = cluster.node(nodes[1]);
        other.start_child::<Job>("late", ()).await.unwrap();
        other.cluster_config().set("limit", 8).await.unwrap();
        assert_eq!(other.child::<Job>("job").draw().await.unwrap(), 2);
        sleep(WINDOW).await;
        cluster.kill(nodes[1]).await;
        cluster.kill(nodes[2]).await;

        if does_stop {
            cluster.stop(nodes[0]).await;
            cluster.add_node().await;
        }
        cluster.heal();
        replaced_within(&cluster, trace("job").fence, 3 * WINDOW).await;
        sleep(SECOND).await;
        assert_eq!([draw(&cluster, "job").await, draw(&cluster, "late").await], [3, 1], "{does_stop}");
        assert_eq!(cluster.any_node().cluster_config().get("limit").unwrap(), Some(8), "{does_stop}");
        cluster.kill_all().await;
    }
}

#[tokio::test]
async fn a_copy_that_cannot_be_read_delays_the_bootstrap() {
    let own = Own::keeping(1 << 20);
    let cluster = own.start().await;
    assert_eq!(draw(&cluster, "job").await, 1);
    cluster.stop(0).await;

    own.copy.stop();
    cluster.add_node().await;
    sleep(WINDOW).await;
    assert_reason(&cluster, 1, "arbiter_waiting", "it is stopped");
    own.copy.heal();
    replaced_within(&cluster, trace("job").fence, WINDOW).await;
    assert_eq!(draw(&cluster, "job").await, 2);
    cluster.stop(1).await;

    let mut damaged = own.copy.record().unwrap();
    damaged.replace_range(100..104, "////");
    own.copy.set_record(Some(damaged));
    cluster.add_node().await;
    sleep(WINDOW).await;
    assert_reason(&cluster, 2, "arbiter_waiting", "tumen cluster found");
    assert!(cluster.node(2).admin().found_without_missing());
    replaced_within(&cluster, trace("job").fence, WINDOW).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    cluster.settle().await;
    assert_reason(&cluster, 2, "arbiter_takeover", "did not restore");
}

#[tokio::test]
async fn a_copy_does_not_come_back_after_pods_that_keep_none() {
    let own = Own::keeping(1 << 20);
    let cluster = own.start().await;
    assert_eq!(draw(&cluster, "job").await, 1);
    let keys = || (0..64).map(|nth| format!("key-{nth}"));
    for key in keys() {
        cluster.node(0).put_meta(key, &true).await.unwrap();
    }
    cluster.stop(0).await;

    // Such a pod is in the founder's first snapshot, and must not serve an empty directory.
    let copy = own.copy.record();
    for arbiter in [own.clone(), own.without_copy()] {
        let application = arbiter.application();
        cluster.deploy(move |node| application(node).min_nodes(2));
        cluster.add_node().await;
        while own.copy.record() == copy {
            sleep(BEAT).await;
        }
    }
    replaced_within(&cluster, trace("job").fence, 3 * WINDOW).await;
    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 2);
    assert!(keys().all(|key| cluster.node(2).get_meta(key).unwrap() == Some(true)));

    cluster.stop(1).await;
    assert_eq!(draw(&cluster, "job").await, 3);
    cluster.stop(2).await;
    cluster.deploy(own.application());
    let pod = start_again(&cluster).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    assert_reason(&cluster, pod, "arbiter_takeover", "did not restore");

    cluster.stop(pod).await;
    cluster.deploy(own.without_copy().application());
    let pod = start_again(&cluster).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    assert_reason(&cluster, pod, "arbiter_takeover", "empty cluster");
}

#[tokio::test]
async fn in_sync_health_reports_a_copy_that_is_large_outgrown_or_not_stored() {
    let own = Own::keeping(8000);
    let application = own.application();
    let cluster =
        TestCluster::new(1).seed(1).fleet().start(move |node| application(node).set("mode", "sync")).await;
    runs_within(&cluster, 2 * SECOND).await;
    let node = cluster.node(0);
    let reported = async |code: &str, text: &str| {
        let is_reported = || reason(&cluster, 0, code).is_some_and(|it| it.contains(text));
        let waiting = async {
            while !is_reported() {
                sleep(BEAT).await;
            }
        };
        assert!(timeout(5 * WINDOW, waiting).await.is_ok(), "no {code}: {:?}", node.health().reasons);
    };

    own.copy.stop();
    node.put_meta("early", &noise(&cluster, 4400)).await.unwrap();
    reported("arbiter_copy_behind", "is not stored").await;
    assert_eq!(node.not_ready(), None);
    own.copy.heal();
    reported("arbiter_copy_large", "8000 bytes").await;
    node.put_meta("late", &noise(&cluster, 4400)).await.unwrap();
    reported("arbiter_copy_behind", "exceeds").await;

    cluster.stop(0).await;
    let pod = start_again(&cluster).await;
    assert!(cluster.node(pod).get_meta::<String>("early").unwrap().is_some());
    assert_eq!(cluster.node(pod).get_meta::<String>("late").unwrap(), None);
    assert_reason(&cluster, pod, "arbiter_takeover", "old copy");
}

#[tokio::test]
async fn a_cluster_begins_empty_and_healthy_once_record_and_copy_are_deleted() {
    let cluster = start(1, setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    cluster.stop(0).await;

    cluster.arbiter().set_record(None);
    cluster.arbiter().set_copy(None);
    let pod = start_again(&cluster).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    assert_eq!(reason(&cluster, pod, "arbiter_takeover"), None);
}

#[tokio::test]
async fn a_resized_set_returns_with_its_count_and_its_saved_state() {
    use crate::shards::{Consumer, add_to_all};

    let with_set = |node| setup(node).register::<Consumer>().shards::<Consumer>("orders", 3, String::new());
    let cluster = start(2, with_set).await;
    cluster.node(0).admin().resize("orders", 6).await.unwrap();
    assert_eq!(add_to_all(&cluster).await, [1; 6]);
    cluster.node(0).admin().resize("orders", 5).await.unwrap();
    join_all((0..2).map(|pod| cluster.stop(pod))).await;

    start_again(&cluster).await;
    assert_eq!(cluster.wait_for_shards().await[0].removed_with_state, [5]);
    assert_eq!(add_to_all(&cluster).await, [2; 5]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_directory_that_does_not_serve_is_critical_on_every_node() {
    let own = Own::keeping(1 << 20);
    let cluster = own.start().await;
    sleep(2 * SECOND).await;
    cluster.kill(0).await;

    // The next cluster has adopted the copy by its first snapshot, and its directories have yet to read it.
    let pods = [cluster.add_node().await, cluster.add_node().await];
    let bootstrapped = async {
        while pods.iter().all(|pod| cluster.node(*pod).snapshot().is_none()) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(3 * WINDOW, bootstrapped).await.unwrap();
    own.copy.stop();

    sleep(10 * SECOND).await;
    for pod in pods {
        assert_reason(&cluster, pod, "partitions_unserved", "without a primary");
        assert_eq!(cluster.node(pod).health().status.to_string(), "critical");
    }

    own.copy.heal();
    runs_within(&cluster, 3 * SECOND).await;
    sleep(2 * SECOND).await;
    assert_eq!(pods.map(|pod| reason(&cluster, pod, "partitions_unserved")), [None, None]);
}
