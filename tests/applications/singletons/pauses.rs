//! Trees of ractor actors on a node that loses its lease.

use tokio::time::sleep;
use tumen::prelude::*;
use tumen::ractor::{Actor, ActorProcessingErr, ActorRef, ActorRuntime};
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;
use tumen::{Ractor, RactorChild};

use super::job;
use crate::SECOND;

/// Counts ten runs a second for the job with its node's name. The root has a second actor below it.
struct Ticker;

impl Actor for Ticker {
    type Msg = ();
    type State = String;
    type Arguments = (String, bool);

    async fn pre_start(
        &self,
        myself: ActorRef<()>,
        (node, is_root): (String, bool),
    ) -> Result<String, ActorProcessingErr> {
        if is_root {
            ActorRuntime::spawn_linked_instant(None, Self, (node.clone(), false), myself.get_cell())?;
        }
        myself.send_interval(SECOND / 10, || ());
        Ok(node)
    }

    async fn handle(&self, _: ActorRef<()>, (): (), node: &mut String) -> Result<(), ActorProcessingErr> {
        job(node, |job| job.runs += 1);
        Ok(())
    }
}

struct Tree<const RUNS_ON: bool>;

impl<const RUNS_ON: bool> RactorChild for Tree<RUNS_ON> {
    const KIND: &'static str = "tree";
    const SUPERVISION: Supervision =
        if RUNS_ON { Supervision::new().run_until_replaced() } else { Supervision::new() };
    type Actor = Ticker;
    type Args = ();

    fn create((): (), cx: &mut ChildContext<Ractor<Self>>) -> Result<(Ticker, (String, bool))> {
        job("tree", |job| job.starts += 1);
        Ok((Ticker, (cx.node().to_string(), true)))
    }
}

/// Returns the cluster, and the node that runs the tree.
async fn start<const RUNS_ON: bool>(nodes: usize) -> (TestCluster, usize) {
    let cluster = TestCluster::new(nodes)
        .seed(1)
        .start(|node| node.partitions(1).child::<Ractor<Tree<RUNS_ON>>>(|c| c))
        .await;
    cluster.node(0).start_child::<Ractor<Tree<RUNS_ON>>>("tree", ()).await.unwrap();
    sleep(SECOND).await;
    let host = cluster.number_of(&cluster.node(0).lookup("tree").unwrap().unwrap().node.node);
    (cluster, host)
}

async fn running_actors(host: usize) -> usize {
    let name = format!("node-{host}");
    job(&name, |job| job.runs = 0);
    sleep(SECOND).await;
    (job(&name, |job| job.runs) + 5) / 10
}

#[tokio::test]
async fn a_tree_outlasts_the_pause_of_a_lone_node() {
    let (_cluster, host) = start::<false>(1).await;
    tokio::time::advance(5 * SECOND).await;
    sleep(3 * SECOND).await;

    assert_eq!(running_actors(host).await, 2);
    assert_eq!(job("tree", |job| job.starts), 1);
}

#[tokio::test]
async fn a_kind_may_run_on_until_it_is_replaced() {
    let (cluster, host) = start::<true>(3).await;
    (1..3).for_each(|other| cluster.freeze((host + other) % 3));
    sleep(3 * SECOND).await;
    assert!(!cluster.node(host).runtime().lease_guard().is_open());
    assert_eq!(running_actors(host).await, 2);
    cluster.heal();
    cluster.settle().await;
    assert_eq!(job("tree", |job| job.starts), 1);

    cluster.split(&[host]);
    cluster.settle().await;
    cluster.heal();
    cluster.settle().await;
    assert_eq!(running_actors(host).await, 0);
    assert_eq!(job("tree", |job| job.starts), 2);
}
