//! Actors of each kind with the same slow methods.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;

pub(super) const MILLI: Duration = Duration::from_millis(1);

thread_local! {
    /// What the handlers have noted, in order.
    pub(super) static NOTES: RefCell<Vec<u32>> = RefCell::default();
}

fn note(number: u32) {
    NOTES.with_borrow_mut(|notes| notes.push(number));
}

macro_rules! actor {
    (#[$kind:meta] $name:ident, $context:ident, $($more:item)*) => {
        #[derive(Default, Serialize, Deserialize)]
        pub(super) struct $name;

        #[$kind]
        impl $name {
            $($more)*

            #[http]
            pub(super) async fn work(&mut self, _: &mut $context<Self>, number: u32) {
                note(number);
                sleep(100 * MILLI).await;
            }

            pub(super) async fn pause(&mut self, _: &mut $context<Self>, millis: u32) {
                sleep(millis * MILLI).await;
            }

            #[ends_with_caller]
            pub(super) async fn optional(&mut self, _: &mut $context<Self>, number: u32) {
                note(number);
                sleep(100 * MILLI).await;
            }

            pub(super) fn seconds_left(&mut self, cx: &mut $context<Self>) -> Option<u32> {
                cx.deadline().map(seconds_until)
            }

            #[http]
            #[deadline(Duration::from_secs(10))]
            pub(super) async fn long(&mut self, cx: &mut $context<Self>, seconds: u32) -> Option<u32> {
                sleep(seconds * SECOND).await;
                self.seconds_left(cx)
            }

            pub(super) async fn nested(&mut self, cx: &mut $context<Self>) -> Result<[u32; 2]> {
                let clock = cx.node_handle().entity::<Clock>("c");
                Ok([clock.left().await?, clock.within(5 * SECOND).left().await?])
            }

            #[ends_with_caller]
            pub(super) async fn nested_optional(&mut self, cx: &mut $context<Self>) -> Result<[u32; 2]> {
                self.nested(cx).await
            }

            /// Notes whether a call after the caller's end succeeds.
            pub(super) async fn outlast(&mut self, cx: &mut $context<Self>) {
                cx.caller_gone().await;
                assert!(cx.is_caller_gone());
                note(self.nested(cx).await.is_ok().into());
            }

            /// After 15 s of work, notes whether the caller has gone, and whether a further call succeeds.
            #[ends_with_caller]
            pub(super) async fn look_late(&mut self, cx: &mut $context<Self>) {
                sleep(15 * SECOND).await;
                note(cx.is_caller_gone().into());
                note(self.nested(cx).await.is_ok().into());
            }

            #[ends_with_caller]
            pub(super) async fn outlast_optional(&mut self, cx: &mut $context<Self>) {
                self.outlast(cx).await;
            }
        }
    };
}

actor!(
    #[tumen::entity("entity")]
    AnEntity,
    EntityContext,
);
actor!(
    #[tumen::worker("plain")]
    Plain,
    Context,
);
actor!(
    #[tumen::worker("logged", replicated)]
    Logged,
    Context,
    fn apply(&mut self, _: u8) {}
);
actor!(
    #[tumen::child("child")]
    AChild,
    ChildContext,
);

#[derive(Default, Serialize, Deserialize)]
struct Clock;

#[tumen::entity("clock")]
impl Clock {
    fn left(&mut self, cx: &mut EntityContext<Self>) -> u32 {
        seconds_until(cx.deadline().unwrap())
    }
}

#[derive(Default)]
pub(super) struct Area;

#[tumen::worker("area")]
impl Area {
    const ENDS_WITH_CALLER: bool = true;

    pub(super) async fn within(&mut self, metres: u32) {
        note(metres);
        sleep(SECOND).await;
    }
}

fn seconds_until(deadline: Instant) -> u32 {
    (deadline - Instant::now()).as_secs_f64().round() as u32
}

pub(super) async fn start(nodes: usize) -> TestCluster {
    let setup = |node: tumen::Builder| {
        let node = node.partitions(2).register::<AnEntity>().register::<Plain>().register::<Logged>();
        node.register::<Clock>().register::<Area>().register::<AChild>().shards::<AChild>("set", 1, ())
    };
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    cluster.node(0).start_singleton::<AChild>("k", ()).await.unwrap();
    cluster.node(0).await_visible("k").await.unwrap();
    cluster.wait_for_shards().await;
    cluster
}
