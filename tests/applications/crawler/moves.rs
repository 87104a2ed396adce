//! A rebalance asks tasks to stop, and lists what it waits for.

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::supervision::{Supervision, Trouble};
use tumen::testing::TestCluster;

use super::application::Crawler;
use super::start;
use crate::SECOND;

#[derive(Default)]
struct Exporter;

#[tumen::worker("exporter")]
impl Exporter {
    const SUPERVISION: Supervision = Supervision::new().never_rebalanced();

    fn export(&mut self, cx: &mut Context<Self>) -> Result<()> {
        cx.spawn("export", async {
            sleep(40 * SECOND).await;
            Ok(())
        })
    }
}

fn primaries_on(cluster: &TestCluster, number: usize) -> usize {
    let keys = (0..200).map(|key| key.to_string()).filter(|key| cluster.primary_of(key) == number);
    keys.map(|key| cluster.node(0).locate(key).unwrap().id()).collect::<std::collections::BTreeSet<_>>().len()
}

fn delays(cluster: &TestCluster) -> Vec<String> {
    let actors = cluster.node(1).admin().troubled_actors().into_iter();
    actors.filter(|it| it.trouble == Trouble::DelaysMove).map(|it| it.detail).collect()
}

#[tokio::test]
async fn a_node_that_joins_gets_primaries_whose_tasks_honour_the_stop() {
    let cluster = start(1, 4).await;
    cluster.node(0).workers::<Crawler>().follow(10).await.unwrap();
    cluster.add_node().await;
    sleep(3 * SECOND).await;
    assert_eq!(primaries_on(&cluster, 1), 2);
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_tasks_of_an_unmovable_kind_delay_the_move_and_are_listed() {
    let cluster = TestCluster::new(1).start(|node| node.partitions(4).register::<Exporter>()).await;
    cluster.node(0).workers::<Exporter>().export().await.unwrap();
    cluster.add_node().await;
    sleep(20 * SECOND).await;
    assert_eq!(primaries_on(&cluster, 1), 0);
    assert!(delays(&cluster).iter().any(|detail| detail.contains("`never_rebalanced`")));
    assert!(cluster.node(1).health().reasons.iter().all(|it| !it.code().starts_with("actor_")));

    sleep(30 * SECOND).await;
    assert_eq!(primaries_on(&cluster, 1), 2);
    assert_eq!(delays(&cluster), [""; 0]);
}

#[tokio::test]
async fn a_long_handler_is_listed_too() {
    let cluster = start(1, 2).await;
    let rest = cluster.node(0).workers::<Crawler>().rest(20 * SECOND).within(60 * SECOND);
    let listed = async {
        cluster.add_node().await;
        sleep(5 * SECOND).await;
        delays(&cluster)
    };
    let (_, listed) = tokio::join!(biased; rest.into_future(), listed);
    assert!(listed.iter().any(|detail| detail.contains("rest")), "{listed:?}");
}
