//! Children move and start at the pace of a pool of connections, and the nodes are even afterwards.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tumen::Builder;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;

use crate::http_client::http;
use crate::{SECOND, assert_fails};

const CONNECTIONS: usize = 2;
const QUERY: Duration = Duration::from_millis(100);
const CALM: Duration = Duration::from_secs(5);

/// What the children share outside the cluster.
#[derive(Default)]
struct World {
    /// False while a test creates its children.
    is_slow: bool,
    pools: BTreeMap<String, Arc<Semaphore>>,
    /// A node on which starts fail after this time.
    broken: Option<(&'static str, Duration)>,
    hook: Duration,
    starts: usize,
    waits_for_pool: usize,
    failed_starts: usize,
    stopped_at: BTreeMap<usize, Instant>,
    longest_pause: Duration,
}

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
}

fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(act)
}

async fn query(node: String) -> Result<()> {
    if !world(|it| it.is_slow) {
        return Ok(());
    }
    if let Some((_, after)) = world(|it| it.broken).filter(|(broken, _)| *broken == node) {
        world(|it| it.failed_starts += 1);
        sleep(after).await;
        return Err(Error::failed("broken"));
    }

    let pool = world(|it| it.pools.entry(node).or_insert_with(|| Semaphore::new(CONNECTIONS).into()).clone());
    world(|it| it.waits_for_pool += usize::from(pool.available_permits() == 0));
    let Ok(_connection) = timeout(SECOND, pool.acquire()).await else {
        world(|it| it.failed_starts += 1);
        return Err(Error::failed("no connection"));
    };
    sleep(QUERY).await;
    world(|it| it.starts += 1);
    Ok(())
}

struct Tenant(usize);

#[tumen::child("tenant")]
impl Tenant {
    const SUPERVISION: Supervision = Supervision::new().start_within(Duration::from_secs(3));

    async fn start(number: usize, cx: &mut ChildContext<Self>) -> Result<Self> {
        query(cx.node().to_string()).await?;
        let pause = world(|it| it.stopped_at.get(&number).map(Instant::elapsed)).unwrap_or_default();
        world(|it| it.longest_pause = it.longest_pause.max(pause));
        Ok(Self(number))
    }

    fn number(&self) -> usize {
        self.0
    }

    async fn on_stop(&mut self) {
        sleep(world(|it| it.hook)).await;
        world(|it| it.stopped_at.insert(self.0, Instant::now()));
    }
}

struct Costly;

#[tumen::child("costly")]
impl Costly {
    const SUPERVISION: Supervision = Supervision::new()
        .starts_max(CONNECTIONS as u32)
        .start_within(Duration::from_secs(2))
        .never_rebalanced();

    async fn start(needs: Option<String>, cx: &mut ChildContext<Self>) -> Result<Self> {
        if let Some(other) = needs
            && let Err(error) = cx.node_handle().child::<Self>(other).ping().await
        {
            world(|it| it.failed_starts += 1);
            return Err(error);
        }
        query(cx.node().to_string()).await.map(|()| Self)
    }

    fn ping(&self) {}
}

fn setup(node: Builder) -> Builder {
    node.partitions(1).stop_deadline(30 * SECOND).register::<Tenant>().register::<Costly>()
}

async fn start(tenants: usize, setup: fn(Builder) -> Builder) -> TestCluster {
    world(|it| *it = World::default());
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    spawn_tenants(&cluster.node(0), tenants).await;
    cluster
}

async fn spawn_tenants(node: &Node, count: usize) {
    for started in
        join_all((0..count).map(|number| node.spawn_child::<Tenant>(number.to_string(), number))).await
    {
        started.unwrap();
    }
    world(|it| it.is_slow = true);
}

fn counts(cluster: &TestCluster) -> Vec<usize> {
    cluster.any_node().admin().child_balance().nodes.into_values().collect()
}

fn host(node: &Node, name: &str) -> String {
    node.lookup(name).unwrap().unwrap().node.node.to_string()
}

#[tokio::test]
async fn a_stop_and_a_drain_keep_the_pace_of_the_starts() {
    let cluster = start(240, setup).await;
    let node = cluster.node(0);
    let operations = async {
        cluster.stop(2).await;
        cluster.node(1).admin().drain().await.unwrap();
        sleep(8 * SECOND).await;
    };
    let calls = async {
        for number in (0..240).cycle().step_by(7) {
            assert_eq!(node.child::<Tenant>(number.to_string()).number().await.unwrap(), number);
            sleep(SECOND / 50).await;
        }
    };
    tokio::select! {
        biased;
        () = operations => {}
        () = calls => {}
    }

    assert_eq!(counts(&cluster), [240]);
    assert_eq!(world(|it| it.failed_starts), 0);
    let pause = world(|it| it.longest_pause);
    assert!(pause < SECOND, "{pause:?}");
}

