//! The actors and steps that the quick and the slow tests of collections share.

#![allow(dead_code, reason = "each of the two programs uses a part")]

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};

use tokio::time::sleep;
use tumen::collections::{List, Map, Queue};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, CallOptions, IdempotencyKey};

use crate::SECOND;

/// Starts the only node of a cluster with another version.
pub(crate) async fn redeploy(cluster: &TestCluster, version: fn(Builder) -> Builder) {
    cluster.deploy(version);
    cluster.restart(0).await;
    cluster.settle().await;
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Shelf {
    pub(crate) list: List<u64>,
    pub(crate) queue: Queue<String>,
    pub(crate) map: Map<(String, i32), u64>,
    /// Collections that come and go.
    pub(crate) drawers: BTreeMap<u64, List<u64>>,
}

/// The same with the standard library.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Model {
    pub(crate) list: Vec<u64>,
    pub(crate) queue: VecDeque<String>,
    pub(crate) map: BTreeMap<(String, i32), u64>,
    pub(crate) drawers: BTreeMap<u64, Vec<u64>>,
}

/// Both numbers choose an operation and its arguments.
pub(crate) type Step = (u64, u64);

/// The result of a step that has none.
pub(crate) fn done<T>(_: T) -> String {
    String::new()
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum End {
    Commit,
    Fail,
    Panic,
    Delete,
}

messages! {
    pub(crate) Run(Vec<Step>, End) -> Vec<String>;
    pub(crate) Contents -> Model;
    pub(crate) Fill(u64, usize) -> ();
    pub(crate) Leak -> List<u64>;
    pub(crate) Dawdle -> ();
}

impl Entity for Shelf {
    const KIND: &'static str = "shelf";
    const IDLE_AFTER: std::time::Duration = std::time::Duration::from_millis(300);
}

pub(crate) fn key(number: u64) -> (String, i32) {
    (["", "a", "a\0", "b"][number as usize % 4].into(), (number / 4 % 5) as i32 - 2)
}

impl Shelf {
    pub(crate) async fn step(&mut self, (operation, number): Step) -> Result<String> {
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
    pub(crate) fn step(&mut self, (operation, number): Step) -> String {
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

pub(crate) fn shelves(node: Builder) -> Builder {
    node.entity::<Shelf>(|e| {
        e.handles::<Run>().handles::<Fill>().handles::<Leak>().queries::<Contents>().queries::<Dawdle>()
    })
}

/// Changes one shelf at random until `is_done`, and compares each reply with a model. Returns the model.
pub(crate) async fn run_client(
    cluster: &TestCluster,
    nodes: usize,
    name: &str,
    is_done: &Cell<bool>,
) -> Model {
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
                Err(err) if !err.to_string().contains("as ordered") => sleep(SECOND / 10).await,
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

pub(crate) async fn assert_contents(cluster: &TestCluster, models: &[Model]) {
    for (name, model) in models.iter().enumerate() {
        assert_eq!(
            cluster.any_node().entity::<Shelf>(name.to_string()).query(Contents).await.unwrap(),
            *model
        );
    }
    let comparison = cluster.any_node().admin().full_sync_everywhere().await.unwrap();
    assert!(comparison.is_equal(), "{comparison:?}");
}
