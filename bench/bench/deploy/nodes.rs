//! The nodes and the children of `bench deploy`.

use std::fmt;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tumen::prelude::*;
use tumen_actors::task;

use super::calls;
use crate::bench::load::for_each_number;
use crate::bench::measuring::millis;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, Role, reject, write_result};

/// A pooled child needs one of its node's connections for a while, and waits for it only so long.
const CONNECTIONS: usize = 5;
const CONNECTED_FOR: Duration = Duration::from_millis(50);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

const READY_WITHIN: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(200);
const REBALANCE_AFTER: Duration = Duration::from_secs(25);
const STOP_DEADLINE: Duration = Duration::from_secs(120);
/// Number of first starts that run concurrently. The pools serve that many well within their limit.
const STARTS_AT_ONCE: usize = 128;
/// A prime. Its multiples reach each number below a bound before they repeat any.
const STRIDE: u64 = 2_654_435_761;

static POOL: Semaphore = Semaphore::const_new(CONNECTIONS);
static TALLY: LazyLock<Mutex<Tally>> = LazyLock::new(Mutex::default);

/// The children of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::bench) struct Children {
    pub(super) count: u64,
    pub(super) is_pooled: bool,
}

/// An order to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::bench) enum Order {
    /// Start the children. Return the duration in seconds.
    Start(Children),
    BeginCalls(Children),
    /// Return what the calls have seen.
    EndCalls,
    /// Return the node's tally.
    Tally,
    /// Stop in good order, and then return the tally.
    Stop,
}

/// What the children of one node have counted.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) running: u64,
    pub(super) starts: u64,
    pub(super) failed_starts: u64,
    pub(super) longest_pause_ms: u64,
}

struct Tenant;

#[tumen::child("tenant")]
impl Tenant {
    async fn start(is_pooled: bool, cx: &mut ChildContext<Self>) -> Result<Self> {
        if is_pooled {
            let Ok(_connection) = timeout(CONNECT_WITHIN, POOL.acquire()).await else {
                TALLY.lock().failed_starts += 1;
                return Err(Error::failed("no connection became free"));
            };
            sleep(CONNECTED_FOR).await;
        }

        let mut tally = TALLY.lock();
        tally.running += 1;
        tally.starts += 1;
        if let Some(left_at) = cx.handed() {
            let pause_ms = unix_ms().saturating_sub(left_at.clone().get_u64());
            tally.longest_pause_ms = tally.longest_pause_ms.max(pause_ms);
        }
        Ok(Self)
    }

    fn on_handover(&mut self) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(&unix_ms().to_be_bytes()))
    }

    fn ping(&mut self) {}
}

impl Drop for Tenant {
    fn drop(&mut self) {
        TALLY.lock().running -= 1;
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

    let mut load = None;
    while let Some(command) = commands.recv().await {
        let BenchCommand::Deploy(order) = command else {
            reject(command)?;
            continue;
        };
        match order {
            Order::Start(children) => {
                let start = move |node, number| start_child(node, number, children.is_pooled);
                write_result(&for_each_number(&node, 0..children.count, STARTS_AT_ONCE, start).await)?;
            }
            Order::BeginCalls(children) => {
                let node = node.clone();
                let call =
                    move |number: u64| call_child(node.clone(), number * STRIDE % children.count).boxed();
                let (end, ended) = oneshot::channel();
                load = Some((end, task::spawn(calls::run(call, ended))));
                write_result(&Ok(()))?;
            }
            Order::EndCalls => {
                let (end, calls) = load.take().ok_or_else(|| OrderError::failed("no calls have begun"))?;
                drop(end);
                write_result(&Ok(calls.await?))?;
            }
            Order::Tally => write_result(&Ok(*TALLY.lock()))?,
            Order::Stop => {
                node.stop().await;
                write_result(&Ok(*TALLY.lock()))?;
            }
        }
    }
    Ok(())
}

async fn start_node(role: Role, to: Option<String>) -> Result<Node, OrderError> {
    let mut builder = Node::builder("bench", format!("node-{}", std::process::id()))
        .memory_only(true)
        .listen("127.0.0.1:0")
        .replication(3)
        .caller(role == Role::Caller)
        .rebalance_children_after(REBALANCE_AFTER)
        .stop_deadline(STOP_DEADLINE)
        .register::<Tenant>();
    if let Some(to) = to {
        builder = builder.join([to]);
    }

    let node = builder.start().await?;
    let ready = timeout(READY_WITHIN, node.ready()).await;
    ready.map_err(|_| {
        OrderError::Failed(format!("not ready after {READY_WITHIN:?}: {:?}", node.not_ready()))
    })??;
    Ok(node)
}

async fn start_child(node: Node, number: u64, is_pooled: bool) -> Result<(), OrderError> {
    let begun = Instant::now();
    while let Err(err) = node.spawn_child::<Tenant>(name(number), is_pooled).await {
        // On a busy machine a start may succeed after its deadline.
        sleep(RETRY_AFTER).await;
        if node.lookup(name(number)).ok().flatten().is_some() {
            break;
        }
        if begun.elapsed() > READY_WITHIN {
            return Err(err.into());
        }
    }
    Ok(())
}

async fn call_child(node: Node, number: u64) -> Result<()> {
    node.child::<Tenant>(name(number)).ping().await
}

fn name(number: u64) -> String {
    format!("tenant-{number}")
}

/// All processes share this clock.
fn unix_ms() -> u64 {
    millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

impl fmt::Display for Children {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = if self.is_pooled { "with a pooled connection" } else { "at once" };
        write!(f, "{} children that start {start}", self.count)
    }
}