#[tokio::test]
async fn a_short_deadline_is_met_and_logged() {
    // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
    let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_env_filter("tumen=warn").with_ansi(false);
    let _log = tracing::subscriber::set_default(log.with_writer(file.reopen().unwrap()).finish());

    let cluster = start(300, |node| setup(node).stop_deadline(2 * SECOND)).await;
    let own = counts(&cluster)[2];
    let begun = Instant::now();
    cluster.node(2).stop().await;
    assert!((SECOND..2 * SECOND).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    assert_eq!(world(|it| it.stopped_at.len()), own);

    let log = std::fs::read_to_string(file.path()).unwrap();
    let line = log.lines().rfind(|line| line.contains("stop_deadline is too short")).expect(&log);
    assert!(line.contains("needed=4s") || line.contains("needed=5s"), "{line}");
}

#[tokio::test]
async fn slow_stop_hooks_begin_in_time() {
    let cluster = start(60, |node| setup(node).stop_deadline(10 * SECOND)).await;
    let own = counts(&cluster)[2];
    world(|it| it.hook = 7 * SECOND);
    cluster.stop(2).await;
    assert_eq!(world(|it| it.stopped_at.len()), own);
}

#[tokio::test]
async fn a_whole_cluster_stops_without_a_pace() {
    for gap in [Duration::ZERO, SECOND / 4] {
        world(|it| *it = World::default());
        let cluster = TestCluster::new(3).seed(1).arbiter().start(setup).await;
        spawn_tenants(&cluster.node(0), 150).await;

        let begun = Instant::now();
        let stops = (0..).zip(cluster.ready_nodes()).map(|(turn, node)| async move {
            sleep(gap * turn).await;
            node.stop().await;
        });
        join_all(stops).await;
        assert!(begun.elapsed() < 4 * SECOND, "{gap:?}: {:?}", begun.elapsed());
        assert_eq!(world(|it| it.stopped_at.len()), 150);
    }
}

#[tokio::test]
async fn few_children_try_a_node_on_which_starts_fail_or_hang() {
    for after in [Duration::ZERO, 600 * SECOND] {
        let cluster = start(120, |node| setup(node).rebalance_children_after(60 * SECOND)).await;
        world(|it| it.broken = Some(("node-3", after)));
        cluster.add_node().await;
        cluster.stop(2).await;
        sleep(4 * SECOND).await;

        assert_eq!(counts(&cluster)[..2].iter().sum::<usize>(), 120);
        let failed = world(|it| it.failed_starts);
        assert!((1..=8).contains(&failed), "{after:?}: {failed}");
    }
}

#[tokio::test]
async fn a_failover_keeps_the_limit_and_starts_called_children_first() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    let mut names: Vec<String> = (0..360).map(|number| number.to_string()).collect();
    join_all(names.iter().map(|name| node.spawn_child::<Costly>(name, None))).await;
    names.retain(|name| host(&node, name) == "node-2");
    world(|it| it.is_slow = true);

    cluster.kill(2).await;
    timeout(10 * SECOND, async {
        while world(|it| it.starts) < 8 {
            sleep(QUERY).await;
        }
    })
    .await
    .unwrap();
    for name in names.iter().filter(|name| node.lookup(name).ok().flatten().is_none()).take(4) {
        timeout(3 * QUERY, async { node.child::<Costly>(name).ping().await }).await.unwrap().unwrap();
    }

    sleep(4 * SECOND).await;
    assert_eq!(world(|it| it.starts), names.len());
    assert_eq!(world(|it| it.waits_for_pool), 0);
}

#[tokio::test]
async fn starts_that_wait_for_each_other_pass_the_limit() {
    let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
    for number in 0..60_usize {
        let needs = (!number.is_multiple_of(4)).then(|| (number - 1).to_string());
        cluster.node(0).spawn_child::<Costly>(number.to_string(), needs).await.unwrap();
    }
    world(|it| it.is_slow = true);

    cluster.kill_all().await;
    cluster.restart_all().await;
    sleep(4 * SECOND).await;
    assert_eq!(world(|it| it.starts), 60);
    assert_eq!(world(|it| it.failed_starts), 0);
}

