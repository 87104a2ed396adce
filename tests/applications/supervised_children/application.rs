//! The actors and steps that the quick and the slow tests of supervised children share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::cluster::NodeName;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;

use crate::SECOND;

/// What the children depend on, and what they did.
#[derive(Default)]
pub(crate) struct Outside {
    pub(crate) is_down: bool,
    pub(crate) unreachable_from: Vec<NodeName>,
    pub(crate) starts: Vec<Instant>,
    /// The fence of each step of a handler.
    pub(crate) steps: Vec<u64>,
    pub(crate) stops: usize,
}

thread_local! {
    pub(crate) static OUTSIDE: RefCell<Outside> = RefCell::default();
}

pub(crate) fn outside<T>(act: impl FnOnce(&mut Outside) -> T) -> T {
    OUTSIDE.with_borrow_mut(act)
}

/// Counts its finished messages, and hands the count over.
pub(crate) struct Job<const IS_TUNED: bool>(pub(crate) u8);
pub(crate) type Plain = Job<false>;
pub(crate) type Tuned = Job<true>;

messages! {
    pub(crate) Work(u32) -> u8;
    pub(crate) UntilStop -> ();
    pub(crate) Crash -> ();
}

impl<const IS_TUNED: bool> Child for Job<IS_TUNED> {
    const KIND: &'static str = if IS_TUNED { "tuned" } else { "plain" };
    const SUPERVISION: Supervision = match IS_TUNED {
        true => Supervision::new()
            .pauses(Duration::from_secs(20), Duration::from_secs(20))
            .stop_within(SECOND)
            .restart_after(Duration::from_secs(3)),
        false => Supervision::new(),
    };
    type Args = ();

    async fn start((): (), cx: &mut ChildContext<Self>) -> Result<Self> {
        outside(|it| it.starts.push(Instant::now()));
        if outside(|it| it.is_down || it.unreachable_from.contains(cx.node())) {
            return Err(Error::rejected("the database is away"));
        }
        Ok(Self(cx.handed().map_or(0, |bytes| bytes[0])))
    }

    async fn on_handover(&mut self, _: &mut ChildContext<Self>) -> Option<Bytes> {
        Some(vec![self.0].into())
    }

    async fn on_stop(&mut self, _: &mut ChildContext<Self>) {
        outside(|it| it.stops += 1);
    }
}

impl<const IS_TUNED: bool> Receive<Work> for Job<IS_TUNED> {
    async fn receive(&mut self, Work(seconds): Work, cx: &mut ChildContext<Self>) -> Result<u8> {
        for _ in 0..10 * seconds {
            outside(|it| it.steps.push(cx.fence().0));
            sleep(SECOND / 10).await;
        }
        self.0 += 1;
        Ok(self.0)
    }
}

impl Receive<UntilStop> for Plain {
    async fn receive(&mut self, _: UntilStop, cx: &mut ChildContext<Self>) -> Result<()> {
        outside(|it| it.steps.push(cx.fence().0));
        cx.stopping().await;
        self.0 += u8::from(cx.is_stopping());
        Ok(())
    }
}

impl Receive<Crash> for Plain {
    async fn receive(&mut self, _: Crash, cx: &mut ChildContext<Self>) -> Result<()> {
        cx.fail("the connection broke");
        Ok(())
    }
}

pub(crate) fn setup(node: Builder) -> Builder {
    node.partitions(4)
        .child::<Plain>(|c| c.receives::<Work>().receives::<UntilStop>().receives::<Crash>())
        .child::<Tuned>(|c| c.receives::<Work>())
}

pub(crate) fn health(node: &Node) -> String {
    node.health().reasons.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

pub(crate) async fn until(node: &Node, what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + 60 * SECOND;
    while !holds() {
        assert!(
            Instant::now() < deadline,
            "not seen: {what}\n{}\n{:?}",
            health(node),
            node.which_children("", 3).unwrap_or_default()
        );
        sleep(SECOND / 50).await;
    }
}

pub(crate) async fn until_reported(node: &Node, text: &str) {
    until(node, text, || health(node).contains(text)).await;
}

pub(crate) async fn start_jobs(node: &Node, count: usize) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|nth| format!("job-{nth}")).collect();
    for name in &names {
        node.start_child::<Plain>(name, ()).await.unwrap();
    }
    names
}

pub(crate) fn host_of(cluster: &TestCluster, node: &Node, name: &str) -> usize {
    cluster.number_of(&node.lookup(name).unwrap().unwrap().node.node)
}

/// Sends a message, and waits until its handler runs.
pub(crate) async fn begin(node: &Node, name: &str, message: impl Message) {
    outside(|it| it.steps.clear());
    node.cast_name(name, message).unwrap();
    until(node, "the handler runs", || outside(|it| !it.steps.is_empty())).await;
}

pub(crate) async fn until_replaced(node: &Node, name: &str, cause: impl Future<Output = ()>) {
    let fence = node.lookup(name).unwrap().unwrap().fence;
    cause.await;
    until(node, "the next instance", || node.lookup(name).ok().flatten().is_some_and(|it| it.fence > fence))
        .await;
}

pub(crate) async fn move_away(node: &Node, name: &str) {
    until_replaced(node, name, async { node.admin().move_child(name).await.unwrap() }).await;
}

pub(crate) async fn count(node: &Node, name: &str) -> u8 {
    node.call_name(name, Work(0)).await.unwrap()
}
