//! Clients on every node that write and read keys and entities while a test causes faults.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};
use tumen::kv::{Get, Put, Value};
use tumen::prelude::*;
use tumen::testing::{Recorder, TestCluster};

use crate::SECOND;

const KEYS: usize = 24;

#[derive(Default, Serialize, Deserialize)]
struct List(Vec<u64>);

messages! {
    Push(u64) -> ();
    Last -> Option<u64>;
}

impl Entity for List {
    const KIND: &'static str = "list";
}

impl EntityHandler<Push> for List {
    async fn handle(&mut self, Push(value): Push, _: &mut EntityContext<Self>) -> Result<()> {
        self.0.push(value);
        Ok(())
    }
}

impl EntityQuery<Last> for List {
    fn query(&self, _: Last) -> Result<Option<u64>> {
        Ok(self.0.last().copied())
    }
}

pub(crate) fn setup(node: tumen::Builder) -> tumen::Builder {
    node.kv().entity::<List>(|e| e.handles::<Push>().queries::<Last>())
}

/// The numbers of all nodes, the leader first.
pub(crate) fn leader_first(cluster: &TestCluster, count: usize) -> Vec<usize> {
    let leader = cluster.number_of(&cluster.any_node().runtime().leader().unwrap());
    (0..count).map(|offset| (leader + offset) % count).collect()
}

/// Returns the message of a node's health reason.
pub(crate) fn reason(cluster: &TestCluster, number: usize, code: &str) -> Option<String> {
    cluster.node(number).health().reasons.iter().find(|it| it.code() == code).map(ToString::to_string)
}

/// What the clients have seen so far.
#[derive(Default)]
pub(crate) struct Load {
    /// Node and duration of each request since the last call of [`Self::assert_served`], and its error.
    requests: RefCell<Vec<(usize, Duration, Option<String>)>>,
}

impl Load {
    /// Asserts that all requests succeed for some seconds, each within `limit`, and that each of these nodes has some.
    pub(crate) async fn assert_served(&self, nodes: &[usize], limit: Duration) {
        self.requests.take();
        sleep(limit.max(3 * SECOND)).await;
        let requests = self.requests.take();
        for node in nodes {
            let own: Vec<_> = requests.iter().filter(|(number, ..)| number == node).collect();
            let is_served = own.iter().all(|(_, took, error)| *took <= limit && error.is_none());
            assert!(!own.is_empty() && is_served, "{own:?}");
        }
    }
}

/// Runs `faults` concurrently with a client on each node. Then checks that the history is linearizable, and that each
/// write counts once.
pub(crate) async fn under_load(cluster: &TestCluster, count: usize, faults: impl AsyncFnOnce(&Load)) {
    let load = Load::default();
    let recorder = Recorder::new();
    let is_done = Cell::new(false);
    let last_value = Cell::new(0);
    let pushed = RefCell::new(Vec::new());
    let request = async |node: Node| {
        let index = cluster.random(KEYS);
        let value = last_value.replace(last_value.get() + 1);
        let name = format!("key-{index}");
        let list = format!("list-{index}");
        let key = name.clone().into();
        match cluster.random(4) {
            0 => {
                let put = Put {
                    key,
                    value: Value { bytes: value.to_string().into(), content_type: String::new() },
                };
                recorder.write(&name, value, node.call(&name, put)).await.map(drop)
            }
            1 => {
                let number =
                    |kept: tumen::kv::Kept| str::from_utf8(&kept.value.bytes).unwrap().parse().unwrap();
                recorder
                    .read(&name, async { Ok(node.call(&name, Get { key }).await?.map(number)) })
                    .await
                    .map(drop)
            }
            2 => {
                recorder.write(&list, value, node.entity::<List>(&list).call(Push(value))).await?;
                pushed.borrow_mut().push(value);
                Ok(())
            }
            _ => recorder.read(&list, node.entity::<List>(&list).query(Last)).await.map(drop),
        }
    };
    let client = async |number: usize| {
        while !is_done.get() {
            let begun = Instant::now();
            let error = request(cluster.node(number)).await.err().map(|reason| reason.to_string());
            load.requests.borrow_mut().push((number, begun.elapsed(), error));
            sleep(SECOND / 20).await;
        }
    };
    let faults = async {
        sleep(SECOND).await;
        faults(&load).await;
        is_done.set(true);
    };
    tokio::join!(join_all((0..count).map(client)), faults);
    assert!(recorder.assert_linearizable().operations > 20);
    cluster.assert_invariants();
    let mut stored: Vec<u64> = Vec::new();
    for index in 0..KEYS {
        let list = cluster.any_node().entities::<List>().get(&format!("list-{index}")).await.unwrap();
        stored.extend(list.unwrap_or_default().0);
    }
    stored.sort_unstable();
    assert!(stored.is_sorted_by(|one, next| one < next), "a write took effect twice");
    assert!(pushed.take().iter().all(|value| stored.contains(value)), "an acknowledged write is lost");
}
