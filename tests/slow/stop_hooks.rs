//! An orderly stop runs the hooks of entities and children, also if no node takes them over.

use std::cell::RefCell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::cluster::SplitPolicy;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

#[derive(Default, Serialize, Deserialize)]
struct Session(u32);

messages! {
    Touch -> u32;
}

thread_local! {
    static HOOKS: RefCell<Vec<String>> = RefCell::default();
}

impl Entity for Session {
    const KIND: &'static str = "session";

    async fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        if cx.key().ends_with('7') { cx.every("tick", SECOND / 10, Touch) } else { Ok(()) }
    }

    async fn on_deactivate(&mut self, cx: &mut EntityContext<Self>) {
        match cx.key() {
            "stuck" => sleep(3600 * SECOND).await,
            "slow" => sleep(2 * SECOND).await,
            "panics" => panic!("as requested"),
            key if key.starts_with("reports") => {
                assert!(cx.entity::<Self>("total").call(Touch).await.unwrap() > 0);
            }
            _ => sleep(Duration::from_millis(20)).await,
        }
        let hook = if cx.key() == "total" { format!("total {}", self.0) } else { cx.key().to_owned() };
        HOOKS.with_borrow_mut(|hooks| hooks.push(hook));
    }
}

impl EntityHandler<Touch> for Session {
    async fn handle(&mut self, _: Touch, _: &mut EntityContext<Self>) -> Result<u32> {
        self.0 += 1;
        Ok(self.0)
    }
}

impl Child for Session {
    const KIND: &'static str = "session";
    type Args = bool;

    async fn start(is_stuck: bool, _: &mut ChildContext<Self>) -> Result<Self> {
        Ok(Self(is_stuck.into()))
    }

    async fn on_stop(&mut self, cx: &mut ChildContext<Self>) {
        sleep(self.0 * 3600 * SECOND).await;
        cx.node_handle().entity::<Self>("total").call(Touch).await.unwrap();
    }
}

/// Starts a cluster in which these entities are active.
async fn start(nodes: usize, seed: u64, keys: &[String]) -> TestCluster {
    let setup =
        |node: tumen::Builder| node.entity::<Session>(|e| e.handles::<Touch>()).child::<Session>(|c| c);
    let cluster = TestCluster::new(nodes).seed(seed).start(setup).await;
    for key in keys {
        cluster.node(0).entity::<Session>(key).call(Touch).await.unwrap();
    }
    cluster
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|nth| format!("{prefix}{nth:04}")).collect()
}

fn hooks() -> Vec<String> {
    let mut hooks = HOOKS.take();
    hooks.sort();
    hooks
}

#[tokio::test]
async fn a_lone_node_deactivates_each_entity_once() {
    let all = keys("", 1500);
    let cluster = start(1, 1, &all).await;
    let begun = Instant::now();
    cluster.node(0).stop().await;
    assert_eq!(hooks(), all);
    assert!(begun.elapsed() < 2 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn nodes_that_stop_together_or_in_turn_deactivate_each_entity_once() {
    let all = keys("", 60);
    for (seed, gap_ms) in [(1, 0), (2, 3), (3, 30), (4, 400), (5, 3000)] {
        let cluster = start(3, seed, &all).await;
        let stop = async |number: u32| {
            sleep(number * Duration::from_millis(gap_ms)).await;
            let begun = Instant::now();
            cluster.stop(number as usize).await;
            assert!(begun.elapsed() <= 10 * SECOND);
        };
        join_all((0..3).map(stop)).await;
        assert_eq!(hooks(), all, "{gap_ms} ms");
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn a_node_without_a_quorum_runs_no_hook_and_stops_soon() {
    let all = keys("", 30);
    let cluster = start(3, 1, &all).await;
    let own: Vec<String> = all.into_iter().filter(|key| cluster.primary_of(key) == 0).collect();
    cluster.crash(1).await;
    cluster.crash(2).await;
    sleep(5 * SECOND).await;
    let begun = Instant::now();
    cluster.stop(0).await;
    assert!(!own.is_empty());
    assert!(hooks().is_empty(), "the other nodes may have been serving its entities");
    assert!(begun.elapsed() < 4 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn hooks_can_call_entities_while_their_node_stops() {
    let mut all = keys("reports", 20);
    let cluster = start(1, 1, &all).await;
    cluster.node(0).start_singleton::<Session>("child", false).await.unwrap();
    cluster.stop(0).await;
    all.push("total 21".into());
    let hooks = hooks();
    assert!(all.iter().all(|hook| hooks.contains(hook)), "{hooks:?}");
}

#[tokio::test]
async fn hooks_that_hang_or_panic_delay_neither_the_others_nor_the_stop_beyond_its_deadline() {
    let cluster = start(1, 1, &["a", "panics", "slow", "stuck"].map(String::from)).await;
    cluster.node(0).start_singleton::<Session>("child", true).await.unwrap();
    let begun = Instant::now();
    cluster.stop(0).await;
    assert_eq!(hooks(), ["a", "slow"]);
    assert!(begun.elapsed() < 10 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn the_instance_that_loses_a_merge_runs_its_stop_hook() {
    static STOPS: AtomicU32 = AtomicU32::new(0);
    struct Twin;

    impl Child for Twin {
        const KIND: &'static str = "twin";
        type Args = ();

        async fn start((): (), _: &mut ChildContext<Self>) -> Result<Self> {
            Ok(Self)
        }

        async fn on_stop(&mut self, _: &mut ChildContext<Self>) {
            STOPS.fetch_add(1, Ordering::Relaxed);
        }
    }

    let available = |node: tumen::Builder| {
        node.mode(Mode::Async).consistency(SplitPolicy::Available).child::<Twin>(|child| child)
    };
    let cluster = TestCluster::new(3).seed(1).start(available).await;
    cluster.split(&[2]);
    sleep(15 * SECOND).await;
    for number in [0, 2] {
        cluster.node(number).spawn_child::<Twin>("twin", ()).await.unwrap();
    }

    cluster.heal();
    cluster.settle().await;
    sleep(10 * SECOND).await;
    assert_eq!(STOPS.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_reminder_that_waits_for_replication_is_not_stuck() {
    #[derive(Default, Serialize, Deserialize)]
    struct Clock {
        rings: u32,
    }

    #[tumen::entity("clock")]
    impl Clock {
        fn set(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
            cx.remind("ring", SECOND)
        }

        fn on_reminder(&mut self) {
            self.rings += 1;
        }

        fn rings(&self) -> u32 {
            self.rings
        }
    }

    let setup = |node: tumen::Builder| node.mode(Mode::Async).register::<Clock>();
    let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
    let node = cluster.node(cluster.primary_of("a"));
    (0..3).for_each(|number| cluster.stall_disk(number));
    node.entity::<Clock>("a").set().await.unwrap();

    for _ in 0..20 {
        sleep(SECOND).await;
        let reasons = &node.health().reasons;
        assert!(reasons.iter().all(|reason| reason.code() != "actor_stuck"), "{reasons:?}");
    }

    (0..3).for_each(|number| cluster.resume_disk(number));
    cluster.settle().await;
    sleep(5 * SECOND).await;
    assert_eq!(node.entity::<Clock>("a").rings().await.unwrap(), 1);
}
