//! The actors and steps that the quick and the slow tests of the arbiter share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::reason;

/// A short window keeps the tests quick.
pub(crate) const WINDOW: Duration = Duration::from_secs(3);
pub(crate) const BEAT: Duration = Duration::from_millis(50);

/// What a system outside the cluster sees of one child.
#[derive(Clone, Default)]
pub(crate) struct Trace {
    pub(crate) fence: u64,
    pub(crate) beat_at: Option<Instant>,
    pub(crate) scheduled_runs: usize,
    pub(crate) overlap: Option<String>,
}

thread_local! {
    pub(crate) static TRACES: RefCell<BTreeMap<String, Trace>> = RefCell::default();
}

pub(crate) struct Job {
    pub(crate) drawn: u64,
}

#[tumen::child("job")]
impl Job {
    fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.timer("beat").every(BEAT).beat()?;
        cx.schedule("report", 30 * SECOND).report()?;
        Ok(Self { drawn: cx.saved()?.unwrap_or(0) })
    }

    /// Of two instances that run together, the older one soon beats after the newer one.
    pub(crate) fn beat(&mut self, cx: &mut ChildContext<Self>) {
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

    pub(crate) fn report(&mut self, cx: &mut ChildContext<Self>) {
        TRACES.with_borrow_mut(|traces| traces.entry(cx.name().to_string()).or_default().scheduled_runs += 1);
    }

    pub(crate) async fn draw(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        self.drawn += 1;
        cx.save(&self.drawn).await?;
        Ok(self.drawn)
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) total: u64,
}

#[tumen::entity("account")]
impl Account {
    pub(crate) fn add(&mut self) -> u64 {
        self.total += 1;
        self.total
    }
}

pub(crate) fn setup(node: Builder) -> Builder {
    node.partitions(2)
        .arbiter_window(WINDOW)
        .health_interval(SECOND)
        .register::<Job>()
        .singleton::<Job>("job", ())
}

pub(crate) async fn start(pods: usize, setup: fn(Builder) -> Builder) -> TestCluster {
    let cluster = TestCluster::new(pods).seed(1).fleet().arbiter().start(setup).await;
    runs_within(&cluster, 2 * SECOND).await;
    cluster
}

pub(crate) fn trace(name: &str) -> Trace {
    let trace = TRACES.with_borrow(|traces| traces.get(name).cloned().unwrap_or_default());
    assert_eq!(trace.overlap, None, "{name} ran twice");
    trace
}

pub(crate) fn is_running() -> bool {
    trace("job").beat_at.is_some_and(|at| at.elapsed() <= 2 * BEAT)
}

/// Waits for the next beat of the singleton.
pub(crate) async fn runs_within(cluster: &TestCluster, limit: Duration) {
    replaced_within(cluster, 0, limit).await;
}

/// Waits for the next beat of an instance after the one with this fence.
pub(crate) async fn replaced_within(cluster: &TestCluster, fence: u64, limit: Duration) {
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

pub(crate) async fn draw(cluster: &TestCluster, name: &str) -> u64 {
    cluster.any_node().child::<Job>(name).draw().await.unwrap_or_else(|err| panic!("{name}: {err}"))
}

#[track_caller]
pub(crate) fn assert_reason(cluster: &TestCluster, number: usize, code: &str, text: &str) {
    let is_found = reason(cluster, number, code).is_some_and(|it| it.contains(text));
    assert!(is_found, "no {code}: {:?}", cluster.node(number).health().reasons);
}
