//! An injected failure hits only what it names.

use tokio::time::{Instant, sleep};
use tumen::prelude::*;
use tumen::supervision::Role;
use tumen::testing::{Hook, Injection, TestCluster};

use crate::{SECOND, assert_fails};

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

#[tumen::entity("tally")]
impl Tally {
    fn add(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }

    fn total(&self) -> u64 {
        self.0
    }
}

impl Worker for Tally {
    const KIND: &'static str = "tally";
}

#[tokio::test]
async fn a_failure_hits_its_node_key_and_method_as_often_as_requested() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.register::<Tally>()).await;
    let add = async |key| cluster.node(0).entity::<Tally>(key).add().await;
    let total = async |key| cluster.node(0).entity::<Tally>(key).total().await;
    let primary = cluster.primary_of("ann");
    cluster.inject(Injection::panic().name("ann").node((primary + 1) % 3));
    cluster.inject(Injection::panic().kind("other"));
    cluster.inject(Injection::panic().role(Role::Worker));
    cluster.inject(Injection::error().name("ann").node(primary).method("tally.add").times(1));
    assert_eq!(add("bob").await.unwrap(), 1);
    assert_eq!(total("ann").await.unwrap(), 0);
    assert_fails(add("ann").await, "injected error");
    assert_eq!(add("ann").await.unwrap(), 1);
    cluster.inject(Injection::panic().method("tally.total").times(3));
    for _ in 0..3 {
        assert_fails(total("ann").await, "injected panic");
        sleep(2 * SECOND).await;
    }
    let troubled = cluster.node(0).admin().troubled_actors();
    assert!(troubled.iter().any(|actor| actor.detail.contains("tally.total")), "{troubled:?}");
    cluster.inject(Injection::slow(2 * SECOND).hook(Hook::Message));
    let begun = Instant::now();
    assert_eq!(add("ann").await.unwrap(), 2);
    assert_eq!(begun.elapsed().as_secs(), 2);
}

#[tokio::test]
async fn a_failure_hits_the_first_start_after_a_restart() {
    let cluster = TestCluster::new(1).seed(2).start(|node| node.worker::<Tally>(|w| w)).await;
    let hang = cluster.inject(Injection::hang().hook(Hook::Start));
    cluster.restart(0).await;
    sleep(10 * SECOND).await;
    assert_eq!(hang.hits(), 8);
}
