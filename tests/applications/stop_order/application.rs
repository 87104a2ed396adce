//! An entity, a worker and a child with the same methods.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::sleep;
use tumen::prelude::*;

use crate::SECOND;

pub(super) const SET: &str = "readers";
pub(super) const SINGLETON: &str = "reader";
pub(super) const TOPIC: &str = "farewells";
/// Number of messages that a hook or a task sends to each sort of receiver.
pub(super) const BURST: usize = 30;

thread_local! {
    pub(super) static NOTES: RefCell<Vec<String>> = RefCell::default();
}

pub(super) fn noted(text: &str) -> usize {
    NOTES.with_borrow(|notes| notes.iter().filter(|note| *note == text).count())
}

pub(super) fn setup(node: tumen::Builder) -> tumen::Builder {
    let node = node.partitions(1).register::<Cart>().register::<Pool>().register::<Reader>();
    node.singleton::<Reader>(SINGLETON, ()).shards::<Reader>(SET, 3, ())
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Actor {
    Entity(&'static str),
    Worker,
    Shard(u32),
}

/// What a handler does with the actor's only task.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Then {
    Return,
    Cancel,
    CallSoon,
    FlushAtStop,
    /// The stop hook sends too.
    SendAtStop,
    IgnoreStop,
}

impl Actor {
    pub(super) async fn run(self, node: &Node, time: Duration, then: Then) -> Result<()> {
        match self {
            Self::Entity(key) => node.entity::<Cart>(key).run(time, then).await,
            Self::Worker => node.worker::<Pool>("k").run(time, then).await,
            Self::Shard(index) => node.shard_at::<Reader>(SET, index).run(time, then).await,
        }
    }
}

async fn send_to_all(node: &Node) -> Result<()> {
    for key in 0..BURST {
        node.worker::<Pool>("k").cast().note("worker".to_owned())?;
        node.child::<Reader>(SINGLETON).cast().note("child".to_owned())?;
        node.shard::<Reader>(SET, key.to_string()).cast().note("shard".to_owned())?;
        node.topic::<u8>(TOPIC)?.publish(&0).await?;
    }
    Ok(())
}

macro_rules! actor {
    (#[$attribute:meta] $name:ident, $context:ident, $hook:ident) => {
        #[derive(Default, Serialize, Deserialize)]
        pub(super) struct $name {
            sends_at_stop: bool,
        }

        #[$attribute]
        impl $name {
            pub(super) async fn run(
                &mut self,
                time: Duration,
                then: Then,
                cx: &mut $context<Self>,
            ) -> Result<()> {
                sleep(time).await;
                self.sends_at_stop = matches!(then, Then::SendAtStop);

                let owner = cx.myself();
                let node = cx.node_handle().clone();
                match then {
                    Then::Return => Ok(()),
                    Then::Cancel => {
                        assert!(cx.cancel_task("task"));
                        Ok(())
                    }
                    Then::CallSoon => cx.spawn("task", async move {
                        sleep(SECOND / 10).await;
                        owner.note("called".to_owned()).await
                    }),
                    Then::FlushAtStop => cx.spawn("task", async move {
                        owner.stopping().await;
                        sleep(SECOND).await;
                        owner.note("flushed".to_owned()).await
                    }),
                    Then::SendAtStop => cx.spawn("task", async move {
                        owner.stopping().await;
                        send_to_all(&node).await
                    }),
                    Then::IgnoreStop => cx.spawn("task", std::future::pending()),
                }
            }

            pub(super) fn note(&mut self, text: String) {
                NOTES.with_borrow_mut(|notes| notes.push(text));
            }

            async fn $hook(&mut self, cx: &mut $context<Self>) {
                if self.sends_at_stop {
                    send_to_all(cx.node_handle()).await.unwrap();
                }
            }
        }
    };
}

actor!(
    #[tumen::entity("cart")]
    Cart,
    EntityContext,
    on_deactivate
);
actor!(
    #[tumen::worker("pool")]
    Pool,
    Context,
    on_stop
);
actor!(
    #[tumen::child("reader")]
    Reader,
    ChildContext,
    on_stop
);
