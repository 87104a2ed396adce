//! The slow tests of watched events.

#[path = "../applications/watching/application.rs"]
mod application;

use std::cell::Cell;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tumen::Watched;
use tumen::entity::EventId;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::{SECOND, assert_fails};

#[tokio::test]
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
async fn idle_watches_cause_no_traffic() {
    // That exceeds the 4,096 requests that can wait without a line.
    watch_idle_entities(6_000).await;
}

#[tokio::test]
#[ignore = "slow: .ci/full runs it"]
async fn a_hundred_thousand_idle_watches_cause_no_traffic() {
    watch_idle_entities(100_000).await;
}

async fn watch_idle_entities(count: usize) {
    let cluster = TestCluster::new(3).seed(9).start(|node| tickers::<5>(node).partitions(8)).await;
    let ticker = |node: usize, key: usize| cluster.node(node).entity::<Short>(key.to_string());
    let sent_in_12_s = async || {
        let [before, _] = cluster.sent_by(0);
        sleep(12 * SECOND).await;
        cluster.sent_by(0)[0] - before
    };
    let without_watches = sent_in_12_s().await;

    let mut watchers = JoinSet::new();
    for key in 0..count {
        let mut events = ticker(0, key).watch(EventId::START);
        watchers.spawn(async move { events.next().await.map(|_| key) });
    }
    sleep(5 * SECOND).await;
    assert_eq!(parked(&cluster).await, count);
    // Each of the eight partitions gets a request every 2 to 4 s.
    let with_watches = sent_in_12_s().await;
    assert!(with_watches <= without_watches + 100, "{without_watches} messages, then {with_watches}");

    for key in [0, count - 1] {
        ticker(1, key).call(Tick(1)).await.unwrap();
        let committed_at = Instant::now();
        assert_eq!(watchers.join_next().await.unwrap().unwrap(), Some(key));
        assert!(committed_at.elapsed() < SECOND / 100, "{:?}", committed_at.elapsed());
    }

    // The watches of a crashed primary restart, and calls are still admitted in the meantime.
    cluster.crash(2).await;
    for key in 1..20 {
        ticker(0, key).call(Tick(1)).await.unwrap();
        assert_eq!(watchers.join_next().await.unwrap().unwrap(), Some(key));
    }
    cluster.restart(2).await;
    cluster.settle().await;
    sleep(5 * SECOND).await;
    assert_eq!(parked(&cluster).await, count - 21);

    watchers.shutdown().await;
    sleep(5 * SECOND).await;
    assert_eq!(parked(&cluster).await, 0);
}
