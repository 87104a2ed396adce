//! The nodes and the actors of `bench skew`.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tumen::prelude::*;

use super::calls::{self, KEYS, key};
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, Role, reject, write_result};

const PARTITIONS: u32 = 64;
const READY_WITHIN: Duration = Duration::from_secs(60);
const REBALANCE_AFTER: Duration = Duration::from_secs(2);

/// The time at which this node's only connection is free again.
static FREE_AT: Mutex<Option<Instant>> = Mutex::new(None);

/// The sort of actors that get the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Actors {
    Children,
    Workers,
    Entities,
}

/// The calls of one case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::bench) struct Load {
    pub(super) actors: Actors,
    pub(super) rate: u32,
    pub(super) phase_s: u32,
}

/// An order to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::bench) enum Order {
    /// Start the actors.
    Prepare(Actors),
    /// Make all calls, and return their record.
    Call(Load),
}

impl Load {
    /// The seconds at which two nodes join, the hot keys change, and the calls end.
    pub(super) fn marks(self) -> [usize; 3] {
        [0, 1, 2].map(|phases| (self.phase_s / 3 + phases * self.phase_s) as usize)
    }
}

struct Tenant;

#[tumen::child("tenant")]
impl Tenant {
    fn start(_: ()) -> Self {
        Self
    }

    async fn work(&mut self, micros: u64) {
        use_pool(micros).await;
    }
}

#[derive(Default)]
struct Cache;

#[tumen::worker("cache")]
impl Cache {
    async fn work(&mut self, micros: u64) {
        use_pool(micros).await;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Account(u64);

#[tumen::entity("account")]
impl Account {
    async fn work(&mut self, micros: u64) {
        use_pool(micros).await;
        self.0 += 1;
    }
}

/// Books the connection and sleeps, so that a late wake-up on a busy machine costs the node no capacity.
async fn use_pool(micros: u64) {
    let done_at = {
        let now = Instant::now();
        let mut free_at = FREE_AT.lock();
        let begins_at = free_at.map_or(now, |at| at.max(now));
        *free_at.insert(begins_at + Duration::from_micros(micros))
    };
    sleep_until(done_at).await;
}

pub(super) async fn call(node: &Node, actors: Actors, key: String, micros: u64) -> Result<()> {
    match actors {
        Actors::Children => node.child::<Tenant>(key).work(micros).await,
        Actors::Workers => node.worker::<Cache>(&key).work(micros).await,
        Actors::Entities => node.entity::<Account>(&key).work(micros).await,
    }
}

/// Founds a cluster, or joins the node at `to`. Reports its address once it is ready, and then carries out orders.
pub(in crate::bench) async fn run_commands(
    role: Role,
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let node = start_node(role, to).await?;
    write_result(&Ok(node.address()))?;

    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Skew(Order::Prepare(actors)) => write_result(&prepare(&node, actors).await)?,
            BenchCommand::Skew(Order::Call(load)) => write_result(&calls::run(&node, load).await)?,
            other => reject(other)?,
        }
    }
    Ok(())
}

/// The name and `rebalance_by_load` come from the environment.
async fn start_node(role: Role, to: Option<String>) -> Result<Node, OrderError> {
    let mut builder = Node::builder("bench", "node")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .partitions(PARTITIONS)
        .replication(2)
        .caller(role == Role::Caller)
        .rebalance_children_after(REBALANCE_AFTER)
        .register::<Tenant>()
        .register::<Cache>()
        .register::<Account>();
    if let Some(to) = to {
        builder = builder.join([to]);
    }

    let node = builder.env().start().await?;
    let ready = timeout(READY_WITHIN, node.ready()).await;
    ready.map_err(|_| {
        OrderError::Failed(format!("not ready after {READY_WITHIN:?}: {:?}", node.not_ready()))
    })??;
    Ok(node)
}

async fn prepare(node: &Node, actors: Actors) -> Result<(), OrderError> {
    for number in 0..KEYS {
        if actors == Actors::Children {
            node.spawn_child::<Tenant>(key(number), ()).await?;
        }
        call(node, actors, key(number), 0).await?;
    }
    Ok(())
}
