//! The actors and steps that the quick and the slow tests of supervised workers share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::CallOptions;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;

use crate::SECOND;

pub(crate) const PARTITIONS: u32 = 6;
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// What a handler or a start does before it succeeds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Act {
    Nothing,
    Fail,
    Panic,
    Hang,
    /// Notes each of this many ticks.
    Work(u32),
    AwaitStop,
}

messages! {
    pub(crate) Run(Act) -> u32;
    pub(crate) Later(Act) -> ();
    pub(crate) Relay(Act, String) -> u32;
    pub(crate) Add(u32, Act) -> u32;
    pub(crate) Read(bool) -> u32;
    pub(crate) Touch -> u32;
}

thread_local! {
    pub(crate) static NOTES: RefCell<Vec<String>> = RefCell::default();
    pub(crate) static START: Cell<Act> = const { Cell::new(Act::Nothing) };
    /// Number of changes that are applied before one panics halfway.
    pub(crate) static APPLIES_LEFT: Cell<Option<u32>> = const { Cell::new(None) };
}

pub(crate) fn note(text: &str) {
    NOTES.with_borrow_mut(|notes| notes.push(text.to_owned()));
}

pub(crate) fn noted(text: &str) -> usize {
    NOTES.with_borrow(|notes| notes.iter().filter(|note| *note == text).count())
}

pub(crate) async fn act<W>(act: Act, cx: &mut Context<W>) -> Result<()> {
    match act {
        Act::Nothing => {}
        Act::Fail => return Err(Error::rejected("the database is away")),
        Act::Panic => std::panic::resume_unwind(Box::new("as ordered")),
        Act::Hang => pending().await,
        Act::Work(ticks) => {
            for _ in 0..ticks {
                note("tick");
                sleep(TICK).await;
            }
        }
        Act::AwaitStop => {
            note("tick");
            cx.stopping().await;
            assert!(cx.is_stopping());
        }
    }
    Ok(())
}

/// Counts its messages in memory, with the default policy.
#[derive(Default)]
pub(crate) struct Plain(pub(crate) u32);

impl Worker for Plain {
    const KIND: &'static str = "plain";

    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        let stopping = cx.stopping();
        tokio::spawn(async {
            stopping.await;
            note("task ended");
        });
        Ok(())
    }

    async fn on_stop(&mut self, cx: &mut Context<Self>) {
        note("plain stopped");
        note(&format!("plain stopped on {}", cx.node()));
    }
}

impl Handle<Run> for Plain {
    async fn handle(&mut self, Run(what): Run, cx: &mut Context<Self>) -> Result<u32> {
        act(what, cx).await?;
        self.0 += 1;
        Ok(self.0)
    }
}

impl Handle<Later> for Plain {
    async fn handle(&mut self, Later(what): Later, cx: &mut Context<Self>) -> Result<()> {
        cx.after("later", TICK, Run(what))
    }
}

impl Handle<Relay> for Plain {
    async fn handle(&mut self, Relay(what, key): Relay, cx: &mut Context<Self>) -> Result<u32> {
        act(what, cx).await?;
        cx.node_handle().topic::<String>("relayed")?.publish_local(&key)?;
        cx.node_handle().call(key, Add(1, Act::Nothing)).await
    }
}

/// A replicated sum, with limits of its own.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger(pub(crate) u32);

impl Worker for Ledger {
    const KIND: &'static str = "ledger";
    const SUPERVISION: Supervision = Supervision::new()
        .start_within(Duration::from_secs(7))
        .stop_within(Duration::from_secs(15))
        .restart_after(Duration::from_secs(14));

    async fn on_start(&mut self, cx: &mut Context<Self>) -> Result<()> {
        act(START.get(), cx).await
    }

    async fn on_stop(&mut self, _: &mut Context<Self>) {
        note("ledger stopped");
    }
}

impl Replicated for Ledger {
    type Change = u32;

    fn apply(&mut self, amount: u32) {
        self.0 += amount;
        let left = APPLIES_LEFT.replace(APPLIES_LEFT.get().and_then(|left| left.checked_sub(1)));
        assert_ne!(left, Some(0), "halfway");
    }

    async fn on_handover(&mut self, _: &mut Context<Self>) {
        note("ledger handed over");
    }
}

impl Handle<Add> for Ledger {
    async fn handle(&mut self, Add(amount, what): Add, cx: &mut Context<Self>) -> Result<u32> {
        cx.commit(self, amount)?;
        act(what, cx).await?;
        Ok(self.0)
    }
}

impl Query<Read> for Ledger {
    fn query(&self, Read(panics): Read) -> Result<u32> {
        assert!(!panics, "as ordered");
        Ok(self.0)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Visitor(pub(crate) u32);

impl Entity for Visitor {
    const KIND: &'static str = "visitor";

    async fn on_activate(&mut self, _: &mut EntityContext<Self>) -> Result<()> {
        note("activated");
        Ok(())
    }
}

impl EntityHandler<Touch> for Visitor {
    async fn handle(&mut self, _: Touch, _: &mut EntityContext<Self>) -> Result<u32> {
        self.0 += 1;
        Ok(self.0)
    }
}

pub(crate) async fn start(nodes: usize) -> TestCluster {
    let setup = |node: tumen::Builder| {
        node.partitions(PARTITIONS)
            .worker::<Plain>(|w| w.handles::<Run>().handles::<Later>().handles::<Relay>())
            .replicated::<Ledger>(|w| w.handles::<Add>().queries::<Read>())
            .entity::<Visitor>(|e| e.handles::<Touch>())
    };
    let cluster = TestCluster::new(nodes).seed(1).start(setup).await;
    NOTES.take();
    cluster
}

pub(crate) fn patiently(node: &Node) -> CallOptions {
    CallOptions { within: 60 * SECOND, ..node.call_options() }
}

pub(crate) async fn until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < 30 * SECOND, "not in time: {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) fn is_unhealthy(node: &Node, kind: &str, detail: &str) -> bool {
    node.admin().troubled_actors().iter().any(|actor| actor.kind == kind && actor.detail.contains(detail))
}
