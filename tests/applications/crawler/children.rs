//! Children under many callers, or with a long backlog.

use std::time::Duration;

use futures_util::future::join_all;
use tumen::ChildSpec;
use tumen::names::Restart;
use tumen::testing::TestCluster;

use super::application::Host;
use super::start;
use crate::SECOND;

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn every_call_reaches_a_child_on_demand_that_keeps_stopping() {
    for seed in 0..3 {
        let cluster =
            TestCluster::new(3).seed(seed).start(|node| node.partitions(1).register::<Host>()).await;
        let call = async |number: usize| {
            let node = cluster.node(number % 3);
            let spec = ChildSpec::new().restart(Restart::Transient);
            let host = node.get_or_spawn_child_with::<Host>("host", (), spec).await.unwrap();
            for _ in 0..5 {
                host.visit_briefly().await.unwrap();
            }
        };
        join_all((0..40).map(call)).await;
    }
}

#[tokio::test]
async fn a_termination_waits_while_the_child_drains_its_backlog() {
    let cluster = start(2, 1).await;
    let node = cluster.node(0);
    let host = node.spawn_child::<Host>("host", ()).await.unwrap();
    for _ in 0..200 {
        host.cast().rest(SECOND / 10).unwrap();
    }
    node.terminate_child("host").await.unwrap();
    assert!(node.lookup("host").unwrap().is_none());
}

#[tokio::test]
async fn timers_fire_during_a_flood_of_slow_casts() {
    let cluster = start(1, 1).await;
    let host = cluster.node(0).spawn_child::<Host>("host", ()).await.unwrap();
    host.start_ticking(SECOND / 10).await.unwrap();
    for _ in 0..2000 {
        host.cast().rest(Duration::from_millis(1)).unwrap();
    }
    let ticks = host.ticks().await.unwrap();
    assert!(ticks >= 19, "{ticks}");
}
