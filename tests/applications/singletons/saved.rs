//! The saved state of a child.

use tokio::time::sleep;
use tumen::ChildSpec;
use tumen::names::VALUE_LEN_MAX;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::{Backup, Tickets, draw, job, setup, url};
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn it_outlasts_a_kill_and_a_replaced_instance_cannot_change_it() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    cluster.node(0).start_child::<Tickets>("a", String::new()).await.unwrap();
    assert_eq!(draw(&cluster, "a").await, 1);

    let replaced = job("a", |job| job.state.take().unwrap());
    cluster.node(0).admin().move_child("a").await.unwrap();
    assert_eq!(draw(&cluster, "a").await, 2);
    assert_fails(replaced.save(&0_u64).await, "has been replaced");

    cluster.kill(cluster.number_of(&cluster.node(0).lookup("a").unwrap().unwrap().node.node)).await;
    cluster.settle().await;
    assert_eq!(draw(&cluster, "a").await, 3);
}

#[tokio::test]
async fn it_has_named_fields_an_order_and_a_limit() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        cursor: u64,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        page: u8,
        cursor: u64,
    }

    let cluster = TestCluster::new(1).seed(2).start(setup).await;
    cluster.node(0).start_child::<Tickets>("a", String::new()).await.unwrap();
    let state = job("a", |job| job.state.take().unwrap());

    state.save(&New { page: 7, cursor: 1 }).await.unwrap();
    let delayed = state.save(&Old { cursor: 2 });
    state.save(&Old { cursor: 3 }).await.unwrap();
    delayed.await.unwrap();
    assert_fails(state.save(&"x".repeat(VALUE_LEN_MAX)).await, "the limit is 16384");

    assert_eq!(state.get().unwrap(), Some(New { page: 7, cursor: 3 }));
    assert_fails(state.get::<u64>(), "cannot be read");
}

#[tokio::test]
async fn it_stays_until_its_child_has_ended_for_good() {
    let cluster = TestCluster::new(1).seed(3).start(setup).await;
    let node = cluster.node(0);
    let start_and_draw = async || {
        node.start_child_with::<Tickets>("a", String::new(), ChildSpec::new().restarts_max(0)).await.unwrap();
        draw(&cluster, "a").await
    };
    let give_up = async || {
        node.child::<Tickets>("a").fail().await.unwrap();
        sleep(SECOND).await;
        assert!(node.lookup("a").unwrap().is_none());
    };

    assert_eq!(start_and_draw().await, 1);
    give_up().await;
    assert_eq!(start_and_draw().await, 2);
    node.terminate_child("a").await.unwrap();
    assert_eq!(start_and_draw().await, 1);
    give_up().await;
    node.terminate_child("a").await.unwrap();
    assert_eq!(start_and_draw().await, 1);

    for (wanted, ticket) in [("first", 1), ("second", 2)] {
        node.child::<Tickets>("a").own("b".into(), wanted.into()).await.unwrap();
        assert_eq!(url(&cluster, "b").await, wanted);
        assert_eq!(draw(&cluster, "b").await, ticket);
    }
    assert_eq!(node.children_of("a").len(), 1);
}

#[tokio::test]
async fn a_restore_brings_it_back_to_running_ended_and_changed_children() {
    let cluster = TestCluster::new(1).seed(4).start(setup).await;
    let node = cluster.node(0);
    let names = ["running", "ended", "changed"];
    for name in names {
        node.start_child::<Tickets>(name, "first".into()).await.unwrap();
        draw(&cluster, name).await;
    }
    let backup = Backup::take(&cluster).await;

    assert_eq!(draw(&cluster, "running").await, 2);
    node.terminate_child("ended").await.unwrap();
    node.terminate_child("changed").await.unwrap();
    node.start_child::<Tickets>("changed", "second".into()).await.unwrap();

    backup.restore(&cluster).await;
    for name in names {
        assert_eq!(draw(&cluster, name).await, 2, "{name}");
        assert_eq!(url(&cluster, name).await, "first");
    }
}
