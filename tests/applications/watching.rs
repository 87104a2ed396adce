//! Entities emit events, and readers on any node get each of them once and in order.

use std::cell::Cell;

use futures_util::future::{join, join_all};
use futures_util::{Stream, StreamExt};
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, EntityEvents, EventId, Watched};

use crate::http_client::HttpClient;
use crate::{SECOND, assert_fails};

/// Emits each number to which it counts.
#[derive(Default, Serialize, Deserialize)]
struct Ticker<const KEPT: u32> {
    count: u64,
}

type Short = Ticker<5>;
type Long = Ticker<100_000>;

messages! {
    Tick(u64) -> ();
    TickAndFail -> ();
    Close(bool) -> ();
    Count -> u64;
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

fn tickers<const KEPT: u32>(node: Builder) -> Builder {
    node.entity::<Ticker<KEPT>>(|e| {
        e.handles::<Tick>()
            .handles::<TickAndFail>()
            .handles::<Close>()
            .queries_http::<Count>("count")
            .events_http()
    })
}

/// The events that arrive within a second. `None` stands for missed ones.
async fn take(stream: &mut (impl Stream<Item = Result<Watched<u64>>> + Unpin)) -> Vec<Option<u64>> {
    let event = |watched: Result<_>| match watched.unwrap() {
        Watched::Event { event, .. } => Some(event),
        Watched::Missed { .. } => None,
    };
    stream.take_until(sleep(SECOND)).map(event).collect().await
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_thousand_watchers_see_every_event_once_through_faults() {
    for (seed, mode) in [(1, Mode::Sync), (2, Mode::Async)] {
        let cluster =
            TestCluster::new(3).seed(seed).start(move |node| tickers::<100_000>(node).mode(mode)).await;
        let keys = ["a", "b", "c", "d"];
        let ends = [const { Cell::new(u64::MAX) }; 4];
        let is_done = &Cell::new(false);
        let cluster = &cluster;
        let ends = &ends;
        let watcher = async |nth: usize| {
            let mut last = EventId::START;
            let mut count = 0;
            while count < ends[nth % 4].get() {
                // A client whose node has stopped connects again.
                let mut events = cluster.node(nth % 3).entity::<Long>(keys[nth % 4]).watch(last);
                while count < ends[nth % 4].get()
                    && let Some(Ok(watched)) = events.next().await
                {
                    let Watched::Event { id, event } = watched else { panic!("watcher {nth} missed events") };
                    (last, count) = (id, count + 1);
                    assert_eq!((event, id.number()), (count, count), "watcher {nth}");
                }
                sleep(SECOND / 2).await;
            }
        };
        let ticks = async |nth: usize| {
            while !is_done.get() {
                drop(cluster.any_node().entity::<Long>(keys[nth]).call(Tick(2)).await);
                sleep(SECOND / 4).await;
            }
            let ticker = cluster.any_node().entity::<Long>(keys[nth]);
            ends[nth].set(ticker.query(Count).await.unwrap() + 1);
            assert!(ends[nth].get() > 40);
            ticker.call(Tick(1)).await.unwrap();
        };
        let faults = async {
            for _ in 0..5 {
                cluster.random_fault().await;
            }
            is_done.set(true);
        };
        let watchers = (0..1000).map(watcher).collect::<futures_util::stream::FuturesUnordered<_>>().count();
        let all = join(watchers, join(join_all((0..4).map(ticks)), faults));
        assert_eq!(timeout(120 * SECOND, all).await.unwrap().0, 1000);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
async fn a_reader_begins_where_its_query_ended_and_is_told_if_it_is_too_late() {
    let cluster = TestCluster::new(3).seed(3).start(tickers::<5>).await;
    let ticker = cluster.node(0).entity::<Short>("a");
    assert_eq!(ticker.last_event().await.unwrap(), EventId::START);
    let mut from_start = ticker.watch(EventId::START);
    ticker.call(Tick(2)).await.unwrap();
    assert_fails(ticker.call(TickAndFail).await, "no");
    assert_fails(ticker.call(Tick(6)).await, "EVENTS_KEPT");
    let (count, id) = cluster.node(1).entity::<Short>("a").query_for_watch(Count).await.unwrap();
    assert_eq!((count, take(&mut from_start).await), (2, vec![Some(1), Some(2)]));

    ticker.call(Tick(5)).await.unwrap();
    assert_eq!(take(&mut ticker.watch(id)).await, [3, 4, 5, 6, 7].map(Some));
    ticker.call(Tick(1)).await.unwrap();
    assert_eq!(take(&mut ticker.watch(id)).await, [None, Some(4), Some(5), Some(6), Some(7), Some(8)]);
    assert_eq!(take(&mut from_start).await, [3, 4, 5, 6, 7, 8].map(Some));
    sleep(20 * SECOND).await;
    ticker.call(Tick(1)).await.unwrap();
    assert_eq!(take(&mut from_start).await, [Some(9)]);
    assert_eq!(
        cluster.node(0).entity::<Short>("").watch(id).next().await.unwrap().unwrap_err().code(),
        "bad_key"
    );
}

#[tokio::test]
async fn a_reader_does_not_take_the_events_of_a_new_entity_for_those_of_a_deleted_one() {
    let cluster = TestCluster::new(1).seed(4).start(tickers::<5>).await;
    let ticker = cluster.node(0).entity::<Short>("a");
    ticker.call(Tick(2)).await.unwrap();
    let id = ticker.last_event().await.unwrap();
    let mut waiting = ticker.watch(id);
    assert_eq!(take(&mut waiting).await, []);
    assert_fails(ticker.call(Close(true)).await, "delete it in a later one");
    ticker.call(Close(false)).await.unwrap();
    assert_eq!(take(&mut waiting).await, [None]);
    ticker.call(Tick(3)).await.unwrap();
    assert_eq!(take(&mut waiting).await, [1, 2, 3].map(Some));
    assert_eq!(take(&mut ticker.watch(id)).await, [None, Some(1), Some(2), Some(3)]);
}

#[tokio::test]
async fn a_deploy_that_keeps_fewer_events_drops_the_oldest() {
    let cluster = TestCluster::new(3).seed(5).start(tickers::<100_000>).await;
    cluster.node(0).entity::<Long>("a").call(Tick(1500)).await.unwrap();
    cluster.deploy(tickers::<5>);
    cluster.rolling_restart().await;
    let ticker = cluster.node(0).entity::<Short>("a");
    for kept in [1026..=1501, 1498..=1502] {
        ticker.call(Tick(1)).await.unwrap();
        assert_eq!(take(&mut ticker.watch(EventId::START)).await[1..], kept.map(Some).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn clients_read_and_resume_server_sent_events() {
    let cluster = TestCluster::new(3).seed(6).start(tickers::<5>).await;
    let ticker = cluster.node(1).entity::<Short>("a");
    let client = HttpClient::of(&cluster);
    let read = async |query: &str, headers: &[(&str, &str)]| {
        let response = client.open(&format!("GET /entities/ticker/a/events{query}"), headers, "").await;
        let chunks = response.into_body().into_data_stream().take_until(sleep(SECOND));
        chunks.map(|chunk| String::from_utf8(chunk.unwrap().into()).unwrap()).collect::<String>().await
    };
    let event_id = async |request| {
        client.open(request, &[], "").await.headers()["tumen-event-id"].to_str().unwrap().to_owned()
    };
    ticker.call(Tick(1)).await.unwrap();
    let first = event_id("POST /entities/ticker/a/count").await;
    ticker.call(Tick(1)).await.unwrap();
    let second = event_id("GET /entities/ticker/a").await;
    let only_second = format!("retry: 500\n\nid: {second}\ndata: 2\n\n");
    assert_eq!(read(&format!("?after={first}"), &[]).await, only_second);
    assert_eq!(read("?after=0", &[("last-event-id", &first)]).await, only_second);
    assert!(read("", &[]).await.ends_with(&format!("event: start\nid: {second}\ndata: {{}}\n\n")));
    ticker.call(Tick(5)).await.unwrap();
    assert!(read("?after=0", &[]).await.contains(&format!("event: missed\nid: {second}\n")));
    for (request, status) in
        [("ticker/a/events?after=x", 400), ("other/a/events", 404), ("ticker/a/count", 405)]
    {
        assert_eq!(client.send(&format!("GET /entities/{request}"), "").await.0, status);
    }
    assert!(client.send("GET /openapi.json", "").await.1.contains("/entities/ticker/{key}/events"));

    let mut open = Vec::new();
    while open.last().is_none_or(|last: &axum::response::Response| last.status() == 200) && open.len() < 1000
    {
        open.push(client.open("GET /entities/ticker/a/events", &[], "").await);
    }
    assert_eq!(open.pop().unwrap().status(), 503);
    open.pop();
    assert_eq!(client.open("GET /entities/ticker/a/events", &[], "").await.status(), 200);
}
