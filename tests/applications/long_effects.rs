//! Effects that emit, learn of their cancellation, and finish in place.

#[allow(dead_code, reason = "the program `slow` uses the rest")]
mod application;

use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;
use crate::http_client::http;

#[tokio::test]
async fn an_attempt_finishes_on_its_stopping_node_and_the_next_waits_for_it() {
    let cluster = TestCluster::new(3).seed(1).start(stories).await;
    let first = cluster.primary_of(KEY);
    let story = cluster.node((first + 1) % 3).entity::<Story>(KEY);
    story.begin(7).await.unwrap();
    story.begin(1).await.unwrap();
    sleep(SECOND / 2).await;

    let moves_at_once = async {
        sleep(SECOND).await;
        assert_ne!(cluster.primary_of(KEY), first);
    };
    tokio::join!(biased; cluster.stop(first), moves_at_once);
    assert_eq!(read(&story, 2).await, [attempts(&[7]), attempts(&[1])].concat());
}

#[tokio::test]
async fn a_cancellation_arrives_at_once_before_and_after_a_move() {
    for moves in [false, true] {
        let cluster = TestCluster::new(2).seed(1).start(|node| stories(node).replication(1)).await;
        story(&cluster).begin(50).await.unwrap();
        sleep(SECOND / 4).await;
        if moves {
            move_away(&cluster).await;
        }

        let begun = Instant::now();
        story(&cluster).stop().await.unwrap();
        let events = read(&story(&cluster), 1).await;
        assert!(begun.elapsed() < SECOND / 10, "{:?}", begun.elapsed());
        assert_eq!(events, attempts(&[events.len() as u32 - 1]));
    }
}

#[tokio::test]
async fn an_event_neither_revives_its_entity_nor_reaches_a_successor() {
    for has_successor in [false, true] {
        let cluster = TestCluster::new(1).seed(1).start(stories).await;
        let story = story(&cluster);
        story.begin_ordinary(5).await.unwrap();
        sleep(SECOND / 2).await;
        assert_eq!(story.last_event().await.unwrap().number(), 1);
        story.erase().await.unwrap();
        if has_successor {
            story.stop().await.unwrap();
        }
        sleep(SECOND).await;

        let node = cluster.node(0);
        assert_eq!(story.last_event().await.unwrap().number(), 0);
        assert_eq!(node.entities::<Story>().get(KEY).await.unwrap().is_some(), has_successor);
        assert_eq!(node.admin().effects(None, "", 9).await.unwrap(), []);
    }
}

#[tokio::test]
async fn the_last_node_finishes_its_attempt_and_begins_no_other() {
    let cluster = TestCluster::new(1).seed(1).disks().start(stories).await;
    story(&cluster).begin(7).await.unwrap();
    story(&cluster).begin(3).await.unwrap();
    sleep(SECOND / 2).await;

    let begun = Instant::now();
    cluster.stop(0).await;
    assert!(begun.elapsed() < 8 * SECOND, "{:?}", begun.elapsed());
    cluster.restart_all().await;
    assert_eq!(read(&story(&cluster), 2).await, [attempts(&[7]), attempts(&[3])].concat());
}

#[tokio::test]
async fn an_effect_behind_a_long_attempt_is_not_stuck() {
    let cluster = TestCluster::new(1).seed(1).start(stories).await;
    story(&cluster).begin(55).await.unwrap();
    story(&cluster).begin(1).await.unwrap();
    sleep(45 * SECOND).await;

    let (_, health) = http(&cluster, 0, "GET /health/cluster", &[], "").await;
    assert!(!health.contains("stuck"), "{health}");
}

#[tokio::test]
async fn a_stopping_node_is_not_ready_while_its_attempt_finishes() {
    for nodes in [1, 3] {
        let cluster = TestCluster::new(nodes).seed(1).start(stories).await;
        let first = cluster.primary_of(KEY);
        let node = cluster.node(first);
        story(&cluster).begin(7).await.unwrap();
        sleep(SECOND / 2).await;

        let probing = async {
            for _ in 0..10 {
                assert_eq!(http(&cluster, first, "GET /ready", &[], "").await.0, 503);
                sleep(SECOND / 10).await;
            }
        };
        tokio::select! {
            biased;
            () = node.stop() => panic!("the stop has not waited for the attempt"),
            () = probing => {}
        }
    }
}
