//! A cart with two projections: the guide's into SQL, and one that records all that it gets.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::{Connection, OptionalExtension};
use tokio::time::{Instant, sleep};
use tumen::entity::{Change, Projected};
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::{Builder, EffectContext, EffectId};

use crate::SECOND;

pub(super) const PARTITIONS: u32 = 2;

const TABLE: &str = "CREATE TABLE sales (cart TEXT PRIMARY KEY, position BIGINT NOT NULL, cents BIGINT)";
const ADD: &str = "INSERT INTO sales VALUES ($1, $2, $3) ON CONFLICT (cart)
    DO UPDATE SET position = $2, cents = coalesce(sales.cents, 0) + $3 WHERE sales.position < $2";
const SET: &str = "INSERT INTO sales VALUES ($1, $2, $3) ON CONFLICT (cart)
    DO UPDATE SET position = $2, cents = $3 WHERE sales.position < $2";

thread_local! {
    /// The version of `log` in the program that starts next. `None`: it has neither projection.
    static VERSION: Cell<Option<u32>> = const { Cell::new(None) };
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Cart {
    pub(super) cents: i64,
}

#[tumen::entity("cart")]
impl Cart {
    type Event = i64;
    const EVENTS_KEPT: u32 = 8;

    pub(super) fn add(&mut self, cx: &mut EntityContext<Self>, cents: i64) -> Result<()> {
        self.cents += cents;
        cx.emit(&cents)
    }

    pub(super) fn erase(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.cancel_all_effects()?;
        cx.delete();
        Ok(())
    }

    #[projection(enabled = VERSION.get().is_some(), longest_pause = SECOND)]
    async fn sales(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        for Projected { position, change, .. } in changes {
            let (statement, cents) = match change {
                Change::Event(cents) => (ADD, Some(cents)),
                Change::State(cart) => (SET, Some(cart.cents)),
                _ => (SET, None), // it was deleted, or all its events follow
            };
            cx.get::<Database>()?.execute(statement, (cx.key(), position, cents)).await?;
        }
        Ok(())
    }

    #[projection(
        enabled = VERSION.get().is_some(),
        version = VERSION.get().unwrap_or(0),
        batch = 16,
        max_unread = 50,
        longest_pause = SECOND,
    )]
    async fn log(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        let seen = |it: &Projected<Self>| match &it.change {
            Change::Event(cents) => (it.position, Seen::Event(*cents)),
            Change::State(cart) => (it.position, Seen::State(cart.cents)),
            Change::Reset => (it.position, Seen::Reset),
            _ if it.follows_gap => (it.position, Seen::DeletedAfterGap),
            _ => (it.position, Seen::Deleted),
        };
        cx.get::<Database>()?.record(cx, changes.iter().map(seen).collect())
    }
}

/// An entity with large events and a collection.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Book {
    pages: tumen::collections::List<u32>,
}

#[tumen::entity("book")]
impl Book {
    type Event = String;

    pub(super) fn write(&mut self, cx: &mut EntityContext<Self>, len: u32) -> Result<()> {
        self.pages.push(&len)?;
        cx.emit(&"x".repeat(len as usize))
    }

    pub(super) fn erase(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[projection(enabled = VERSION.get().is_some(), from_state, longest_pause = SECOND)]
    async fn lengths(cx: &EffectContext, changes: Vec<Projected<Self>>) -> Result<()> {
        let mut batch = Vec::new();
        for Projected { position, change, .. } in changes {
            let seen = match change {
                Change::Event(page) => Seen::Event(page.len() as i64),
                Change::State(book) => Seen::State(book.pages.get(0).await?.unwrap_or_default().into()),
                _ => Seen::Deleted,
            };
            batch.push((position, seen));
        }
        cx.get::<Database>()?.record(cx, batch)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    Event(i64),
    Reset,
    State(i64),
    Deleted,
    DeletedAfterGap,
}

pub(super) type Batch = Vec<(i64, Seen)>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    Down,
    /// Each request is carried out, and then fails.
    LosesAnswers,
    /// A batch with this event fails.
    Rejects(i64),
}

#[derive(Clone)]
pub(super) struct Database(Arc<Mutex<Contents>>);

struct Contents {
    connection: Connection,
    fault: Fault,
    batches: BTreeMap<String, Vec<Batch>>,
    ids: BTreeMap<EffectId, Batch>,
}

impl Database {
    pub(super) fn new() -> Self {
        let connection = Connection::open_in_memory().unwrap();
        connection.execute(TABLE, ()).unwrap();
        let contents =
            Contents { connection, fault: Fault::None, batches: BTreeMap::new(), ids: BTreeMap::new() };
        Self(Arc::new(Mutex::new(contents)))
    }

