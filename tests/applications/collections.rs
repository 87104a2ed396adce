//! Lists, queues and maps inside an entity.

#![allow(clippy::unit_arg, reason = "a step is one expression, with or without a result")]

mod backups;
mod changed_types;
mod deleted_ranges;
mod moves;
mod recipes;
mod shapes;
mod versions;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::collections::{List, Map, Queue};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};
use tumen_harness::quick_or_long;

use crate::{SECOND, assert_fails};

/// Starts the only node of a cluster with another version.
async fn redeploy(cluster: &TestCluster, version: fn(Builder) -> Builder) {
    cluster.deploy(version);
    cluster.restart(0).await;
    cluster.settle().await;
}

#[derive(Default, Serialize, Deserialize)]
struct Shelf {
    list: List<u64>,
    queue: Queue<String>,
    map: Map<(String, i32), u64>,
    /// Collections that come and go.
    drawers: BTreeMap<u64, List<u64>>,
}

/// The same with the standard library.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Model {
    list: Vec<u64>,
    queue: VecDeque<String>,
    map: BTreeMap<(String, i32), u64>,
    drawers: BTreeMap<u64, Vec<u64>>,
}

/// Both numbers choose an operation and its arguments.
type Step = (u64, u64);

/// The result of a step that has none.
fn done<T>(_: T) -> String {
    String::new()
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum End {
    Commit,
    Fail,
    Panic,
    Delete,
}

messages! {
    Run(Vec<Step>, End) -> Vec<String>;
    Contents -> Model;
    Fill(u64, usize) -> ();
    Leak -> List<u64>;
    Dawdle -> ();
}

impl Entity for Shelf {
    const KIND: &'static str = "shelf";
    const IDLE_AFTER: std::time::Duration = std::time::Duration::from_millis(300);
}

fn key(number: u64) -> (String, i32) {
    (["", "a", "a\0", "b"][number as usize % 4].into(), (number / 4 % 5) as i32 - 2)
}

impl Shelf {
    async fn step(&mut self, (operation, number): Step) -> Result<String> {
        let index = number as usize % 8;
        let bounds = key(number)..=key(number / 20);
        Ok(match operation {
            0..8 => done(self.list.push(&number)?),
            8 => format!("{:?}", self.list.pop().await?),
            9 => format!("{:?}", self.list.set(index, &number).await.is_ok()),
            10 => done(self.list.truncate(3 * index)?),
            11 => format!("{:?} {:?}", self.list.get(index).await?, self.list.range(index..index + 4).await?),
            12..18 => done(self.queue.push(&number.to_string())?),
            18..20 => format!("{:?} {:?}", self.queue.pop().await?, self.queue.peek().await?),
            20 => done(self.queue.discard(index)?),
            21..27 => format!("{:?}", self.map.insert(&key(number), &number).await?),
            27..30 => format!("{:?} {}", self.map.remove(&key(number)).await?, self.map.len()),
            30 => format!("{:?}", self.map.range(bounds, 3).await?),
            31 => format!(
                "{:?} {:?}",
                self.map.range_rev(..key(number), 3).await?,
                self.map.get(&key(number)).await?
            ),
            32..35 => done(self.drawers.entry(number % 3).or_default().push(&number)?),
            35 => format!("{:?}", self.drawers.remove(&(number % 3)).is_some()),
            36 => done(std::mem::swap(&mut self.list, self.drawers.entry(0).or_default())),
            _ => done(self.map.clear()),
        })
    }
}

impl Model {
    fn step(&mut self, (operation, number): Step) -> String {
        let index = number as usize % 8;
        let bounds = key(number)..=key(number / 20);
        let entries = self.map.clone().into_iter();
        match operation {
            0..8 => done(self.list.push(number)),
            8 => format!("{:?}", self.list.pop()),
            9 => format!("{:?}", self.list.get_mut(index).map(|item| *item = number).is_some()),
            10 => done(self.list.truncate(3 * index)),
            11 => format!(
                "{:?} {:?}",
                self.list.get(index),
                Vec::from_iter(self.list.iter().skip(index).take(4))
            ),
            12..18 => done(self.queue.push_back(number.to_string())),
            18..20 => format!("{:?} {:?}", self.queue.pop_front(), self.queue.front()),
            20 => done(self.queue.drain(..index.min(self.queue.len()))),
            21..27 => format!("{:?}", self.map.insert(key(number), number).is_none()),
            27..30 => format!("{:?} {}", self.map.remove(&key(number)).is_some(), self.map.len()),
            30 => format!("{:?}", Vec::from_iter(entries.filter(|(key, _)| bounds.contains(key)).take(3))),
            31 => {
                let before = entries.rev().filter(|(other, _)| *other < key(number)).take(3);
                format!("{:?} {:?}", Vec::from_iter(before), self.map.get(&key(number)))
            }
            32..35 => done(self.drawers.entry(number % 3).or_default().push(number)),
            35 => format!("{:?}", self.drawers.remove(&(number % 3)).is_some()),
            36 => done(std::mem::swap(&mut self.list, self.drawers.entry(0).or_default())),
            _ => done(self.map.clear()),
        }
    }
}

impl EntityHandler<Run> for Shelf {
    async fn handle(&mut self, Run(steps, end): Run, cx: &mut EntityContext<Self>) -> Result<Vec<String>> {
        let mut results = Vec::new();
        for step in steps {
            results.push(self.step(step).await?);
            if step.1 % 16 == 0 {
                sleep(SECOND / 50).await;
            }
        }
        match end {
            End::Commit => {}
            End::Fail => return Err(Error::rejected("as ordered")),
            End::Panic => std::panic::resume_unwind(Box::new("as ordered")),
            End::Delete => cx.delete(),
        }
        Ok(results)
    }
}

impl EntityAsyncQuery<Contents> for Shelf {
    async fn answer(&self, _: Contents) -> Result<Model> {
        let mut model = Model {
            list: self.list.range(..).await?,
            queue: self.queue.range(..).await?.into(),
            map: self.map.range(.., usize::MAX).await?.into_iter().collect(),
            drawers: BTreeMap::new(),
        };
        for (number, drawer) in &self.drawers {
            model.drawers.insert(*number, drawer.range(..).await?);
        }
        assert_eq!(model.map.len(), self.map.len());
        Ok(model)
    }
}

/// Adds so many texts of this length to the queue.
impl EntityHandler<Fill> for Shelf {
    async fn handle(&mut self, Fill(count, len): Fill, _: &mut EntityContext<Self>) -> Result<()> {
        (0..count).try_for_each(|_| self.queue.push(&"x".repeat(len)))
    }
}

impl EntityHandler<Leak> for Shelf {
    async fn handle(&mut self, _: Leak, _: &mut EntityContext<Self>) -> Result<List<u64>> {
        Ok(std::mem::take(&mut self.list))
    }
}

impl EntityAsyncQuery<Dawdle> for Shelf {
    async fn answer(&self, _: Dawdle) -> Result<()> {
        sleep(SECOND).await;
        Ok(())
    }
}

fn shelves(node: Builder) -> Builder {
    node.entity::<Shelf>(|e| {
        e.handles::<Run>().handles::<Fill>().handles::<Leak>().queries::<Contents>().queries::<Dawdle>()
    })
}

/// Changes one shelf at random until `is_done`, and compares each reply with a model. Returns the model.
async fn run_client(cluster: &TestCluster, nodes: usize, name: &str, is_done: &Cell<bool>) -> Model {
    let mut model = Model::default();
    let mut calls = 0;
    while !is_done.get() {
        let steps: Vec<_> = (0..=cluster.random(8))
            .map(|_| (cluster.random(38) as u64, cluster.random(400) as u64))
            .collect();
        let end = [End::Fail, End::Fail, End::Panic, End::Delete]
            .get(cluster.random(40))
            .copied()
            .unwrap_or(End::Commit);
        calls += 1;
        let idempotency_key = Some(IdempotencyKey::new(calls.to_string()).unwrap());
        let reply = loop {
            let node = cluster.node(cluster.random(nodes));
            let options = CallOptions { idempotency_key, ..node.call_options() };
            match node.entity::<Shelf>(name).call_with(Run(steps.clone(), end), options).await {
                Err(why) if !why.to_string().contains("as ordered") => sleep(SECOND / 10).await,
                reply => break reply.ok(),
            }
        };
        let mut next = model.clone();
        let expected: Vec<_> = steps.iter().map(|step| next.step(*step)).collect();
        assert_eq!(
            reply,
            matches!(end, End::Commit | End::Delete).then_some(expected),
            "{name}, call {calls}: {steps:?}"
        );
        model = match end {
            End::Commit => next,
            End::Fail | End::Panic => model,
            End::Delete => Model::default(),
        };
        if let Ok(contents) = cluster.node(cluster.random(nodes)).entity::<Shelf>(name).query(Contents).await
        {
            assert_eq!(contents, model, "{name}, after call {calls}");
        }
        sleep(SECOND / 20 * (1 + 8 * u32::from(calls % 16 == 0))).await;
    }
    assert!(calls > 10, "{calls}");
    model
}

async fn assert_contents(cluster: &TestCluster, models: &[Model]) {
    for (name, model) in models.iter().enumerate() {
        assert_eq!(
            cluster.any_node().entity::<Shelf>(name.to_string()).query(Contents).await.unwrap(),
            *model
        );
    }
    let comparison = cluster.any_node().full_sync_everywhere().await.unwrap();
    assert!(comparison.is_equal(), "{comparison:?}");
}

#[tokio::test]
#[ignore = "slow: .ci/system-tests runs it"]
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

#[tokio::test]
async fn limits_and_mistakes_are_refused_and_change_nothing() {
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
async fn collections_wait_for_the_switch_of_formats() {
    let cluster = TestCluster::new(3).seed(3).old_format().start(shelves).await;
    let shelf = cluster.node(0).entity::<Shelf>("ann");
    shelf.call(Fill(0, 1)).await.unwrap();
    assert_fails(shelf.call(Fill(1, 1)).await, "tumen cluster upgrade");
    cluster.upgrade().await;
    shelf.call(Fill(1, 1)).await.unwrap();
    assert_eq!(shelf.query(Contents).await.unwrap().queue, ["x"]);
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
