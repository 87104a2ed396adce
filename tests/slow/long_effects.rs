//! Attempts that finish in place, through several moves and through faults.

#[path = "../applications/long_effects/application.rs"]
mod application;

use tokio::time::{Instant, sleep};
use tumen::testing::TestCluster;

use self::application::*;
use crate::SECOND;

async fn begin(cluster: &TestCluster, words: u32) {
    story(cluster).begin(words).await.unwrap();
    sleep(SECOND / 2).await;
}

/// Checks that a second attempt has told all words, after the last word of the first one.
async fn assert_repeated(cluster: &TestCluster, words: u32) {
    let events = read(&story(cluster), 1).await;
    assert_eq!(events, attempts(&[events.len() as u32 - words - 1, words]));
}

#[tokio::test]
async fn a_node_leaves_the_cluster_only_after_its_attempt() {
    let cluster = TestCluster::new(4).seed(1).disks().start(stories).await;
    begin(&cluster, 6).await;
    let runner = cluster.primary_of(KEY);
    let name = cluster.node(runner).name().clone();
    cluster.remove_node(runner).await;

    assert_eq!(read(&story(&cluster), 1).await, attempts(&[6]));
    assert!(cluster.any_node().snapshot().unwrap().member(name.as_str()).is_none());
}

#[tokio::test]
async fn one_attempt_outlives_several_moves_and_the_crash_of_a_later_primary() {
    let cluster = TestCluster::new(4).seed(1).disks().start(stories).await;
    begin(&cluster, 25).await;
    let runner = cluster.node(move_away(&cluster).await);
    cluster.restart(cluster.primary_of(KEY)).await;
    cluster.settle().await;
    cluster.kill(cluster.primary_of(KEY)).await;
    sleep(3 * SECOND).await;
    runner.admin().undrain_node(runner.name()).await.unwrap();

    assert!(runner.admin().effects(None, "", 9).await.unwrap()[0].is_running);
    assert_eq!(read(&story(&cluster), 1).await, attempts(&[25]));
}

#[tokio::test]
async fn a_crash_repeats_the_attempt_before_and_after_a_move() {
    for moves in [false, true] {
        let cluster = TestCluster::new(4).seed(1).start(stories).await;
        begin(&cluster, 5).await;
        let runner = if moves { move_away(&cluster).await } else { cluster.primary_of(KEY) };

        let begun = Instant::now();
        cluster.kill(runner).await;
        assert_repeated(&cluster, 5).await;
        assert!(begun.elapsed() < 10 * SECOND, "{:?}", begun.elapsed());
    }
}

#[tokio::test]
async fn a_replaced_attempt_neither_emits_nor_acts_when_its_node_returns() {
    let outside = Outside::default();
    let provided = outside.clone();
    let cluster =
        TestCluster::new(4).seed(1).start(move |node| stories(node).provide(provided.clone())).await;
    story(&cluster).begin_silent(8).await.unwrap();
    begin(&cluster, 6).await;
    cluster.freeze(move_away(&cluster).await);
    sleep(5 * SECOND).await;
    cluster.heal();

    assert_repeated(&cluster, 6).await;
    assert_eq!(read(&story(&cluster), 2).await.last(), Some(&Told::End(Ok(2))));
    let acts = outside.0.lock().unwrap();
    assert!(acts.is_sorted(), "{acts:?}");
}

#[tokio::test]
async fn an_attempt_that_outlasts_the_stop_is_repeated_at_once() {
    let cluster = TestCluster::new(3).seed(1).start(|node| stories(node).stop_deadline(5 * SECOND)).await;
    begin(&cluster, 6).await;

    let begun = Instant::now();
    cluster.stop(cluster.primary_of(KEY)).await;
    assert!(begun.elapsed() < 5 * SECOND, "{:?}", begun.elapsed());
    assert_repeated(&cluster, 6).await;
    assert!(begun.elapsed() < 11 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test]
async fn nodes_that_stop_together_end_before_their_deadline() {
    let cluster = TestCluster::new(3).seed(1).disks().start(stories).await;
    begin(&cluster, 8).await;

    let begun = Instant::now();
    tokio::join!(biased; cluster.stop(0), cluster.stop(1), cluster.stop(2));
    assert!(begun.elapsed() < 15 * SECOND, "{:?}", begun.elapsed());
    cluster.restart_all().await;
    assert_eq!(read(&story(&cluster), 1).await.last(), Some(&Told::End(Ok(8))));
}

#[tokio::test]
async fn an_attempt_that_reaches_no_primary_is_dropped_before_it_is_repeated() {
    let outside = Outside::default();
    let provided = outside.clone();
    let setup = move |node| stories(node).replication(1).provide(provided.clone());
    let cluster = TestCluster::new(3).seed(1).disks().start(setup).await;
    story(&cluster).begin_silent(50).await.unwrap();
    sleep(SECOND / 2).await;
    move_away(&cluster).await;
    sleep(SECOND).await;
    cluster.kill(cluster.primary_of(KEY)).await;
    sleep(4 * SECOND).await;

    // By then its node has also stopped reporting the interruption.
    cluster.advance(60 * SECOND).await;
    let acts = outside.0.lock().unwrap().len();
    assert!((28..=32).contains(&acts), "{acts}");

    cluster.restart_all().await;
    cluster.advance(20 * SECOND).await;
    assert_eq!(outside.0.lock().unwrap().len(), acts);
    cluster.advance(15 * SECOND).await;
    assert_eq!(outside.0.lock().unwrap().last(), Some(&2));
}
