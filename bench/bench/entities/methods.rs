//! Calls of workers and children in another process, as methods and as hand-written messages with the same bytes.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen::names::{ChildRef, Receive};
use tumen::worker::Handle;
use tumen::{ChildClient, ChildContext, Context, Message, Node, Result};

use super::TURN_MS;
use crate::bench::load::{self, Caller, LoadResult};
use crate::bench::measuring::ratio;
use crate::bench::order_error::OrderError;
use crate::bench::processes::{ProcessError, ProcessPair};
use crate::bench::protocol::{Actor, BenchCommand, Contestant, reject, reject_commands, write_result};

const CHILDREN: u64 = 64;

/// Returns the rate of methods, divided by that of hand-written messages.
pub(super) fn measure(actor: Actor, rounds: usize, threads: usize) -> Result<f64, ProcessError> {
    let mut pair = ProcessPair::start(Contestant::Methods, threads)?;
    let mut methods: Vec<LoadResult> = Vec::new();
    let mut by_hand = Vec::new();
    for round in 0..rounds {
        // A turn inherits the caches of the one before it, so the order alternates.
        for is_method in [round % 2 == 0, round % 2 == 1] {
            let runs = if is_method { &mut methods } else { &mut by_hand };
            runs.push(pair.caller.execute(&BenchCommand::LoadActors { actor, is_method })?);
        }
    }
    Ok(ratio(&methods, &by_hand, LoadResult::rate))
}

/// Runs the calling node, or with its address the one that has the actors.
pub(in crate::bench) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let builder = match &to {
        Some(to) => (0..CHILDREN).fold(
            Node::builder("bench", "actors")
                .memory_only(true)
                .join([to])
                .child::<EchoChild>(|c| c.receives::<Echo>()),
            |builder, number| builder.singleton::<EchoChild>(number.to_string(), ()),
        ),
        None => Node::builder("bench", "caller").memory_only(true).weight(0),
    };
    let builder = builder.listen("127.0.0.1:0").partitions(64).replication(1).min_nodes(2);
    let node = builder.worker::<EchoWorker>(|w| w.handles::<Echo>()).start().await?;

    if to.is_some() {
        return reject_commands(node.address(), commands).await;
    }

    let names: Arc<[ChildRef<EchoChild>]> =
        (0..CHILDREN).map(|number| ChildRef::named(number.to_string())).collect::<Result<_>>()?;
    let children = names.iter().map(|child| child.via(&node)).collect();
    write_result(&Ok(node.address()))?;
    let client = Client { node, names, children, actor: Actor::Worker, is_method: false };
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&load::connect(&AllActors(client.clone())).await)?,
            BenchCommand::LoadActors { actor, is_method } => {
                let client = Client { actor, is_method, ..client.clone() };
                write_result(&load::load(&client, 1024, Duration::from_millis(TURN_MS), false).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

#[derive(Clone)]
struct Client {
    node: Node,
    names: Arc<[ChildRef<EchoChild>]>,
    children: Arc<[ChildClient<EchoChild>]>,
    actor: Actor,
    is_method: bool,
}

impl Caller for Client {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        let key = number.to_le_bytes();
        let child = (number % CHILDREN) as usize;
        let numbers = [number; 8];
        let reply = match self.actor {
            Actor::Worker if self.is_method => self.node.worker::<EchoWorker>(key).echo(numbers).await,
            Actor::Worker => self.node.call(key, Echo { numbers }).await,
            Actor::Child if self.is_method => self.children[child].echo(numbers).await,
            Actor::Child => self.names[child].call(&self.node, Echo { numbers }).await,
        };
        if reply? == numbers { Ok(()) } else { Err(OrderError::UnexpectedReply) }
    }
}

/// Succeeds once the workers and all children answer.
#[derive(Clone)]
struct AllActors(Client);

impl Caller for AllActors {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        for child in self.0.children.iter() {
            child.echo([number; 8]).await?;
        }
        self.0.call(number).await
    }
}

#[derive(Serialize, Deserialize)]
struct Echo {
    numbers: [u64; 8],
}

impl Message for Echo {
    type Reply = [u64; 8];

    /// About as long as the names of the methods, because each call hashes the name.
    fn name() -> &'static str {
        "bench.echo"
    }
}

#[derive(Default)]
struct EchoWorker;

#[tumen::worker("worker")]
impl EchoWorker {
    fn echo(&self, numbers: [u64; 8]) -> [u64; 8] {
        numbers
    }
}

impl Handle<Echo> for EchoWorker {
    async fn handle(&mut self, Echo { numbers }: Echo, _: &mut Context<Self>) -> Result<[u64; 8]> {
        Ok(numbers)
    }
}

#[derive(Default)]
struct EchoChild;

#[tumen::child("child")]
impl EchoChild {
    fn echo(&self, numbers: [u64; 8]) -> [u64; 8] {
        numbers
    }
}

impl Receive<Echo> for EchoChild {
    async fn receive(&mut self, Echo { numbers }: Echo, _: &mut ChildContext<Self>) -> Result<[u64; 8]> {
        Ok(numbers)
    }
}
