//! Pods with an arbiter continue after any loss, and never run a singleton twice.

mod keeping;
mod records;
mod storm;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::{TestArbiter, TestCluster};

use crate::SECOND;
use crate::clients::{leader_first, reason};

/// A short window keeps the tests quick.
const WINDOW: Duration = Duration::from_secs(3);
const BEAT: Duration = Duration::from_millis(50);

/// What a system outside the cluster sees of one child.
#[derive(Clone, Default)]
struct Trace {
    fence: u64,
    beat_at: Option<Instant>,
    scheduled_runs: usize,
    overlap: Option<String>,
}

thread_local! {
    static TRACES: RefCell<BTreeMap<String, Trace>> = RefCell::default();
}

struct Job {
    drawn: u64,
}

#[tumen::child("job")]
impl Job {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.timer("beat").every(BEAT).beat()?;
        cx.schedule("report", 30 * SECOND).report()?;
        Ok(Self { drawn: cx.saved()?.unwrap_or(0) })
    }

    /// Of two instances that run together, the older one soon beats after the newer one.
    fn beat(&mut self, cx: &mut ChildContext<Self>) {
        let fence = cx.fence().0;
        TRACES.with_borrow_mut(|traces| {
            let trace = traces.entry(cx.name().to_string()).or_default();
            if fence < trace.fence {
                trace.overlap = Some(format!("fence {fence} after {}", trace.fence));
            }
            trace.fence = fence;
            trace.beat_at = Some(Instant::now());
        });
    }

    fn report(&mut self, cx: &mut ChildContext<Self>) {
        TRACES.with_borrow_mut(|traces| traces.entry(cx.name().to_string()).or_default().scheduled_runs += 1);
    }

    async fn draw(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        self.drawn += 1;
        cx.save(&self.drawn).await?;
        Ok(self.drawn)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    total: u64,
}

#[tumen::entity("account")]
impl Account {
    fn add(&mut self) -> u64 {
        self.total += 1;
        self.total
    }
}

fn setup(node: Builder) -> Builder {
    node.partitions(2)
        .arbiter_window(WINDOW)
        .health_interval(SECOND)
        .register::<Job>()
        .singleton::<Job>("job", ())
}

async fn start(pods: usize, setup: fn(Builder) -> Builder) -> TestCluster {
    let cluster = TestCluster::new(pods).seed(1).fleet().arbiter().start(setup).await;
    runs_within(&cluster, 2 * SECOND).await;
    cluster
}

fn trace(name: &str) -> Trace {
    let trace = TRACES.with_borrow(|traces| traces.get(name).cloned().unwrap_or_default());
    assert_eq!(trace.overlap, None, "{name} ran twice");
    trace
}

fn is_running() -> bool {
    trace("job").beat_at.is_some_and(|at| at.elapsed() <= 2 * BEAT)
}

/// Waits for the next beat of the singleton.
async fn runs_within(cluster: &TestCluster, limit: Duration) {
    replaced_within(cluster, 0, limit).await;
}

/// Waits for the next beat of an instance after the one with this fence.
async fn replaced_within(cluster: &TestCluster, fence: u64, limit: Duration) {
    let begun = Instant::now();
    while trace("job").beat_at <= Some(begun) || trace("job").fence <= fence {
        assert!(
            begun.elapsed() < limit,
            "{:?} {:?}",
            cluster.any_node().not_ready(),
            cluster.any_node().health().reasons
        );
        sleep(BEAT).await;
    }
    eprintln!("the singleton runs after {:?}", begun.elapsed());
}

async fn draw(cluster: &TestCluster, name: &str) -> u64 {
    cluster.any_node().child::<Job>(name).draw().await.unwrap_or_else(|why| panic!("{name}: {why}"))
}

#[track_caller]
fn assert_reason(cluster: &TestCluster, number: usize, code: &str, text: &str) {
    let is_found = reason(cluster, number, code).is_some_and(|it| it.contains(text));
    assert!(is_found, "no {code}: {:?}", cluster.node(number).health().reasons);
}

