//! Entities emit events, and readers on any node get each of them once and in order.

mod application;

use futures_util::{FutureExt, StreamExt};
use tokio::time::sleep;
use tumen::entity::EventId;
use tumen::testing::TestCluster;
use tumen::{Error, Watched};

use self::application::*;
use crate::http_client::HttpClient;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn a_reader_does_not_take_the_events_of_a_new_entity_for_those_of_a_deleted_one() {
    let cluster = TestCluster::new(1).seed(4).start(tickers::<5>).await;
    let ticker = cluster.node(0).entity::<Short>("a");
    ticker.call(Tick(2)).await.unwrap();
    let id = ticker.last_event().await.unwrap();
    let mut waiting = ticker.watch(id);
    assert_eq!(take(&mut waiting).await, []);
    assert_fails(ticker.call(Close(true)).await, "delete it in a later handler");
    ticker.call(Close(false)).await.unwrap();
    assert_eq!(take(&mut waiting).await, [None]);
    ticker.call(Tick(3)).await.unwrap();
    assert_eq!(take(&mut waiting).await, [1, 2, 3].map(Some));
    assert_eq!(take(&mut ticker.watch(id)).await, [None, Some(1), Some(2), Some(3)]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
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
async fn watchers_that_are_not_polled_delay_no_other() {
    let cluster = TestCluster::new(1).seed(7).start(|node| tickers::<5>(node).partitions(1)).await;
    let node = cluster.node(0);
    let watch = |key: u32| node.entity::<Short>(key.to_string()).watch(EventId::START);
    let mut forgotten: Vec<_> = (1..=100).map(watch).collect();
    for events in &mut forgotten {
        assert!(events.next().now_or_never().is_none());
    }

    let mut events = watch(0);
    assert_eq!(take(&mut events).await, []);
    node.entity::<Short>("0").call(Tick(1)).await.unwrap();
    assert_eq!(take(&mut events).await, [Some(1)]);
}

#[tokio::test]
async fn a_watch_works_until_its_node_has_stopped() {
    let cluster = TestCluster::new(3).seed(10).start(tickers::<5>).await;
    let node = cluster.node(0);
    let ticker = cluster.node(1).entity::<Short>("a");
    let mut events = node.entity::<Short>("a").watch(EventId::START);
    assert_eq!(take(&mut events).await, []);
    assert!(node.stopping().now_or_never().is_none());

    // A slow network makes the stop last.
    cluster.set_latency(SECOND / 20);
    let during_stop = async {
        node.stopping().await;
        ticker.call(Tick(1)).await.unwrap();
        assert!(matches!(events.next().await, Some(Ok(Watched::Event { event: 1, .. }))));
        assert!(matches!(events.next().await, Some(Err(Error::Stopped))));
        assert!(node.ended().now_or_never().is_some());
        assert!(events.next().await.is_none());
    };
    tokio::join!(biased; during_stop, cluster.stop(0));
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