#[tokio::test]
async fn deploys_end_even_and_a_surge_moves_a_child_about_once() {
    let cluster = start(120, |node| setup(node).rebalance_children_after(CALM)).await;
    for old in 0..3 {
        cluster.add_node().await;
        sleep(CALM / 2).await;
        cluster.remove_node(old).await;
    }
    sleep(2 * CALM).await;
    assert_eq!(counts(&cluster), [40, 40, 40]);
    let moves = world(|it| it.starts);
    assert!(moves <= 144, "{moves}");

    cluster.rolling_restart().await;
    sleep(2 * CALM).await;
    assert_eq!(counts(&cluster), [40, 40, 40]);
    assert_eq!(world(|it| it.failed_starts), 0);
}

#[tokio::test]
async fn later_nodes_get_their_share_but_no_costly_child() {
    let cluster = TestCluster::new(1).seed(1).start(|node| setup(node).rebalance_children_after(CALM)).await;
    let node = cluster.node(0);
    let costly = ["a", "b", "c", "d", "e", "f"];
    join_all(costly.map(|name| node.spawn_child::<Costly>(name, None))).await;
    spawn_tenants(&node, 54).await;

    cluster.add_node().await;
    cluster.add_node().await;
    sleep(2 * CALM).await;
    assert_eq!(counts(&cluster), [20, 20, 20]);
    assert_eq!(world(|it| it.starts), 40);
    assert_eq!(costly.map(|name| host(&node, name)), ["node-0"; 6]);
}

#[tokio::test]
async fn short_jobs_stay_and_a_lasting_imbalance_is_evened() {
    let cluster = start(0, |node| setup(node).rebalance_children_after(CALM)).await;
    let node = cluster.node(0);
    let mut unevenness = 0;
    // Each job lives for 6 s.
    for number in 0..120_usize {
        node.spawn_child::<Tenant>(number.to_string(), number).await.unwrap();
        if let Some(oldest) = number.checked_sub(24) {
            node.terminate_child(oldest.to_string()).await.unwrap();
        }
        unevenness = unevenness.max(node.admin().child_balance().to_move);
        sleep(SECOND / 4 - QUERY).await;
    }
    assert!(unevenness > 1, "{unevenness}");
    assert_eq!(world(|it| it.starts), 120);

    for name in (96..120).map(|number| number.to_string()).filter(|name| host(&node, name) == "node-2") {
        node.terminate_child(name).await.unwrap();
    }
    sleep(75 * SECOND).await;
    assert!(counts(&cluster)[2] > 0, "{:?}", counts(&cluster));
    assert!(node.admin().child_balance().to_move <= 1, "{:?}", counts(&cluster));
}

#[tokio::test]
async fn children_are_evened_only_after_a_restore() {
    let cluster = TestCluster::new(1).seed(1).start(|node| setup(node).rebalance_children_after(CALM)).await;
    spawn_tenants(&cluster.node(0), 10).await;
    cluster.add_node().await;
    cluster.settle().await;

    let (status, body) =
        http(&cluster, 0, "POST /restore", &[], r#"{"backup": "b", "overwrite": true}"#).await;
    assert_eq!(status, 200, "{body}");
    sleep(2 * CALM).await;
    assert_eq!(world(|it| it.stopped_at.len()), 0);

    assert_eq!(http(&cluster, 0, "DELETE /restore", &[], "").await.0, 204);
    sleep(CALM).await;
    assert_eq!(counts(&cluster), [5, 5]);
}

#[tokio::test]
async fn small_sets_share_the_nodes_and_a_moved_shard_stays() {
    let with_sets =
        |node| (0..10).fold(setup(node), |node, set| node.shards::<Tenant>(&format!("set-{set}"), 2, 0));
    let cluster = TestCluster::new(5).seed(1).start(with_sets).await;
    let sets = cluster.wait_for_shards().await;
    assert_eq!(counts(&cluster), [4; 5]);

    let node = cluster.node(0);
    let shard = &sets[0].shards[0];
    world(|it| it.is_slow = true);
    node.admin().move_child(&shard.name).await.unwrap();
    cluster.wait_for_shards().await;
    assert_ne!(Some(host(&node, &shard.name)), shard.node);
    assert_eq!(counts(&cluster), [4; 5]);
    assert_eq!(world(|it| it.starts), 2);
}

#[tokio::test]
async fn a_shard_swaps_within_its_set_or_is_rejected() {
    let cluster = TestCluster::new(1).seed(1).start(|node| setup(node).shards::<Tenant>("set", 4, 0)).await;
    let name = cluster.wait_for_shards().await[0].shards[0].name.clone();
    let node = cluster.node(0);
    assert_fails(node.admin().move_child(&name).await, "no other node can take it");

    cluster.add_node().await;
    cluster.wait_for_shards().await;
    let before = host(&node, &name);
    node.admin().move_child(&name).await.unwrap();
    cluster.wait_for_shards().await;
    assert_ne!(host(&node, &name), before);
    assert_eq!(counts(&cluster), [2, 2]);
}