#[tokio::test]
async fn the_survivor_of_two_pods_continues_with_children_saved_state_and_schedules() {
    let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
    cluster.node(0).start_child::<Job>("child", ()).await.unwrap();
    let first_report = Instant::now() + 30 * SECOND;
    assert_eq!([draw(&cluster, "job").await, draw(&cluster, "child").await], [1, 1]);
    sleep(2 * SECOND).await;
    assert_eq!(cluster.node(0).health().reasons, []);

    let nodes = leader_first(&cluster, 2);
    cluster.kill(nodes[0]).await;
    cluster.add_node().await;
    replaced_within(&cluster, trace("job").fence, 15 * SECOND).await;
    cluster.settle().await;
    assert_eq!([draw(&cluster, "job").await, draw(&cluster, "child").await], [2, 2]);
    assert_reason(&cluster, nodes[1], "arbiter_takeover", "saved state");

    assert_eq!(trace("child").scheduled_runs, 0);
    cluster.advance(first_report + SECOND - Instant::now()).await;
    assert_eq!(trace("child").scheduled_runs, 1);
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_new_pod_replaces_pods_behind_a_cut_and_they_join_it_later() {
    let cluster = start(2, |node| setup(node).arbiter_window(10 * SECOND)).await;
    // The first copy of the children takes a second.
    sleep(2 * SECOND).await;
    let new = cluster.add_node().await;
    cluster.set_clock(new, UNIX_EPOCH + 1000 * SECOND);
    cluster.split(&[0, 1]);
    (0..2).for_each(|number| cluster.arbiter().cut_off(number));
    replaced_within(&cluster, trace("job").fence, 15 * SECOND).await;

    cluster.heal();
    cluster.arbiter().heal();
    sleep(2 * SECOND).await;
    cluster.settle().await;
    runs_within(&cluster, 2 * SECOND).await;
    assert_reason(&cluster, 0, "arbiter_takeover", "last few seconds");
    cluster.assert_invariants();
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn faults_of_the_arbiter_pause_the_cluster_at_most_and_restart_nothing() {
    let cluster = start(2, setup).await;
    let arbiter = cluster.arbiter();
    let fence = trace("job").fence;
    let older = arbiter.record();

    arbiter.stop();
    sleep(WINDOW / 3).await;
    assert!(is_running());
    assert_reason(&cluster, 0, "arbiter_failing", "it is stopped");
    sleep(WINDOW).await;
    assert!(!is_running());
    assert!(cluster.node(1).not_ready().unwrap().to_string().contains("it is stopped"));
    arbiter.heal();
    runs_within(&cluster, SECOND).await;

    let leader = leader_first(&cluster, 2)[0];
    let faults: [&dyn Fn(); 4] = [
        &|| arbiter.lose_answers(),
        &|| arbiter.cut_off(leader),
        &|| arbiter.set_record(older.clone()),
        &|| arbiter.set_record(None),
    ];
    for (nth, fault) in faults.iter().enumerate() {
        sleep(SECOND).await;
        fault();
        for _ in 0..35 {
            sleep(WINDOW / 30).await;
            assert_eq!(
                [cluster.node(0).not_ready(), cluster.node(1).not_ready()],
                [None, None],
                "fault {nth}"
            );
        }
        arbiter.heal();
    }
    assert!((0..2).any(|number| reason(&cluster, number, "arbiter_went_back").is_some()));
    assert_eq!(trace("job").fence, fence);

    let foreign = older.map(|text| text.replace("cluster=test", "cluster=other"));
    for text in [foreign, Some("a lock of another program".to_owned())] {
        arbiter.set_record(text.clone());
        sleep(SECOND).await;
        assert_reason(&cluster, 0, "arbiter_failing", "a record of its own");
        assert_eq!(arbiter.record(), text);
    }
}

#[tokio::test]
async fn a_replaced_pod_does_not_serve_by_a_record_from_a_backup() {
    let cluster = start(2, setup).await;
    let arbiter = cluster.arbiter();
    let backup = arbiter.record();
    let nodes = leader_first(&cluster, 2);
    cluster.split(&nodes[..1]);
    arbiter.cut_off(nodes[0]);
    sleep(2 * WINDOW).await;
    arbiter.heal();
    sleep(SECOND).await;

    arbiter.cut_off(nodes[1]);
    for text in [None, backup] {
        arbiter.set_record(text);
        sleep(SECOND / 2).await;
        assert!(!cluster.node(nodes[0]).runtime().lease_guard().is_open());
        assert!(is_running());
    }
}

#[tokio::test]
async fn an_ordinary_failover_needs_no_arbiter() {
    let cluster = start(3, |node| setup(node).arbiter_window(10 * SECOND)).await;
    // Voters that have just started wait longer for their former leader's leases.
    sleep(2 * SECOND).await;
    cluster.arbiter().stop();
    cluster.kill(leader_first(&cluster, 3)[0]).await;

    let begun = Instant::now();
    cluster.settle().await;
    assert_eq!(draw(&cluster, "job").await, 1);
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn the_last_pod_releases_the_record() {
    let cluster = start(2, |node| setup(node).register::<Account>()).await;
    cluster.stop(0).await;
    cluster.stop(1).await;
    cluster.add_node().await;
    replaced_within(&cluster, trace("job").fence, SECOND).await;
}

#[tokio::test]
async fn entities_are_given_up_only_by_an_operator() {
    let cluster = start(2, |node| setup(node).register::<Account>()).await;
    cluster.node(0).entity::<Account>("ann").add().await.unwrap();
    let nodes = leader_first(&cluster, 2);
    let survivor = cluster.node(nodes[1]);

    // The operator is wrong: the other node still serves.
    cluster.split(&nodes[..1]);
    sleep(4 * WINDOW).await;
    let missing = survivor.admin().survey_recovery().await.unwrap().missing;
    let refusal = survivor.admin().recover_cluster(&missing, false).await.unwrap_err();
    assert!(refusal.to_string().contains("has not expired"), "{refusal}");

    cluster.kill(nodes[0]).await;
    sleep(2 * WINDOW).await;
    assert_reason(&cluster, nodes[1], "arbiter_waiting", "arbiter_may_lose_data");
    survivor.admin().recover_cluster(&missing, false).await.unwrap();
    assert_eq!(survivor.entity::<Account>("ann").add().await.unwrap(), 2);

    cluster.kill(nodes[1]).await;
    let new = cluster.add_node().await;
    sleep(2 * WINDOW).await;
    assert_reason(&cluster, new, "arbiter_waiting", "cluster found");
    assert!(cluster.node(new).admin().found_without_missing());
    runs_within(&cluster, SECOND).await;
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn with_permission_one_of_three_continues_and_names_the_partitions() {
    let cluster =
        start(3, |node| setup(node).register::<Account>().arbiter_may_lose_data(true).data_dir("data")).await;
    cluster.node(0).entity::<Account>("ann").add().await.unwrap();
    sleep(SECOND).await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    replaced_within(&cluster, trace("job").fence, 2 * WINDOW).await;

    cluster.restart_all().await;
    assert_eq!(cluster.node(0).entity::<Account>("ann").add().await.unwrap(), 2);
    assert_reason(&cluster, 2, "writes_maybe_lost", "takeover");
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn with_permission_lost_partitions_continue_beside_a_majority() {
    let cluster =
        start(3, |node| setup(node).register::<Account>().arbiter_may_lose_data(true).replication(1)).await;
    cluster.node(0).entity::<Account>("ann").add().await.unwrap();
    let primary = cluster.primary_of("ann");
    cluster.kill(primary).await;
    cluster.restart(primary).await;

    sleep(3 * WINDOW).await;
    assert_reason(&cluster, 0, "arbiter_takeover", "loss of partitions");
    assert_reason(&cluster, 0, "writes_maybe_lost", "takeover");
    assert_eq!(cluster.node(0).entity::<Account>("ann").add().await.unwrap(), 1);
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn rolling_deploys_add_and_remove_the_arbiter() {
    let cluster = TestCluster::new(2).seed(1).fleet().start(setup).await;
    assert_eq!(draw(&cluster, "job").await, 1);
    let arbiter = TestArbiter::default();
    let is_binding = || arbiter.record().unwrap().contains("binding=true");
    let replace = async |old| {
        cluster.add_node().await;
        cluster.settle().await;
        cluster.stop(old).await;
    };

    // A deploy with an arbiter that doesn't work stops at its first pod.
    let shared = arbiter.clone();
    cluster.deploy(move |node| setup(node).own_arbiter(shared.clone()));
    arbiter.stop();
    cluster.add_node().await;
    sleep(2 * SECOND).await;
    assert!(cluster.node(2).not_ready().unwrap().to_string().contains("it is stopped"));
    assert_eq!(draw(&cluster, "job").await, 2);

    arbiter.heal();
    cluster.settle().await;
    assert_reason(&cluster, 2, "arbiter_off", "");
    cluster.stop(0).await;
    replace(1).await;
    sleep(2 * WINDOW).await;
    assert!(is_binding());

    // A pod without the arbiter is admitted only after the record says so.
    cluster.deploy(setup);
    arbiter.stop();
    cluster.add_node().await;
    sleep(2 * SECOND).await;
    assert!(!cluster.node(4).runtime().lease_guard().is_open());
    arbiter.heal();
    cluster.settle().await;
    assert!(!is_binding());

    arbiter.stop();
    cluster.stop(2).await;
    replace(3).await;
    sleep(WINDOW).await;
    assert_eq!(draw(&cluster, "job").await, 3);
    assert!(is_running());
}
