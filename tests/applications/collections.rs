//! Lists, queues and maps inside an entity.

#![allow(clippy::unit_arg, reason = "a step is one expression, with or without a result")]

mod application;
mod moves;

use std::collections::VecDeque;

use tumen::Builder;
use tumen::collections::{List, Map, Queue};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::application::*;
use crate::assert_fails;

#[tokio::test]
async fn limits_and_mistakes_are_rejected_and_change_nothing() {
    let cluster = TestCluster::new(1).seed(2).start(shelves).await;
    let shelf = cluster.node(0).entity::<Shelf>("ann");
    shelf.call(Run(vec![(0, 7)], End::Commit)).await.unwrap();
    assert_fails(shelf.call(Leak).await, "stays in its entity");
    assert_fails(shelf.call(Fill(1, 2 << 20)).await, "an item has at most 2097152 bytes");
    assert_fails(shelf.call(Fill(9, 1 << 20)).await, "at most 8 MiB");
    assert_fails(shelf.query(Dawdle).await, "may await only the collections");
    assert_eq!(shelf.query(Contents).await.unwrap(), Model { list: vec![7], ..Model::default() });
    for _ in 0..3 {
        shelf.call(Fill(6, 1 << 20)).await.unwrap();
    }
    assert_fails(shelf.query(Contents).await, "which are 15 of these items");
}

#[tokio::test]
async fn outside_of_an_entity_collections_are_plain_data() {
    let mut shelf = Shelf::default();
    let mut model = Model::default();
    for number in 0..3000_u64 {
        let step = (number * number / 7 % 38, number * 31 % 401);
        assert_eq!(shelf.step(step).await.unwrap(), model.step(step));
    }
    shelf.map.clear();
    model.map.clear();
    let json = serde_json::to_string(&shelf).unwrap();
    assert_eq!(json, serde_json::to_string(&model).unwrap());
    assert_eq!(serde_json::from_str::<Shelf>(&json).unwrap().answer(Contents).await.unwrap(), model);
}
