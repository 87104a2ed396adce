//! Each limit of an actor has a gauge, and health warns before the limit is reached.

use bytes::Bytes;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::application::Crawler;
use super::start;
use crate::SECOND;
use crate::http_client::http;

/// Keeps as much as it is told to.
#[derive(Default, Serialize, Deserialize)]
struct Archive(Bytes);

#[tumen::entity("archive")]
impl Archive {
    fn fill(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.0 = vec![1; 1_900_000].into();
        for number in 0..128 {
            cx.schedule_once(&number.to_string(), 3600 * SECOND).expire()?;
            cx.timer(&number.to_string()).after(3600 * SECOND).expire()?;
        }
        Ok(())
    }

    fn expire(&mut self) {}
}

#[derive(Default)]
struct Cursor;

#[tumen::child("cursor")]
impl Cursor {
    async fn fill(&mut self, cx: &mut ChildContext<Self>) -> Result<()> {
        for number in 0..16 {
            cx.schedule(&format!("s{number}"), 3600 * SECOND).expire()?;
        }
        cx.save(&Bytes::from(vec![1; 4 << 10])).await
    }

    fn expire(&mut self) {}
}

async fn gauge(cluster: &TestCluster, limit: &str) -> f64 {
    let (_, metrics) = http(cluster, 0, "GET /metrics", &[], "").await;
    let prefix = format!("tumen_capacity_used_ratio{{limit=\"{limit}\"}} ");
    let ratio: f64 = metrics.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap();
    (ratio * 100.0).round()
}

fn warnings(cluster: &TestCluster, number: usize) -> String {
    let health = cluster.node(number).health();
    health.reasons.iter().filter(|it| it.code() == "actor_near_limit").map(ToString::to_string).collect()
}

#[tokio::test]
async fn every_node_warns_of_a_worker_with_many_tasks_until_they_are_cancelled() {
    let cluster = start(3, 1).await;
    let crawler = cluster.node(0).worker::<Crawler>("host");
    crawler.follow(800).await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(warnings(&cluster, 1), "");

    crawler.follow(1000).await.unwrap();
    sleep(3 * SECOND).await;
    for number in 0..3 {
        let text = warnings(&cluster, number);
        assert!(text.contains("1000 of 1024 for the limit `tasks`"), "{text}");
    }

    crawler.forget(1000).await.unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(warnings(&cluster, 1), "");
}

#[tokio::test]
async fn the_gauges_show_the_fullest_actor() {
    let setup = |node: tumen::Builder| {
        node.partitions(1).register::<Crawler>().register::<Archive>().register::<Cursor>()
    };
    let cluster = TestCluster::new(1).start(setup).await;
    let node = cluster.node(0);
    node.entity::<Archive>("news").fill().await.unwrap();
    node.spawn_child::<Cursor>("cursor", ()).await.unwrap().fill().await.unwrap();
    let crawler = node.worker::<Crawler>("host");
    crawler.follow(512).await.unwrap();
    crawler.cast().rest(30 * SECOND).unwrap();
    (0..15_000).for_each(|_| crawler.cast().link().unwrap());
    sleep(2 * SECOND).await;

    let expected = [
        ("tasks", 50),
        ("timers", 13),
        ("reminders", 50),
        ("entity_state_bytes", 91),
        ("schedules", 50),
        ("saved_state_bytes", 25),
        ("waiting_casts", 92),
        ("later_replies", 0),
    ];
    for (limit, percent) in expected {
        assert_eq!(gauge(&cluster, limit).await as u32, percent, "{limit}");
    }
    let text = warnings(&cluster, 0);
    assert!(text.contains("`entity_state_bytes`"), "{text}");
    assert!(!text.contains("`waiting_casts`"), "a burst is no problem: {text}");

    sleep(12 * SECOND).await;
    assert!(warnings(&cluster, 0).contains("`waiting_casts`"));
}
