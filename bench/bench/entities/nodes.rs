//! The two nodes of `bench entities`. The calling node serves nothing; the other one has all entities.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tumen::prelude::*;

use crate::bench::load::{self, Caller};
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, Operation, reject, reject_commands, write_result};

/// Number of entities that stay active.
pub(super) const KEYS: u64 = 100_000;
/// Length of an encoded state whose total is below 128, in bytes.
pub(super) const STATE_LEN: usize = 100;

/// Number of sent messages that this process has handled.
static RELAYED: AtomicU64 = AtomicU64::new(0);

/// An entity that is deactivated after `IDLE_S` seconds.
#[derive(Serialize, Deserialize)]
struct Account<const IDLE_S: u64> {
    total: u64,
    address: String,
}

type Busy = Account<3600>;
type Idle = Account<0>;

/// 64 bytes, as in `bench calls`. The reply is the same, with the entity's total as its first number.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Numbers([u64; 8]);

impl Message for Numbers {
    type Reply = Self;
}

impl<const IDLE_S: u64> Default for Account<IDLE_S> {
    fn default() -> Self {
        Self { total: 0, address: "x".repeat(STATE_LEN - 20) }
    }
}

impl<const IDLE_S: u64> Entity for Account<IDLE_S> {
    const KIND: &'static str = if IDLE_S == 0 { "idle" } else { "busy" };
    const IDLE_AFTER: Duration = Duration::from_secs(IDLE_S);
}

impl<const IDLE_S: u64> EntityHandler<Numbers> for Account<IDLE_S> {
    async fn handle(&mut self, numbers: Numbers, _: &mut EntityContext<Self>) -> Result<Numbers> {
        self.total += 1;
        self.query(numbers)
    }
}

impl<const IDLE_S: u64> EntityQuery<Numbers> for Account<IDLE_S> {
    fn query(&self, mut numbers: Numbers) -> Result<Numbers> {
        numbers.0[0] = self.total;
        Ok(numbers)
    }
}

/// [`Busy`] with methods. Its state is the same, and its kind has the same length.
#[derive(Default, Serialize, Deserialize)]
struct Twin(Busy);

#[tumen::entity("twin")]
impl Twin {
    const IDLE_AFTER: Duration = Busy::IDLE_AFTER;

    fn write(&mut self, numbers: Numbers) -> Numbers {
        self.0.total += 1;
        self.read(numbers)
    }

    /// Begins a chain of messages through other entities.
    fn begin(&mut self, cx: &mut EntityContext<Self>, numbers: Numbers, hops: u64) -> Result<()> {
        self.0.total += 1;
        let next = Numbers([(numbers.0[0] * 48_271 + 1) % KEYS; 8]);
        cx.send_to::<Self>(key(next.0[0])).relay(next, hops - 1)
    }

    fn relay(&mut self, cx: &mut EntityContext<Self>, numbers: Numbers, hops: u64) -> Result<()> {
        RELAYED.fetch_add(1, Ordering::Relaxed);
        if hops > 0 {
            return self.begin(cx, numbers, hops);
        }
        self.0.total += 1;
        Ok(())
    }

    fn relayed(&self) -> u64 {
        RELAYED.load(Ordering::Relaxed)
    }

    fn read(&self, mut numbers: Numbers) -> Numbers {
        numbers.0[0] = self.0.total;
        numbers
    }
}

#[derive(Clone)]
struct Client {
    node: Node,
    busy: Arc<[EntityRef<Busy>]>,
    twins: Arc<[EntityRef<Twin>]>,
    operation: Operation,
}

impl Caller for Client {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        let at = (number % KEYS) as usize;
        let message = Numbers([number; 8]);
        let reply = match self.operation {
            Operation::Query => self.busy[at].query(message).await,
            Operation::Write => self.busy[at].call(message).await,
            Operation::MethodQuery => self.twins[at].read(message).await,
            Operation::MethodWrite => self.twins[at].write(message).await,
            Operation::Wake => self.node.entity::<Idle>(key(number)).call(message).await,
        };
        match reply? {
            Numbers([total, .., last]) if total > 0 && last == number => Ok(()),
            _ => Err(OrderError::UnexpectedReply),
        }
    }
}

/// Returns the seconds until entities have sent and handled `count` messages.
async fn send(client: &Client, count: u64, hops: u64) -> Result<f64, OrderError> {
    let relayed = async || client.twins[0].relayed().await;
    let end = relayed().await? + count;
    let begun = Instant::now();
    let begin = move |client: Client, number: u64| async move {
        let twin = &client.twins[(number % KEYS) as usize];
        Ok(twin.begin(Numbers([number; 8]), hops).await?)
    };
    load::for_each_number(client, 0..count / hops, 1024, begin).await?;
    while relayed().await? < end {
        if begun.elapsed() > Duration::from_secs(120) {
            return Err(OrderError::failed("sent messages are missing"));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(begun.elapsed().as_secs_f64())
}

fn key(number: u64) -> String {
    format!("user:{number:07}")
}

/// Runs the calling node, or with its address the one that has the entities.
pub(in crate::bench) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let builder = match &to {
        Some(to) => Node::builder("bench", "entities").memory_only(true).join([to]),
        None => Node::builder("bench", "caller").memory_only(true).weight(0),
    };
    let builder = builder.listen("127.0.0.1:0").partitions(64).replication(1).min_nodes(2);
    // Both kinds stay active. With the default budget the one that comes second would be activated for each call.
    let builder = builder.memory_budget(1 << 30);
    let builder = builder.entity::<Busy>(|e| e.handles::<Numbers>().queries::<Numbers>()).register::<Twin>();
    let node = builder.entity::<Idle>(|e| e.handles::<Numbers>()).start().await?;

    if to.is_some() {
        return reject_commands(node.address(), commands).await;
    }

    let busy: Arc<[_]> = (0..KEYS).map(|number| node.entity(key(number))).collect();
    let twins: Arc<[_]> = (0..KEYS).map(|number| node.entity(key(number))).collect();
    let client = |operation| Client {
        node: node.clone(),
        busy: Arc::clone(&busy),
        twins: Arc::clone(&twins),
        operation,
    };

    write_result(&Ok(node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&load::connect(&client(Operation::Write)).await)?,
            BenchCommand::LoadEntities { operation, millis } => {
                write_result(
                    &load::load(&client(operation), 1024, Duration::from_millis(millis), false).await,
                )?;
            }
            BenchCommand::EachEntity { operation, count } => {
                let call = |client: Client, number| async move { client.call(number).await };
                write_result(&load::for_each_number(&client(operation), 0..count, 1024, call).await)?;
            }
            BenchCommand::Send { count, hops } => {
                write_result(&send(&client(Operation::Write), count, hops).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_has_the_length_that_the_figures_name() {
        assert_eq!(tumen_core::encoding::encode(&Idle::default()).unwrap().len(), STATE_LEN);
    }
}
