//! Bodies of HTTP requests: exact numbers, empty messages, and the memory of bodies that arrive slowly.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::HttpClient;

const MIB: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Gauge(Numbers);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Numbers(Vec<f64>, Vec<f32>, u64, i64, u128, i128);

#[derive(Serialize, Deserialize)]
struct Braces {}

impl Message for Braces {
    type Reply = u8;
}

messages! {
    Set(Numbers) -> Numbers;
    Unit -> u8;
}

impl Entity for Gauge {
    const KIND: &'static str = "gauge";
}

impl EntityHandler<Set> for Gauge {
    async fn handle(&mut self, Set(numbers): Set, _: &mut EntityContext<Self>) -> Result<Numbers> {
        self.0 = numbers.clone();
        Ok(numbers)
    }
}

impl EntityQuery<Unit> for Gauge {
    fn query(&self, _: Unit) -> Result<u8> {
        Ok(1)
    }
}

impl EntityQuery<Braces> for Gauge {
    fn query(&self, _: Braces) -> Result<u8> {
        Ok(1)
    }
}

impl Child for Gauge {
    const KIND: &'static str = "gauge";
    type Args = Numbers;

    async fn start(numbers: Numbers, cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.node_handle().entity::<Self>("child").call(Set(numbers)).await.map(Self)
    }
}

async fn start() -> (TestCluster, HttpClient) {
    let setup = |node: tumen::Builder| {
        node.partitions(1).child::<Gauge>(|c| c).entity::<Gauge>(|e| {
            e.handles_http::<Set>("set").queries_http::<Unit>("unit").queries_http::<Braces>("braces")
        })
    };
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let http = HttpClient::of(&cluster);
    (cluster, http)
}

#[tokio::test]
async fn numbers_come_back_as_sent() {
    let (cluster, http) = start().await;
    let bits = || cluster.random(usize::MAX) as u64;
    let mut doubles = vec![94.958_862_831_581_03, -0.0, f64::MAX, f64::MIN_POSITIVE, 5e-324];
    doubles.extend((0..200).flat_map(|_| [f64::from_bits(bits()), bits() as f64 / 1e17]));
    let mut singles: Vec<f32> = (0..100).map(|_| f32::from_bits(bits() as u32)).collect();
    doubles.retain(|number| number.is_finite());
    singles.retain(|number| number.is_finite());
    let json =
        serde_json::to_string(&Numbers(doubles, singles, u64::MAX, i64::MIN, u128::MAX, i128::MIN)).unwrap();
    assert_eq!(http.send("POST /entities/gauge/a/set", json.clone()).await, (200, json.clone()));
    let child = format!(r#"{{"name": "a", "kind": "gauge", "args": {json}}}"#);
    assert_eq!(http.send("POST /children", child).await.0, 201);
    let spaced = json.replace(',', " ,\n");
    assert!(http.send("PUT /meta/a", spaced.clone()).await.1.contains(&json));
    assert!(http.send("PUT /config/a", spaced).await.0 < 300);
    for path in [
        "/entities/gauge/a",
        "/entities/gauge/child",
        "/state/entities/gauge",
        "/meta/a",
        "/meta",
        "/config/",
    ] {
        assert!(http.send(&format!("GET {path}"), "").await.1.contains(&json), "{path}");
    }
    let mut events = http.open("GET /config?watch=true", &[], "").await.into_body().into_data_stream();
    assert!(String::from_utf8_lossy(&events.next().await.unwrap().unwrap()).contains(&json));
    let text = r#"[" a \" b \\"," "]"#;
    assert!(http.send("PUT /meta/text", text.replace(',', " , ")).await.1.contains(text));
}

#[tokio::test]
async fn a_message_without_fields_may_have_any_whitespace() {
    let (_cluster, http) = start().await;
    for body in ["", " ", "\r\n", "{}", "{ }", " {\r\n\t} \n", "\u{feff}{ }"] {
        for name in ["unit", "braces"] {
            let response = http.send(&format!("POST /entities/gauge/a/{name}"), body).await;
            assert_eq!(response, (200, "1".into()), "{name} {body:?}");
        }
        assert_eq!(http.send("POST /entities/gauge/a/set", body).await.0, 400);
    }
    for body in ["{", "{ } }", "{ , }"] {
        assert_eq!(http.send("POST /entities/gauge/a/unit", body).await.0, 400, "{body}");
    }
    for body in ["", " \n", "{ }"] {
        assert_eq!(http.send("POST /nodes/absent/drain", body).await.0, 404, "{body:?}");
    }
}

/// A body of unknown length, with a pause before each chunk.
fn chunked(chunks: Vec<Bytes>, pause: Duration) -> Body {
    Body::from_stream(stream::iter(chunks).then(move |chunk| async move {
        sleep(pause).await;
        Ok::<_, Infallible>(chunk)
    }))
}

/// Sends this many MiB that are no JSON, and returns the status. 400 means that the whole body was received.
async fn send_invalid(http: &HttpClient, mib: usize, pause: Duration) -> u16 {
    http.send("POST /entities/gauge/a/set", chunked(vec![vec![b'x'; MIB].into(); mib], pause)).await.0
}

#[tokio::test]
async fn many_small_bodies_in_chunks_are_all_accepted() {
    let (_cluster, http) = start().await;
    let send = |_| http.send("POST /entities/gauge/a/unit", chunked(vec!["{".into(), "}".into()], SECOND));
    assert_eq!(join_all((0..640).map(send)).await, vec![(200, "1".to_owned()); 640]);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn large_bodies_share_the_memory_limit_and_never_wait_for_each_other() {
    let (_cluster, http) = start().await;
    for _ in 0..2 {
        let begun = Instant::now();
        let statuses = join_all((0..32).map(|_| send_invalid(&http, 8, SECOND))).await;
        let count = |status| statuses.iter().filter(|one| **one == status).count();
        assert!((6..=9).contains(&count(400)), "{statuses:?}");
        assert_eq!(count(400) + count(503), 32);
        assert!(begun.elapsed() < 9 * SECOND);
    }
    assert_eq!(send_invalid(&http, 9, Duration::ZERO).await, 413);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn bodies_that_stall_hold_only_what_they_sent_and_not_for_ever() {
    let (_cluster, http) = start().await;
    let stalled = join_all((0..40).map(|_| send_invalid(&http, 8, 20 * SECOND)));
    let meanwhile = async {
        sleep(21 * SECOND).await;
        let beside = join_all((0..4).map(|_| send_invalid(&http, 8, SECOND / 10))).await;
        assert!(beside.contains(&400) && beside.contains(&503), "24 MiB are free: {beside:?}");
    };
    assert_eq!(tokio::join!(stalled, meanwhile).0, [408; 40]);
    assert_eq!(join_all((0..6).map(|_| send_invalid(&http, 8, SECOND))).await, [400; 6]);
}
