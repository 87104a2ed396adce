//! Cost follows what is alive, and a cluster that has reached a limit recovers automatically.

mod backlogs;
mod kept_states;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::ReplyTo;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::http;

/// Returns the gauge of a limit on the first node.
async fn used(cluster: &TestCluster, limit: &str) -> f64 {
    let (_, page) = http(cluster, 0, "GET /metrics", &[], "").await;
    let series = format!("tumen_capacity_used_ratio{{limit=\"{limit}\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
}

fn tasks() -> usize {
    tokio::runtime::Handle::current().metrics().num_alive_tasks()
}

#[derive(Default)]
struct Feed(Vec<ReplyTo<u32>>);

#[tumen::child("feed")]
impl Feed {
    fn poll(&mut self, reply: ReplyTo<u32>) {
        self.0.push(reply);
    }

    fn waiting(&self) -> usize {
        self.0.iter().filter(|reply| !reply.is_abandoned()).count()
    }
}

#[tokio::test]
async fn long_polls_that_another_node_drops_leave_nothing() {
    let setup = |node: tumen::Builder| node.partitions(1).call_deadline(600 * SECOND).register::<Feed>();
    let cluster = TestCluster::new(2).seed(1).start(setup).await;
    cluster.node(0).spawn_child::<Feed>("feed", ()).await.unwrap();
    let host = cluster.number_of(&cluster.node(0).lookup("feed").unwrap().unwrap().node.node);
    let feed = cluster.node(1 - host).child::<Feed>("feed");
    sleep(SECOND).await;
    let before = tasks();

    let mut polls = Vec::new();
    for _ in 0..10 {
        for _ in 0..1000 {
            let feed = feed.clone();
            polls.push(tokio::spawn(async move { feed.poll().await }));
        }
        sleep(SECOND / 10).await;
    }
    assert_eq!(feed.waiting().await.unwrap(), 8192);

    polls.iter().for_each(tokio::task::JoinHandle::abort);
    join_all(polls).await;
    sleep(SECOND).await;
    assert_eq!(feed.waiting().await.unwrap(), 0);
    assert!(tasks() < before + 10, "{} tasks, and {before} before", tasks());
    assert!(tokio::time::timeout(SECOND, feed.poll()).await.is_err(), "the next poll waits");
}

/// Returns the dials of the first three nodes in ten seconds.
async fn count_dials(cluster: &TestCluster) -> u64 {
    let all = || (0..3).map(|number| cluster.dials_by(number)).sum::<u64>();
    let before = all();
    sleep(10 * SECOND).await;
    all() - before
}

#[tokio::test]
async fn pods_that_have_gone_cost_no_tasks_and_few_dials() {
    let cluster = TestCluster::new(3).seed(1).fleet().start(|node| node.partitions(2).kv()).await;
    sleep(SECOND).await;
    let before = tasks();

    for _ in 0..4 {
        let pod = cluster.add_node().await;
        cluster.settle().await;
        cluster.remove_node(pod).await;
        cluster.settle().await;
    }
    // Discovery lists a pod until its next search.
    sleep(31 * SECOND).await;
    assert_eq!(count_dials(&cluster).await, 0);
    assert!(tasks() <= before + 3, "{} tasks, and {before} before", tasks());

    let pod = cluster.add_node().await;
    cluster.settle().await;
    cluster.crash(pod).await;
    sleep(100 * SECOND).await;
    let dials = count_dials(&cluster).await;
    assert!((1..=6).contains(&dials), "{dials} dials");
}
