//! The actors and steps that the quick and the slow tests of watched events share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use futures_util::{Stream, StreamExt};
use tokio::time::sleep;
use tumen::entity::EntityEvents;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, Watched};

use crate::SECOND;
use crate::http_client::http;

/// Emits each number to which it counts.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ticker<const KEPT: u32> {
    pub(crate) count: u64,
}

pub(crate) type Short = Ticker<5>;
pub(crate) type Long = Ticker<100_000>;

messages! {
    pub(crate) Tick(u64) -> ();
    pub(crate) TickAndFail -> ();
    pub(crate) Close(bool) -> ();
    pub(crate) Count -> u64;
}

impl<const KEPT: u32> Entity for Ticker<KEPT> {
    const KIND: &'static str = "ticker";
}

impl<const KEPT: u32> EntityEvents for Ticker<KEPT> {
    type Event = u64;
    const EVENTS_KEPT: u32 = KEPT;
}

impl<const KEPT: u32> EntityHandler<Tick> for Ticker<KEPT> {
    async fn handle(&mut self, Tick(times): Tick, cx: &mut EntityContext<Self>) -> Result<()> {
        (0..times).try_for_each(|_| {
            self.count += 1;
            cx.emit(&self.count)
        })
    }
}

impl<const KEPT: u32> EntityHandler<TickAndFail> for Ticker<KEPT> {
    async fn handle(&mut self, _: TickAndFail, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.emit(&0)?;
        Err(Error::rejected("no"))
    }
}

impl<const KEPT: u32> EntityHandler<Close> for Ticker<KEPT> {
    async fn handle(&mut self, Close(emits): Close, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.delete();
        if emits { cx.emit(&0) } else { Ok(()) }
    }
}

impl<const KEPT: u32> EntityQuery<Count> for Ticker<KEPT> {
    fn query(&self, _: Count) -> Result<u64> {
        Ok(self.count)
    }
}

pub(crate) fn tickers<const KEPT: u32>(node: Builder) -> Builder {
    node.entity::<Ticker<KEPT>>(|e| {
        e.handles::<Tick>()
            .handles::<TickAndFail>()
            .handles::<Close>()
            .queries_http::<Count>("count")
            .events_http()
    })
}

/// The events that arrive within a second. `None` stands for missed ones.
pub(crate) async fn take(
    stream: &mut (impl Stream<Item = Result<Watched<u64>>> + Unpin),
) -> Vec<Option<u64>> {
    let event = |watched: Result<_>| match watched.unwrap() {
        Watched::Event { event, .. } => Some(event),
        Watched::Missed { .. } => None,
    };
    stream.take_until(sleep(SECOND)).map(event).collect().await
}

/// Returns the number of watches and queries that wait at all primaries.
pub(crate) async fn parked(cluster: &TestCluster) -> usize {
    let mut count = 0;
    for node in cluster.numbers() {
        let (_, metrics) = http(cluster, node, "GET /metrics", &[], "").await;
        let value = metrics.lines().find_map(|line| line.strip_prefix("tumen_waits "));
        count += value.unwrap().parse::<usize>().unwrap();
    }
    count
}
