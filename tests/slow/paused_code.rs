//! Code that pauses without a lease frees what it holds after a few seconds, and runs again with the next lease.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tumen::arbiter::{Answer, Arbiter, Record};
use tumen::names::Restart;
use tumen::prelude::*;
use tumen::ractor::{Actor, ActorProcessingErr, ActorRef, ActorRuntime};
use tumen::supervision::Supervision;
use tumen::testing::{TestArbiter, TestCluster};
use tumen::{Builder, ChildSpec, EffectContext};

use crate::SECOND;
use crate::http_client::HttpClient;

const WINDOW: Duration = Duration::from_secs(3);
const LIMIT: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(100);
const PATIENT: Supervision = Supervision::new().drop_paused_after(Duration::from_secs(60));

/// What a system outside the cluster sees of one piece of code.
#[derive(Clone, Copy, Debug, Default)]
struct Trace {
    runs: usize,
    is_holding: bool,
}

thread_local! {
    static TRACES: RefCell<BTreeMap<String, Trace>> = RefCell::default();
}

fn trace<T>(name: &str, act: impl FnOnce(&mut Trace) -> T) -> T {
    TRACES.with_borrow_mut(|traces| act(traces.entry(name.to_owned()).or_default()))
}

fn count_run(name: &str) -> usize {
    trace(name, |it| {
        it.runs += 1;
        it.runs
    })
}

fn runs(name: &str) -> usize {
    trace(name, |it| it.runs)
}

fn holders() -> Vec<String> {
    TRACES.with_borrow(|traces| traces.iter().filter(|it| it.1.is_holding).map(|it| it.0.clone()).collect())
}

struct Hold(&'static str);

impl Drop for Hold {
    fn drop(&mut self) {
        trace(self.0, |it| it.is_holding = false);
    }
}

/// The first run with this name holds something, and nothing ever wakes it. Later ones return.
async fn hold(name: &'static str) -> Result<()> {
    if count_run(name) == 1 {
        trace(name, |it| it.is_holding = true);
        let _hold = Hold(name);
        std::future::pending::<()>().await;
    }
    Ok(())
}

async fn wait_until(what: &str, limit: Duration, is_reached: impl Fn() -> bool) {
    let begun = Instant::now();
    while !is_reached() {
        assert!(begun.elapsed() < limit, "{what}: {:?}", TRACES.with_borrow(Clone::clone));
        sleep(TICK).await;
    }
}

fn has_lease(cluster: &TestCluster, node: usize) -> bool {
    cluster.node(node).runtime().lease_guard().is_open()
}

/// Connections, or the lock of a row.
#[derive(Clone)]
struct Pool(Arc<Semaphore>);

/// Runs one transaction after another.
struct Writer;

#[tumen::child("writer")]
impl Writer {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let pool = cx.get::<Pool>()?.clone();
        let names = [cx.name().to_string(), cx.node().to_string()];
        cx.spawn("write", async move {
            while let Ok(_connection) = pool.0.acquire().await {
                sleep(TICK).await;
                for name in &names {
                    count_run(name);
                }
            }
            Ok(())
        })?;
        Ok(Self)
    }
}

struct PooledArbiter(Pool, TestArbiter);

impl Arbiter for PooledArbiter {
    fn read(&self) -> Answer<'_, Option<Record>> {
        Box::pin(async {
            let _connection = self.0.0.acquire().await?;
            self.1.read().await
        })
    }

    fn compare_and_swap<'a>(&'a self, expected: Option<&'a str>, text: &'a str) -> Answer<'a, bool> {
        Box::pin(async move {
            let _connection = self.0.0.acquire().await?;
            self.1.compare_and_swap(expected, text).await
        })
    }
}

