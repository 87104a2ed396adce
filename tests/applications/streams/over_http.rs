//! Streamed replies as server-sent events. `tests/web` reads them with real clients.

use serde_json::Value;
use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;

use super::application::{Room, Then, setup};
use super::start;
use crate::SECOND;
use crate::http_client::http;

const COUNT: &str = "POST /entities/room/a/count";

#[tokio::test]
async fn http_clients_pass_the_hook_and_receive_events() {
    let guarded = |node| setup(node).authorize(async |access| Ok(access.cookie("user") == Some("ann")));
    let cluster = TestCluster::new(2).seed(1).start(guarded).await;
    cluster.wait_for_shards().await;
    let ann = [("cookie", "user=ann"), ("content-type", "application/json")];
    for path in ["entities/room/a/count", "workers/feed/a/count", "children/build/builds/count?shard_key=a"] {
        let request = format!("POST /{path}");
        let finish = r#"{"len":2,"then":"Finish"}"#;
        assert_eq!(http(&cluster, 0, &request, &ann[1..], finish).await.0, 403);

        let (_, events) = http(&cluster, 0, &request, &ann, finish).await;
        assert_eq!(
            events,
            ": open\nid: 0\n\ndata: 0\nid: 1\n\ndata: 1\nid: 2\n\nevent: end\ndata: {}\nid: closed\n\n"
        );
        let (_, events) = http(&cluster, 1, &request, &ann, r#"{"len":1,"then":"Drop"}"#).await;
        assert!(
            events.contains("data: 0\nid: 1\n\nevent: failed\ndata: {\"error\":{\"code\":\"stream_cut\""),
            "{events}"
        );
    }
}

#[tokio::test]
async fn openapi_describes_the_items_and_a_stream_cannot_be_sent() {
    let cluster = start(1).await;
    let (_, text) = http(&cluster, 0, "GET /openapi.json", &[], "").await;
    let description: Value = serde_json::from_str(&text).unwrap();
    let responses = &description["paths"]["/entities/room/{key}/join"]["post"]["responses"];
    let forms = &responses["200"]["content"]["text/event-stream"]["schema"]["anyOf"];
    assert_eq!(forms[0]["type"], "string");
    assert_eq!(forms[1]["additionalProperties"], false);
    assert_eq!(forms[2]["required"][0], "error");
    assert_eq!(responses.get("202"), None);
    assert_eq!(http(&cluster, 0, "POST /entities/room/a/join?send=true", &[], "{}").await.0, 400);
}

#[tokio::test]
async fn a_reconnect_runs_no_handler() {
    let cluster = start(1).await;
    let post = async |header| http(&cluster, 0, COUNT, &[header], r#"{"len":2,"then":"Finish"}"#).await;
    for last in ["0", "2", "unknown"] {
        let (status, events) = post(("last-event-id", last)).await;
        assert_eq!(status, 200);
        assert!(events.starts_with("event: failed\ndata: {\"error\":{\"code\":\"stream_cut\""), "{events}");
        assert!(events.ends_with("\nid: closed\n\n"), "{events}");
    }
    assert_eq!(post(("last-event-id", "closed")).await.0, 204);
    assert_eq!(cluster.node(0).entity::<Room>("a").opened().await.unwrap(), 0);

    assert!(post(("last-event-id", "")).await.1.contains("event: end"));
    assert!(post(("cache-control", "no-cache")).await.1.contains("event: start"));
}

#[tokio::test]
async fn a_logout_ends_a_stream() {
    let guarded = |node| {
        setup(node).authorize(async |access| Ok(access.node().entity::<Room>("logouts").opened().await? == 0))
    };
    let cluster = TestCluster::new(1).seed(1).start(guarded).await;
    let log_out = async {
        sleep(40 * SECOND).await;
        drop(cluster.node(0).entity::<Room>("logouts").count(0, Then::Finish).await.unwrap());
    };

    let begun = Instant::now();
    let read = tokio::time::timeout(65 * SECOND, http(&cluster, 0, COUNT, &[], r#"{"len":1,"then":"Wait"}"#));
    let (response, ()) = tokio::join!(read, log_out);
    let (_, events) = response.unwrap();
    assert!(begun.elapsed() > 40 * SECOND);
    assert!(events.contains("event: failed"), "{events}");
    assert!(events.contains("no longer allows it"), "{events}");
    assert!(events.contains(r#""code":"forbidden""#), "{events}");
    assert!(events.contains(r#""changed":null"#), "{events}");
    assert!(!events.contains("again"), "{events}");
}
