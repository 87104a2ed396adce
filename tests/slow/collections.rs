//! The slow tests of collections.

#![allow(clippy::unit_arg, reason = "a step is one expression, with or without a result")]

#[path = "../applications/collections/application.rs"]
mod application;
mod backups;
mod changed_types;
mod deleted_ranges;
mod recipes;
mod shapes;
mod versions;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::Builder;
use tumen::collections::{List, Map, Queue};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen_harness::quick_or_long;

use self::application::*;
use crate::{SECOND, assert_fails};

#[tokio::test]
async fn random_operations_agree_with_a_model_through_faults_moves_and_restarts_of_all_nodes() {
    let cluster = TestCluster::new(3).seed(1).disks().start(|node| shelves(node).mode(Mode::Strong)).await;
    let is_done = Cell::new(false);
    let faults = async {
        for _ in 0..quick_or_long(1, 15) {
            for _ in 0..4 {
                cluster.random_fault().await;
            }
            join_all((0..3).map(|node| cluster.crash(node))).await;
            join_all((0..3).map(|node| cluster.restart(node))).await;
            cluster.settle().await;
        }
        cluster.add_node().await;
        cluster.settle().await;
        cluster.rolling_restart().await;
        is_done.set(true);
    };
    let clients =
        join_all((0..4).map(async |name| run_client(&cluster, 3, &name.to_string(), &is_done).await));
    let ((), models) = tokio::join!(faults, clients);
    assert_contents(&cluster, &models).await;
    for (node, model) in models.iter().enumerate() {
        let read =
            cluster.node(node).entity::<Shelf>(node.to_string()).query_replica(Contents, 5 * SECOND).await;
        assert_eq!(read.unwrap().value, *model);
    }
    cluster.assert_invariants();
}