#[tokio::test]
async fn the_cluster_returns_after_a_pause_of_the_pool_that_its_arbiter_shares() {
    let pool = Pool(Arc::new(Semaphore::new(4)));
    let connections = Arc::clone(&pool.0);
    let store = TestArbiter::default();
    let setup = move |node: Builder| {
        let arbiter = PooledArbiter(pool.clone(), store.clone());
        let node = node.partitions(1).min_nodes(1).arbiter_window(WINDOW).own_arbiter(arbiter);
        node.provide(pool.clone()).register::<Writer>()
    };
    let cluster = TestCluster::new(2).seed(1).fleet().start(setup).await;

    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        let spec = ChildSpec::new().restarts_max(1).window(600 * SECOND);
        cluster.node(0).start_child_with::<Writer>(name, (), spec).await.unwrap();
    }

    // The second round would exceed the limit of restarts.
    for _ in 0..2 {
        let pause = connections.acquire_many(4).await.unwrap();
        sleep(WINDOW + SECOND).await;
        drop(pause);
        sleep(SECOND).await;
        assert!(!has_lease(&cluster, 0) && connections.available_permits() == 0, "the arbiter starves");

        let before = names.map(runs);
        let all_write = || names.iter().zip(before).all(|(name, before)| runs(name) > before);
        wait_until("all children write again", LIMIT + WINDOW, all_write).await;
        cluster.settle().await;
    }
    assert!(cluster.node(0).admin().troubled_actors().is_empty());
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_pod_that_is_cut_off_leaves_its_lock_to_the_successor() {
    let lock = Pool(Arc::new(Semaphore::new(1)));
    let setup = move |node: Builder| node.partitions(1).provide(lock.clone()).register::<Writer>();
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    cluster.node(0).start_singleton::<Writer>("writer", ()).await.unwrap();
    sleep(SECOND).await;

    let host = cluster.number_of(&cluster.node(0).lookup("writer").unwrap().unwrap().node.node);
    cluster.split(&[host]);
    let has_written = |node: usize| node != host && runs(&format!("node-{node}")) > 0;
    wait_until("the successor writes", LIMIT + 2 * SECOND, || (0..3).any(has_written)).await;
}

/// Holds in `handle`, unless it only counts ticks or has an actor below it.
struct Linked;

impl Actor for Linked {
    type Msg = ();
    type State = String;
    type Arguments = String;

    async fn pre_start(&self, myself: ActorRef<()>, name: String) -> Result<String, ActorProcessingErr> {
        if name == "ractor tree" {
            ActorRuntime::spawn_linked_instant(None, Self, "leaf".to_owned(), myself.get_cell())?;
        }
        myself.send_interval(SECOND, || ());
        Ok(name)
    }

    async fn handle(&self, _: ActorRef<()>, (): (), name: &mut String) -> Result<(), ActorProcessingErr> {
        if name == "ractor" {
            hold("ractor").await?;
        }
        Ok(())
    }
}

/// Its name says where it holds.
struct Job(u32);

#[tumen::child("job")]
impl Job {
    async fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        let name = cx.name().to_string();
        count_run(&format!("start of {name}"));
        match name.as_str() {
            "start" => hold("child start").await?,
            "task" => cx.spawn("task", hold("child task"))?,
            "temporary" => cx.spawn("task", hold("temporary"))?,
            "schedule" => cx.schedule("often", SECOND).report()?,
            "ractor" | "ractor tree" | "idle" => drop(cx.spawn_actor("actor", Linked, name).await?),
            _ => {}
        }
        Ok(Self(0))
    }

    async fn report(&mut self) -> Result<()> {
        hold("child schedule").await
    }

    async fn work(&mut self) -> Result<()> {
        self.0 += 100;
        hold("child handler").await
    }

    fn add(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }
}

struct PatientJob;

#[tumen::child("patient-job")]
impl PatientJob {
    const SUPERVISION: Supervision = PATIENT;

    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.spawn("task", hold("patient child"))?;
        Ok(Self)
    }
}

#[derive(Default)]
struct Cache(u32);

