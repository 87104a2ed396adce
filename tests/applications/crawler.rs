//! A crawler on partition workers: fan-out between partitions, tasks for each host, and what operators see of it.

mod application;
mod children;
mod limits;
mod moves;

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::partitions::PartitionId;
use tumen::testing::TestCluster;

use self::application::{Crawler, FLOOD, Host};
use crate::{SECOND, assert_fails};

async fn start(nodes: usize, partitions: u32) -> TestCluster {
    TestCluster::new(nodes)
        .start(move |node| node.partitions(partitions).register::<Crawler>().register::<Host>())
        .await
}

#[tokio::test]
async fn handlers_that_fill_each_others_queues_fail_with_the_cycle() {
    for nodes in [1, 2] {
        let node = start(nodes, 2).await;
        let crawler = |index| node.any_node().worker_of::<Crawler>(PartitionId::user(index));
        let begun = Instant::now();
        let flood = async |from: u32| crawler(from).within(60 * SECOND).flood(1 - from).await;

        let reason = tokio::select! {
            biased;
            result = flood(0) => result.unwrap_err().to_string(),
            result = flood(1) => result.unwrap_err().to_string(),
        };
        assert!(begun.elapsed() < SECOND);
        for text in ["call cycle", "worker crawler of partition-0", "worker crawler of partition-1"] {
            assert!(reason.contains(text), "{reason}");
        }
    }
}

#[tokio::test]
async fn a_wait_for_a_caller_further_up_the_chain_is_a_cycle() {
    let cluster = start(2, 1).await;
    cluster.node(0).spawn_child::<Host>("host", ()).await.unwrap();
    let result = cluster.node(1).child::<Host>("host").ask_for_flood().await;
    assert_fails(result, r#"cycle "child host" -> "worker crawler of partition-0" -> "child host""#);
}

#[tokio::test]
async fn a_long_wait_for_a_busy_receiver_is_no_cycle() {
    let cluster = start(1, 2).await;
    let crawler = |index| cluster.node(0).worker_of::<Crawler>(PartitionId::user(index)).within(60 * SECOND);
    crawler(1).cast().rest(3 * SECOND).unwrap();
    crawler(0).flood(1).await.unwrap();
    assert_eq!(crawler(1).links().await.unwrap(), FLOOD);
}

#[tokio::test]
async fn a_task_that_is_exiting_does_not_lose_a_wake_up() {
    let cluster = start(1, 1).await;
    let crawler = cluster.node(0).worker::<Crawler>("host");
    for number in 0..40 {
        crawler.enqueue(format!("page-{number}")).await.unwrap();
        // Some of these land in the time between the task's last `take` and its exit.
        sleep(Duration::from_millis(7 * (number % 6))).await;
    }
    sleep(SECOND).await;
    assert_eq!(crawler.results().await.unwrap().len(), 40);
}

#[tokio::test]
async fn a_failed_or_panicked_task_arrives_as_a_message_and_the_others_continue() {
    let cluster = start(1, 1).await;
    let crawler = cluster.node(0).worker::<Crawler>("host");
    for url in ["slow", "missing", "malformed"] {
        crawler.fetch(url.to_owned()).await.unwrap();
    }
    sleep(2 * SECOND).await;
    let expected = [Err("404".to_owned()), Err("it panicked: no <html>".to_owned()), Ok("slow".to_owned())];
    assert_eq!(crawler.results().await.unwrap(), expected);
}

#[tokio::test]
async fn all_partitions_are_called_with_bounded_concurrency_and_a_result_each() {
    let cluster = start(3, 12).await;
    let node = cluster.node(0);
    let begun = Instant::now();
    let rested = node.workers::<Crawler>().rest(SECOND).concurrency(4).await.unwrap();
    assert_eq!(begun.elapsed().as_secs(), 3);
    assert_eq!(rested.values().flatten().count(), 12);

    let busy = PartitionId::user(5);
    node.worker_of::<Crawler>(busy).cast().rest(3 * SECOND).unwrap();
    join_all(["a", "b", "c"].map(async |key| node.worker::<Crawler>(key).cast().link().unwrap())).await;
    let mut links = node.workers::<Crawler>().links().within(SECOND).await.unwrap();
    assert!(links.remove(&busy).unwrap().is_err());
    let elsewhere = ["a", "b", "c"].into_iter().filter(|key| node.locate(key).unwrap().id() != busy).count();
    assert_eq!(links.into_values().map(Result::unwrap).sum::<usize>(), elsewhere);
}

#[tokio::test]
async fn a_call_outside_of_a_runtime_fails_whether_or_not_it_would_wait() {
    let cluster = start(1, 1).await;
    let crawler = cluster.node(0).worker::<Crawler>("host");
    let call = move || futures_util::FutureExt::now_or_never(crawler.links()).unwrap();
    assert_fails(std::thread::spawn(call).join().unwrap(), "this thread has no tokio runtime");
}
