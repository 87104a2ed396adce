//! The unread events of a projection survive `kill -9` in real files, and `tumen status` shows its lag.

use std::path::Path;
use std::process::Child;
use std::sync::{Arc, Mutex};

use tokio::runtime::Runtime;
use tumen::entity::{Change, Projected};
use tumen::prelude::*;
use tumen::{Builder, EffectContext};
use tumen_harness::node::bare;
use tumen_harness::{PATIENCE, check, own_process, wait_until};

/// Variable with the folder in which the first process writes.
const WRITES_IN: &str = "PROJECTIONS_TEST_WRITES_IN";
const EVENTS: u32 = 300;

/// Kills its process when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The events with their positions, and `None` for a deletion.
type Rows = Vec<(i64, Option<u32>)>;

/// It has no rows while it is down.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<Option<Rows>>>);

#[derive(Default, Serialize, Deserialize)]
struct Counter(u32);

#[tumen::entity("counter")]
impl Counter {
    type Event = u32;
    const EVENTS_KEPT: u32 = 10;

    fn count(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        self.0 += 1;
        cx.emit(&self.0)
    }

    fn erase(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[projection(longest_pause = std::time::Duration::from_millis(200))]
    async fn rows(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        let database = cx.get::<Database>()?;
        let mut rows = database.0.lock().unwrap();
        let rows = rows.as_mut().ok_or_else(|| Error::failed("the database is down"))?;
        for Projected { position, change, .. } in changes {
            match change {
                Change::Event(count) => rows.push((position, Some(count))),
                Change::Deleted => rows.push((position, None)),
                _ => panic!("the projection has started over"),
            }
        }
        Ok(())
    }
}

fn builder(folder: &Path, database: &Database) -> Builder {
    let node = Node::builder("projections", "only").listen("127.0.0.1:0").partitions(2).set("lease", "5s");
    node.mode(Mode::Sync).data_dir(folder.join("data")).provide(database.clone()).register::<Counter>()
}

/// Writes while the database is down, and then waits to be killed.
fn run_writer(folder: &str) {
    let folder = Path::new(folder);
    Runtime::new().unwrap().block_on(async {
        let node = builder(folder, &Database::default()).start().await.unwrap();
        node.ready().await.unwrap();
        while !node.admin().projections().await.unwrap()[0].has_caught_up() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }

        let counter = node.entity::<Counter>("a");
        for number in 0..2 * EVENTS {
            if number == EVENTS {
                counter.erase().await.unwrap();
            }
            counter.count().await.unwrap();
        }
        std::fs::write(folder.join("written"), "").unwrap();
        tokio::time::sleep(PATIENCE).await;
    });
}

fn wait_for_status(node: &Node, expected: &str) {
    let address = format!("http://{}", node.http_address().unwrap());
    wait_until(expected, PATIENCE, || {
        let output = bare().args(["status", "--http", &address]).output().unwrap();
        check(String::from_utf8_lossy(&output.stdout).contains(expected), || format!("{output:?}"))
    });
}

#[test]
fn a_killed_node_keeps_the_unread_events_of_a_deleted_and_a_living_entity() {
    own_process::play_role(WRITES_IN, run_writer);
    if own_process::has_passed() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let writer = Process(own_process::command().env(WRITES_IN, folder.path()).spawn().unwrap());
    wait_until("the writes", PATIENCE, || check(folder.path().join("written").exists(), || "not yet".into()));
    drop(writer);

    let database = Database::default();
    let runtime = Runtime::new().unwrap();
    let node = runtime
        .block_on(builder(folder.path(), &database).http("127.0.0.1:0").set("http_open", "true").start())
        .unwrap();
    wait_for_status(&node, "entities that wait: 1; FAILING: 1");
    *database.0.lock().unwrap() = Some(Vec::new());
    wait_for_status(&node, "counter.rows has caught up");

    let rows = database.0.lock().unwrap().take().unwrap();
    assert!(rows.is_sorted_by(|earlier, later| earlier.0 < later.0), "{rows:?}");
    let life = || (1..=EVENTS).map(Some);
    let expected: Vec<_> = life().chain([None]).chain(life()).collect();
    assert_eq!(rows.into_iter().map(|(_, count)| count).collect::<Vec<_>>(), expected);
    runtime.block_on(node.stop());
}