#[tumen::worker("cache")]
impl Cache {
    fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.spawn("task", hold("worker task"))
    }

    async fn work(&mut self) -> Result<()> {
        self.0 += 100;
        hold("worker handler").await
    }

    fn add(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Stock(u32);

#[tumen::worker("stock", replicated)]
impl Stock {
    fn apply(&mut self, amount: u32) {
        self.0 += amount;
    }

    async fn work(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.commit(self, 100)?;
        hold("replicated handler").await
    }

    fn add(&mut self, cx: &mut Context<Self>) -> Result<u32> {
        cx.commit(self, 1)?;
        Ok(self.0)
    }
}

/// Its key says where it holds.
#[derive(Default, Serialize, Deserialize)]
struct Order(u32);

#[tumen::entity("order")]
impl Order {
    fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if cx.key() == "task" { cx.spawn("task", hold("entity task")) } else { Ok(()) }
    }

    fn begin(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        let key = cx.key().to_owned();
        match key.as_str() {
            "letter" => cx.send_to::<Self>("letter").read(),
            "reminder" => cx.remind("due", Duration::ZERO),
            "timer" => cx.timer("once").after(TICK).ring(),
            "effect" => cx.effect().mail(),
            _ => Ok(()),
        }
    }

    async fn read(&mut self) -> Result<()> {
        hold("entity letter").await
    }

    async fn on_reminder(&mut self, _: &mut EntityContext<Self>) -> Result<()> {
        hold("entity reminder").await
    }

    async fn ring(&mut self) -> Result<()> {
        hold("entity timer").await
    }

    #[effect(within = Duration::from_secs(60))]
    async fn mail(_cx: &EffectContext) -> Result<()> {
        hold("effect").await
    }

    async fn work(&mut self) -> Result<()> {
        self.0 += 100;
        hold("entity handler").await
    }

    fn add(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }
}

#[derive(Default, Serialize, Deserialize)]
struct PatientOrder(u32);

#[tumen::entity("patient-order")]
impl PatientOrder {
    const SUPERVISION: Supervision = PATIENT;

    fn begin(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.spawn("task", hold("patient entity"))
    }
}

/// Stops the arbiter, and returns when the only node has lost its lease.
async fn end_lease(cluster: &TestCluster) {
    cluster.arbiter().stop();
    wait_until("the lease ends", 2 * WINDOW, || !has_lease(cluster, 0)).await;
}