    /// A program whose projections have this version.
    pub(super) fn program(&self, version: Option<u32>) -> impl Fn(Builder) -> Builder + Send + Sync + use<> {
        let database = self.clone();
        move |node| {
            VERSION.set(version);
            let node = node.partitions(PARTITIONS).mode(Mode::Sync).provide(database.clone());
            node.register::<Cart>().register::<Book>()
        }
    }

    pub(super) fn set(&self, fault: Fault) {
        self.0.lock().fault = fault;
    }

    async fn execute(&self, statement: &str, row: (&str, i64, Option<i64>)) -> Result<()> {
        sleep(Duration::from_millis(5)).await;
        let contents = self.0.lock();
        if contents.fault != Fault::Down {
            contents.connection.execute(statement, row).unwrap();
        }
        contents.answer()
    }

    fn record(&self, cx: &EffectContext, batch: Batch) -> Result<()> {
        let mut contents = self.0.lock();
        if batch
            .iter()
            .any(|(_, seen)| matches!(seen, Seen::Event(it) if contents.fault == Fault::Rejects(*it)))
        {
            return Err(Error::rejected("no such amount"));
        }
        if contents.fault != Fault::Down {
            contents.ids.entry(cx.id()).or_insert_with(|| batch.clone());
            contents.batches.entry(cx.key().to_owned()).or_default().push(batch);
        }
        contents.answer()
    }

    pub(super) fn batches(&self, key: &str) -> Vec<Batch> {
        self.0.lock().batches.get(key).cloned().unwrap_or_default()
    }

    /// The changes that a comparison of positions lets through. Checks that it has dropped only repetitions.
    pub(super) fn applied(&self, key: &str) -> Vec<Seen> {
        let batches = self.batches(key);
        let mut applied = BTreeMap::new();
        for (position, seen) in batches.iter().flatten() {
            if applied.last_key_value().is_none_or(|(last, _)| position > last) {
                applied.insert(*position, *seen);
            }
            assert_eq!(applied.get(position), Some(seen), "{key}: {batches:?}");
        }

        let contents = self.0.lock();
        let has_own_id = |batch: &Batch| contents.ids.values().any(|first| first == batch);
        assert!(batches.iter().all(has_own_id), "two batches have one id: {batches:?}");
        applied.into_values().collect()
    }

    /// Waits until all changes are read, and compares the table with these entities.
    pub(super) async fn assert_equals(&self, cluster: &TestCluster, keys: &[&str]) {
        catch_up(cluster).await;
        for key in keys {
            let stored = cluster.any_node().entities::<Cart>().get(key).await.unwrap().map(|cart| cart.cents);
            let query = "SELECT cents FROM sales WHERE cart = $1";
            let row = self.0.lock().connection.query_row(query, [key], |row| row.get::<_, Option<i64>>(0));
            assert_eq!(row.optional().unwrap().flatten(), stored, "{key}: {:?}", self.batches(key));
        }
    }
}

impl Contents {
    fn answer(&self) -> Result<()> {
        match self.fault {
            Fault::Down | Fault::LosesAnswers => Err(Error::failed("the database is down")),
            Fault::None | Fault::Rejects(_) => Ok(()),
        }
    }
}

pub(super) async fn add(cluster: &TestCluster, key: &str, amounts: impl IntoIterator<Item = i64>) {
    for cents in amounts {
        cart(cluster, key).add(cents).await.unwrap();
    }
}

pub(super) fn cart(cluster: &TestCluster, key: &str) -> EntityRef<Cart> {
    cluster.any_node().entity(key)
}

pub(super) fn events(amounts: impl IntoIterator<Item = i64>) -> Vec<Seen> {
    amounts.into_iter().map(Seen::Event).collect()
}

pub(super) async fn catch_up(cluster: &TestCluster) {
    let begun = Instant::now();
    loop {
        let all = cluster.any_node().admin().projections().await.unwrap();
        assert!(!all.is_empty());
        if all.iter().all(|projection| projection.has_caught_up()) {
            return;
        }
        assert!(begun.elapsed() < 30 * SECOND, "{all:?}");
        sleep(SECOND / 10).await;
    }
}

/// Replaces all nodes simultaneously, so that no partition changes between two programs.
pub(super) async fn recreate(
    cluster: &TestCluster,
    program: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) {
    cluster.deploy(program);
    cluster.kill_all().await;
    cluster.restart_all().await;
    cluster.settle().await;
}
