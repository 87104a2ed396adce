//! Voters whose replies take longer than an election timeout.

use std::time::Duration;

use tokio::time::sleep;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::clients::{leader_first, reason, setup, under_load};

async fn start(lease: Duration) -> TestCluster {
    TestCluster::new(3).seed(1).start(move |node| setup(node).lease(lease).call_deadline(10 * SECOND)).await
}

async fn serves_and_fails_over(lease: Duration, round_trip: Duration) {
    let cluster = start(lease).await;
    let nodes = leader_first(&cluster, 3);
    under_load(&cluster, 3, async |load| {
        cluster.set_latency(round_trip / 2);
        sleep(4 * SECOND).await;
        let version = cluster.node(0).admin().current_epoch();
        for _ in 0..3 {
            load.assert_served(&nodes, round_trip * 5).await;
        }
        assert_eq!(
            (cluster.node(0).admin().current_epoch(), reason(&cluster, 0, "voters_slow")),
            (version, None)
        );
        cluster.split(&nodes[..1]);
        sleep(20 * SECOND).await;
        load.assert_served(&nodes[1..], round_trip * 5).await;
    })
    .await;
}

#[tokio::test]
async fn round_trips_up_to_a_third_of_the_lease_allow_requests_and_elections() {
    serves_and_fails_over(3 * SECOND / 2, Duration::from_millis(480)).await;
}

#[tokio::test]
async fn a_longer_lease_allows_slower_round_trips() {
    serves_and_fails_over(3 * SECOND, Duration::from_millis(800)).await;
}

#[tokio::test]
async fn health_names_round_trips_that_are_too_slow_for_the_lease() {
    let cluster = start(3 * SECOND / 2).await;
    under_load(&cluster, 3, async |load| {
        cluster.set_latency(Duration::from_millis(450));
        sleep(13 * SECOND).await;
        for number in 0..3 {
            let message = reason(&cluster, number, "voters_slow").unwrap();
            assert!(message.contains("takes 9") && message.contains("above 500 ms"), "{message}");
        }
        cluster.set_latency(Duration::from_millis(1));
        sleep(10 * SECOND).await;
        load.assert_served(&[0, 1, 2], SECOND).await;
        assert_eq!(reason(&cluster, 0, "voters_slow"), None);
    })
    .await;
}