#[tokio::test]
async fn each_kind_of_code_is_dropped_and_runs_again() {
    let setup = |node: Builder| {
        let node = node.partitions(1).arbiter_window(WINDOW).call_deadline(60 * SECOND);
        let node = node.register::<Job>().register::<PatientJob>().register::<Cache>().register::<Stock>();
        node.register::<Order>().register::<PatientOrder>()
    };
    let cluster = TestCluster::new(1).seed(1).arbiter().start(setup).await;
    let node = cluster.node(0);

    for name in ["handler", "task", "schedule", "ractor", "idle"] {
        node.start_child::<Job>(name, ()).await.unwrap();
    }
    let temporary = ChildSpec::new().restart(Restart::Temporary);
    node.start_child_with::<Job>("temporary", (), temporary).await.unwrap();
    node.start_child::<PatientJob>("patient", ()).await.unwrap();
    for key in ["task", "letter", "reminder", "timer", "effect"] {
        node.entity::<Order>(key).begin().await.unwrap();
    }
    node.entity::<PatientOrder>("one").begin().await.unwrap();
    assert_eq!(node.child::<Job>("idle").add().await.unwrap(), 1);
    let mut monitor = node.monitor("task").unwrap();

    let calls = async {
        let (started, child, worker, replicated, entity) = tokio::join!(
            async { node.start_child::<Job>("start", ()).await.map(drop) },
            async { node.child::<Job>("handler").work().await },
            async { node.worker::<Cache>("one").work().await },
            async { node.worker::<Stock>("one").work().await },
            async { node.entity::<Order>("handler").work().await },
        );
        // The start continues with the next lease, whether or not its caller has waited for that.
        assert!(started.as_ref().err().is_none_or(|cause| cause.changed() != Some(false)), "{started:?}");
        for result in [child, worker, replicated, entity] {
            assert_eq!(result.unwrap_err().changed(), None, "the call may have been carried out");
        }
    };
    let outage = async {
        wait_until("all hold", 5 * SECOND, || holders().len() == 17).await;
        let all = holders();

        end_lease(&cluster).await;
        sleep(LIMIT - SECOND).await;
        assert_eq!(holders(), all);
        sleep(2 * SECOND).await;
        assert_eq!(holders(), ["patient child", "patient entity"]);

        // A start that waits for the lease holds nothing, so nothing more is dropped.
        sleep(2 * SECOND).await;
        cluster.arbiter().heal();
        all
    };
    let ((), all) = tokio::join!(calls, outage);

    let returns = |name: &&String| !["handler", "patient", "temporary"].iter().any(|it| name.contains(it));
    wait_until("all run again", 10 * SECOND, || all.iter().filter(returns).all(|name| runs(name) > 1)).await;
    assert_eq!(holders(), ["patient child", "patient entity"]);
    assert!(node.lookup("temporary").unwrap().is_none() && runs("temporary") == 1);
    let reason = monitor.next().await.unwrap().reason.to_string();
    assert_eq!(reason, "it was dropped, because its node had no lease");

    // No half of a handler remains, and an idle child has its memory.
    assert_eq!(node.child::<Job>("handler").add().await.unwrap(), 1);
    assert_eq!(node.worker::<Cache>("one").add().await.unwrap(), 1);
    assert_eq!(node.worker::<Stock>("one").add().await.unwrap(), 1);
    assert_eq!(node.entity::<Order>("handler").add().await.unwrap(), 1);
    assert_eq!(node.child::<Job>("idle").add().await.unwrap(), 2);

    assert!(node.admin().troubled_actors().is_empty(), "{:?}", node.admin().troubled_actors());
    let (_, metrics) = HttpClient::of(&cluster).send("GET /metrics", "").await;
    let drops: Vec<_> =
        metrics.lines().filter(|it| it.starts_with("tumen_actor_lease_drops_total")).collect();
    assert!(drops.contains(&r#"tumen_actor_lease_drops_total{role="entity",kind="order"} 6"#), "{drops:?}");
    cluster.assert_invariants();
}

#[tokio::test]
async fn the_default_outlasts_a_longer_grace() {
    let setup =
        |node: Builder| node.partitions(1).arbiter_window(WINDOW).silence_grace(8 * SECOND).register::<Job>();
    let cluster = TestCluster::new(1).seed(1).arbiter().start(setup).await;
    cluster.node(0).start_child::<Job>("task", ()).await.unwrap();

    end_lease(&cluster).await;
    sleep(9 * SECOND).await;
    assert_eq!(holders(), ["child task"]);
    sleep(2 * SECOND).await;
    assert!(holders().is_empty());
}

#[tokio::test]
async fn the_time_of_a_frozen_process_does_not_count() {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(1).register::<Job>()).await;
    cluster.node(0).start_child::<Job>("task", ()).await.unwrap();
    let mut monitor = cluster.node(0).monitor("task").unwrap();
    sleep(SECOND).await;

    tokio::time::advance(60 * SECOND).await;
    let ended = tokio::time::timeout(2 * LIMIT, monitor.next()).await;
    assert!(ended.is_err(), "{ended:?} {:?}", cluster.node(0).health().reasons);
    assert_eq!(holders(), ["child task"]);
}

#[tokio::test]
async fn the_kill_of_a_ractor_tree_counts_against_no_limit() {
    let setup = |node: Builder| node.partitions(1).arbiter_window(WINDOW).register::<Job>();
    let cluster = TestCluster::new(2).seed(1).arbiter().start(setup).await;
    let spec = ChildSpec::new().restarts_max(1).window(600 * SECOND);
    cluster.node(0).start_child_with::<Job>("ractor tree", (), spec).await.unwrap();

    for starts in 2..=3 {
        end_lease(&cluster).await;
        sleep(SECOND).await;
        cluster.arbiter().heal();
        wait_until("it restarts", 2 * WINDOW, || runs("start of ractor tree") == starts).await;
    }
}
