//! A large handover arrives, or its loss is named.

use tokio::time::sleep;
use tumen::supervision::ActorId;
use tumen::testing::TestCluster;

use super::application::{Game, host, rebalancing, setup, start, world};
use crate::http_client::http;
use crate::{SECOND, assert_fails};

const MIB: usize = 1 << 20;

async fn size_of(cluster: &TestCluster, name: &str) -> usize {
    cluster.any_node().child::<Game>(name).size().await.unwrap()
}

#[tokio::test]
async fn a_mebibyte_outlasts_a_deploy_but_no_restart() {
    let cluster = start(3, 3, setup).await;
    let boards = [("0", 100), ("1", 20_000), ("2", MIB)];
    for (name, len) in boards {
        cluster.node(0).child::<Game>(name).fill(len).await.unwrap();
    }
    cluster.rolling_restart().await;
    for (name, len) in boards {
        assert_eq!(size_of(&cluster, name).await, len);
    }

    // The claim is what every node receives.
    let node = cluster.node(0);
    let claim = node.runtime().names().table().claim(&tumen::names::Name::new("2").unwrap()).unwrap();
    assert_eq!(claim.child().unwrap().handover_state.len(), 0);

    node.admin().restart_actor(ActorId::child("2")).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(size_of(&cluster, "2").await, 0);
    assert_eq!(node.admin().troubled_actors(), []);
}

#[tokio::test]
async fn a_stopping_node_keeps_the_bytes_through_failed_starts() {
    let cluster = start(3, 1, setup).await;
    cluster.node(0).child::<Game>("0").fill(20_000).await.unwrap();
    world(|it| it.is_database_away = true);
    let outage = async {
        sleep(2 * SECOND).await;
        world(|it| it.is_database_away = false);
    };
    tokio::join!(biased; cluster.stop(host(&cluster, "0")), outage);
    assert_eq!(size_of(&cluster, "0").await, 20_000);
}

#[tokio::test]
async fn health_and_the_last_line_name_a_handover_above_the_limit() {
    // With only one subscriber, tracing lets the first thread that reaches a line decide whether anybody wants it.
    let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt().with_env_filter("tumen=warn").with_ansi(false);
    let _log = tracing::subscriber::set_default(log.with_writer(file.reopen().unwrap()).finish());

    let cluster = start(3, 1, setup).await;
    cluster.node(0).child::<Game>("0").fill(MIB + 1).await.unwrap();
    cluster.stop(host(&cluster, "0")).await;
    sleep(3 * SECOND).await;

    let (_, health) = http(&cluster, host(&cluster, "0"), "GET /health/cluster", &[], "").await;
    assert!(health.contains("returned 1048577 bytes"), "{health}");
    let log = std::fs::read_to_string(file.path()).unwrap();
    assert!(log.contains("lost_handovers=1"), "{log}");
}

#[tokio::test]
async fn a_rebalance_ends_at_the_first_lost_handover() {
    let cluster = start(1, 8, rebalancing).await;
    for number in 0..8 {
        cluster.node(0).child::<Game>(number.to_string()).fill(MIB + 1).await.unwrap();
    }
    cluster.add_node().await;
    sleep(8 * SECOND).await;
    assert_eq!(world(|it| it.stops), 1);
}

/// Returns three nodes with full games, and an empty one.
async fn grown_cluster(games: usize, len: usize) -> TestCluster {
    let cluster = start(3, games, setup).await;
    for number in 0..games {
        cluster.node(0).child::<Game>(number.to_string()).fill(len).await.unwrap();
    }
    cluster.add_node().await;
    sleep(SECOND).await;
    cluster
}

#[tokio::test]
async fn a_lost_handover_keeps_the_children_of_all_nodes_and_is_given_as_the_reason() {
    let cluster = grown_cluster(24, MIB + 1).await;
    for number in 0..2 {
        assert_fails(cluster.node(number).admin().rebalance_children().await, "has lost its handover");
    }
    assert_eq!(world(|it| it.stops), 1);
}

#[tokio::test]
async fn handovers_on_a_slow_link_cost_no_lease() {
    let cluster = grown_cluster(24, MIB - 1).await;
    cluster.set_bandwidth(Some(1_250_000));
    let check_leases = async {
        for _ in 0..160 {
            assert!((0..4).all(|number| cluster.node(number).runtime().lease_guard().is_open()));
            sleep(SECOND / 20).await;
        }
    };
    let node = cluster.node(0);
    let (balance, ()) = tokio::join!(biased; node.admin().rebalance_children(), check_leases);
    assert_eq!(balance.unwrap().to_move, 0);
    for number in 0..24 {
        assert_eq!(size_of(&cluster, &number.to_string()).await, MIB - 1);
    }
}
