//! What the dashboard learns about entities: the busiest keys, and the place and size of one.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tumen::collections::List;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::HttpClient;

#[derive(Default, Serialize, Deserialize)]
struct Page {
    lines: List<String>,
}

messages! {
    Write(String) -> ();
    Read -> ();
}

impl Entity for Page {
    const KIND: &'static str = "page";
}

impl EntityHandler<Write> for Page {
    async fn handle(&mut self, Write(line): Write, _: &mut EntityContext<Self>) -> Result<()> {
        self.lines.push(&line)
    }
}

impl EntityQuery<Read> for Page {
    fn query(&self, _: Read) -> Result<()> {
        Ok(())
    }
}

async fn cluster() -> TestCluster {
    TestCluster::new(2)
        .seed(1)
        .start(|node| node.entity::<Page>(|e| e.handles::<Write>().queries::<Read>()))
        .await
}

/// Returns the busiest keys in the dashboard's first frame, each with its node and rate.
async fn busy_keys(cluster: &TestCluster) -> Vec<(String, String, f64)> {
    let stream = HttpClient::of(cluster).open("GET /console/stream", &[], "").await;
    let frame = stream.into_body().into_data_stream().next().await.unwrap().unwrap();
    let frame: Value = serde_json::from_slice(frame.strip_prefix(b"data: ").unwrap()).unwrap();
    let mut keys = Vec::new();
    for (node, load) in frame["loads"].as_object().unwrap() {
        for busy in load["busy_keys"].as_array().unwrap() {
            keys.push((
                busy["key"].as_str().unwrap().into(),
                node.clone(),
                busy["per_second"].as_f64().unwrap(),
            ));
        }
    }
    keys.sort_by(|one: &(String, _, f64), other| other.2.total_cmp(&one.2));
    keys
}

#[tokio::test]
async fn a_key_with_much_of_the_traffic_stands_out_among_many_and_is_forgotten_afterwards() {
    let cluster = cluster().await;
    let node = cluster.node(0);
    let begun = Instant::now();
    // Every fourth query is for one key, and all other keys differ.
    for round in 0..100 {
        let key = |nth| if nth % 4 == 0 { "front".to_owned() } else { format!("{round}-{nth}") };
        let pages: Vec<_> = (0..400).map(|nth| node.entity::<Page>(key(nth))).collect();
        try_join_all(pages.iter().map(|page| page.query(Read))).await.unwrap();
        sleep(Duration::from_millis(20)).await;
    }
    let busy = busy_keys(&cluster).await;
    let expected = 10_000.0 / begun.elapsed().as_secs_f64();
    let primary = cluster.node(cluster.primary_of("front"));
    assert_eq!((&*busy[0].0, &*busy[0].1), ("front", primary.name().as_str()));
    assert!((0.6..1.5).contains(&(busy[0].2 / expected)), "{expected}: {busy:?}");
    assert!(busy[1..].iter().all(|other| other.2 < expected / 10.0), "{busy:?}");

    sleep(11 * SECOND).await;
    assert_eq!(busy_keys(&cluster).await, []);
    // At a low rate every message counts.
    for _ in 0..5 {
        node.entity::<Page>("quiet").call(Write("a".into())).await.unwrap();
        sleep(Duration::from_millis(200)).await;
        node.entity::<Page>("quiet").send(Write("b".into())).await.unwrap();
        sleep(Duration::from_millis(200)).await;
    }
    let busy = busy_keys(&cluster).await;
    assert!(
        matches!(&busy[..], [(key, _, rate)] if key == "quiet" && (4.0..=5.1).contains(rate)),
        "{busy:?}"
    );
}

#[tokio::test]
async fn a_stored_entity_shows_its_place_and_size() {
    let cluster = cluster().await;
    cluster.node(0).entity::<Page>("a").call(Write("x".repeat(1000))).await.unwrap();
    let (_, shown) = HttpClient::of(&cluster).send("GET /state/entities/page/a", "").await;
    let shown: Value = serde_json::from_str(&shown).unwrap();
    let partition = cluster.node(0).partition_for_key("a").unwrap();
    assert_eq!(shown["partition"], partition.name);
    assert_eq!(shown["node"], partition.primary_node.unwrap().as_str());
    let size = |field: &str| shown[field].as_u64().unwrap();
    assert!((1..200).contains(&size("state_bytes")) && (1000..1100).contains(&size("item_bytes")), "{shown}");
}
