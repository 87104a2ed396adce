//! Timers of workers, children and entities, and cron expressions.

use std::cell::RefCell;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::{SECOND, assert_fails};

#[derive(Default, Serialize, Deserialize)]
struct Ticker(u64);

messages! {
    Tick(String) -> ();
    Count -> u64;
}

thread_local! {
    /// Timer, node and wall-clock time of each tick. All nodes of a test run on its thread.
    static TICKS: RefCell<Vec<(String, String, Duration)>> = RefCell::default();
}

fn note(Tick(timer): Tick, node: &Node) {
    let tick = (timer, node.name().to_string(), node.now().duration_since(UNIX_EPOCH).unwrap());
    TICKS.with_borrow_mut(|ticks| ticks.push(tick));
}

/// Node and time of a timer's ticks in the coming seconds.
async fn ticks(timer: &str, seconds: u32) -> Vec<(String, Duration)> {
    TICKS.take();
    sleep(seconds * SECOND).await;
    TICKS.take().into_iter().filter(|tick| tick.0 == timer).map(|(_, node, time)| (node, time)).collect()
}

impl Worker for Ticker {
    const KIND: &'static str = "ticker";

    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        assert_fails(cx.every("tick", Duration::ZERO, Tick("worker".into())), "period is zero");
        cx.every("tick", SECOND, Tick("worker".into()))
    }
}

impl Replicated for Ticker {
    type Change = ();

    fn apply(&mut self, (): ()) {
        self.0 += 1;
    }
}

impl Handle<Tick> for Ticker {
    async fn handle(&mut self, tick: Tick, cx: &mut Context<Self>) -> Result<()> {
        note(tick, cx.node_handle());
        cx.commit(self, ())
    }
}

impl Query<Count> for Ticker {
    fn query(&self, _: Count) -> Result<u64> {
        Ok(self.0)
    }
}

impl Child for Ticker {
    const KIND: &'static str = "ticker";
    type Args = String;

    async fn start(times: String, cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.cron("tick", &times, Tick("child".into()))?;
        cx.after("once", Duration::MAX, Tick("replaced".into()))?;
        cx.after("once", SECOND, Tick("once".into()))?;
        Ok(Self(0))
    }
}

impl Receive<Tick> for Ticker {
    async fn receive(&mut self, tick: Tick, cx: &mut ChildContext<Self>) -> Result<()> {
        note(tick, cx.node_handle());
        Ok(())
    }
}

impl Entity for Ticker {
    const KIND: &'static str = "ticker";
    const IDLE_AFTER: Duration = Duration::from_millis(100);

    async fn on_activate(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.every("tick", SECOND, Tick("entity".into()))
    }
}

impl EntityHandler<Tick> for Ticker {
    async fn handle(&mut self, tick: Tick, cx: &mut EntityContext<Self>) -> Result<()> {
        self.0 += 1;
        if tick.0 == "cancel" {
            assert!(cx.cancel_timer("tick"));
        }
        note(tick, cx.node_handle());
        Ok(())
    }
}

#[tokio::test]
async fn timers_stop_with_the_lease_and_their_changes_are_replicated() {
    let setup = |node: tumen::Builder| {
        node.partitions(1)
            .replicated::<Ticker>(|w| w.queries::<Count>())
            .entity::<Ticker>(|e| e.handles::<Tick>())
    };
    let cluster = TestCluster::new(3).seed(6).start(setup).await;
    let send =
        async |text: &str| cluster.any_node().entity::<Ticker>("a").call(Tick(text.into())).await.unwrap();
    send("start").await;
    sleep(SECOND / 2).await;
    assert_eq!(ticks("entity", 3).await.len(), 3, "a timer keeps its entity active");
    let previous = cluster.primary_of("a");
    cluster.split(&[previous]);
    cluster.settle().await;
    assert!(cluster.any_node().call("a", Count).await.unwrap() >= 3);
    assert_eq!(cluster.any_node().entities::<Ticker>().get("a").await.unwrap().unwrap().0, 4);
    let later = ticks("worker", 3).await;
    assert!(
        later.len() >= 2 && later.iter().all(|(node, _)| *node != format!("node-{previous}")),
        "{later:?}"
    );
    send("cancel").await;
    assert_eq!(ticks("entity", 2).await, []);
}

#[tokio::test]
async fn a_singleton_follows_its_cron_expression_on_one_node_at_a_time() {
    let cluster = TestCluster::new(3).seed(7).start(|node| node.child::<Ticker>(|c| c)).await;
    let node = cluster.node(0);
    assert_fails(node.start_singleton::<Ticker>("bad", "daily".into()).await, "is not a cron expression");
    node.start_singleton::<Ticker>("clock", "*/2 * * * * *".into()).await.unwrap();
    assert_eq!(ticks("once", 3).await.len(), 1);
    let previous = node.lookup("clock").unwrap().unwrap().node.node;
    cluster.split(&[cluster.number_of(&previous)]);
    cluster.settle().await;
    let later = ticks("child", 7).await;
    assert!((3..=4).contains(&later.len()), "{later:?}");
    assert!(
        later.iter().all(|(node, time)| node != previous.as_str() && time.as_millis() % 2000 < 5),
        "{later:?}"
    );
}
