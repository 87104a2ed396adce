//! Histories under random faults: entities are linearizable, and the test kit finds a worker that is not.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::prelude::*;
use tumen::testing::{Recorder, TestCluster};

use crate::SECOND;

/// Each write sets a reminder.
#[derive(Default, Serialize, Deserialize)]
struct Register {
    written: Vec<u64>,
    reminded: Vec<u64>,
}

messages! {
    Write(String, u64) -> ();
    Read(String) -> Option<u64>;
}

impl Entity for Register {
    const KIND: &'static str = "register";
    const IDLE_AFTER: Duration = Duration::from_millis(100);

    async fn on_reminder(&mut self, name: &str, _: &mut EntityContext<Self>) -> Result<()> {
        self.reminded.push(name.parse().unwrap());
        sleep(SECOND / 50).await;
        Ok(())
    }
}

impl EntityHandler<Write> for Register {
    async fn handle(&mut self, Write(_, value): Write, cx: &mut EntityContext<Self>) -> Result<()> {
        self.written.push(value);
        if value % 2 == 0 {
            sleep(SECOND / 50).await;
        }
        cx.remind(&value.to_string(), Duration::from_millis(value % 7 * 300))
    }
}

impl EntityQuery<Read> for Register {
    fn query(&self, _: Read) -> Result<Option<u64>> {
        Ok(self.written.last().copied())
    }
}

const KEYS: usize = 6;

/// Runs clients on all nodes, including isolated ones, during random faults. Returns the acknowledged values.
async fn run_clients(
    cluster: &TestCluster,
    faults: usize,
    write: impl AsyncFn(Node, Write) -> Result<()>,
    read: impl AsyncFn(Node, Read) -> Result<Option<u64>>,
) -> Vec<u64> {
    let recorder = Recorder::new();
    let is_done = Cell::new(false);
    let last_value = Cell::new(0);
    let client = async |number: usize| {
        let mut acknowledged = Vec::new();
        while !is_done.get() {
            let node = cluster.node(number % 3);
            let key = cluster.random(KEYS).to_string();
            if cluster.random(2) == 0 {
                let value = last_value.replace(last_value.get() + 1);
                let written = recorder.write(&key, value, write(node, Write(key.clone(), value))).await;
                acknowledged.extend(written.map(|()| value));
            } else {
                drop(recorder.read(&key, read(node, Read(key.clone()))).await);
            }
            sleep(SECOND / 25).await;
        }
        acknowledged
    };
    let faults = async {
        sleep(SECOND).await;
        for _ in 0..faults {
            cluster.random_fault().await;
        }
        is_done.set(true);
    };
    let (acknowledged, ()) = tokio::join!(join_all((0..6).map(client)), faults);
    assert!(recorder.assert_linearizable().operations > 50);
    cluster.assert_invariants();
    acknowledged.concat()
}

/// `TUMEN_HISTORY_RUNS` sets the number of seeds.
#[tokio::test]
async fn entities_are_linearizable_and_each_write_and_each_reminder_counts_once() {
    let usual = tumen_harness::shallow_or_deep(1, 2);
    for seed in 0..std::env::var("TUMEN_HISTORY_RUNS").map_or(usual, |runs| runs.parse().unwrap()) {
        let setup =
            |node: tumen::Builder| node.entity::<Register>(|e| e.handles::<Write>().queries::<Read>());
        let cluster = TestCluster::new(3).seed(seed).start(setup).await;
        let write = async |node: Node, write: Write| node.entity::<Register>(&write.0).call(write).await;
        let read = async |node: Node, read: Read| node.entity::<Register>(&read.0).query(read).await;
        let acknowledged = run_clients(&cluster, 5, write, read).await;
        sleep(5 * SECOND).await;
        let mut written = Vec::new();
        let mut reminded = Vec::new();
        for key in 0..KEYS {
            let register =
                cluster.node(0).entities::<Register>().get(&key.to_string()).await.unwrap().unwrap();
            written.extend(register.written);
            reminded.extend(register.reminded);
        }
        written.sort_unstable();
        reminded.sort_unstable();
        assert!(written.is_sorted_by(|one, next| one < next), "a write took effect twice");
        assert!(acknowledged.len() > 100 && acknowledged.iter().all(|value| written.contains(value)));
        assert_eq!(reminded, written);
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Careless {
    stored: BTreeMap<String, u64>,
    #[serde(skip)]
    recent: BTreeMap<String, u64>,
}

impl Worker for Careless {
    const KIND: &'static str = "careless";
}

impl Replicated for Careless {
    type Change = (String, u64);

    fn apply(&mut self, (key, value): Self::Change) {
        self.stored.insert(key, value);
    }
}

impl Handle<Write> for Careless {
    async fn handle(&mut self, Write(key, value): Write, cx: &mut Context<Self>) -> Result<()> {
        if !self.stored.contains_key(&key) {
            return cx.commit(self, (key, value));
        }
        // The planted bug: this change is not committed, so only the primary has it.
        self.recent.insert(key, value);
        Ok(())
    }
}

impl Query<Read> for Careless {
    fn query(&self, Read(key): Read) -> Result<Option<u64>> {
        Ok(self.recent.get(&key).or(self.stored.get(&key)).copied())
    }
}

#[tokio::test]
#[ignore = "it must fail; the next test runs it"]
async fn a_users_test_of_a_worker_with_a_bug() {
    for seed in 100..120 {
        let setup =
            |node: tumen::Builder| node.replicated::<Careless>(|w| w.handles::<Write>().queries::<Read>());
        let cluster = TestCluster::new(3).seed(seed).start(setup).await;
        let write = async |node: Node, write: Write| node.call(write.0.clone(), write).await;
        let read = async |node: Node, read: Read| node.call(read.0.clone(), read).await;
        run_clients(&cluster, 2, write, read).await;
    }
}

#[test]
fn the_kit_finds_a_planted_bug_and_the_printed_seed_shows_it_again() {
    let run = |seed: Option<&str>| {
        let mut test = Command::new(std::env::current_exe().unwrap());
        test.args(["--ignored", "a_users_test_of_a_worker_with_a_bug"]).env_remove("RUST_TEST_NOCAPTURE");
        let output = test.envs(seed.map(|seed| ("TUMEN_TEST_SEED", seed))).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(!output.status.success() && text.contains("the history is not linearizable"), "{text}");
        let seeds =
            text.lines().filter_map(|line| line.strip_prefix("repeat this run with TUMEN_TEST_SEED="));
        seeds.map(str::to_owned).collect::<Vec<_>>()
    };
    let failed = run(None).pop().unwrap();
    assert_eq!(run(Some(&failed)), [failed], "the first run with this seed fails");
}
