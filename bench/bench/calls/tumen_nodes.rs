//! The two nodes of tumen. The calling node founds the cluster and serves nothing; the other node serves every partition.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tumen::worker::Handle;
use tumen::{Context, Message, Node, Result as Outcome, Worker};
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::task;
use tumen_actors::transport::{BulkStream, Channel, Service, Session};

use super::{control, flood};
use crate::bench::load::{self, Caller};
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, reject_commands, write_result};

/// Number of keys, large enough to cover all partitions.
const KEYS: usize = 4096;
/// Name of the node that replies.
pub(super) const ECHO: &str = "echo";

/// A message of 64 bytes, returned as the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Echo(pub(super) [u64; 8]);

impl Message for Echo {
    type Reply = Self;
}

/// A message with any number of bytes. The reply contains only their number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Discard(pub(super) Bytes);

impl Message for Discard {
    type Reply = u64;
}

#[derive(Default)]
struct EchoWorker;

impl Worker for EchoWorker {
    const KIND: &'static str = "echoes";
}

impl Handle<Echo> for EchoWorker {
    async fn handle(&mut self, echo: Echo, _: &mut Context<Self>) -> Outcome<Echo> {
        Ok(echo)
    }
}

impl Handle<Discard> for EchoWorker {
    async fn handle(&mut self, Discard(bytes): Discard, _: &mut Context<Self>) -> Outcome<u64> {
        Ok(bytes.len() as u64)
    }
}

/// Runs the node that replies: to calls with its workers, and also to casts on the control lane and to copies.
pub(in crate::bench) async fn run_echo_node(
    to: &str,
    commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let node = Node::builder("bench", ECHO).memory_only(true).join([to]);
    let node = start_node(node).await?;
    let transport = node.runtime().transport().clone();
    let pong = move |from: &Session, body: Bytes| {
        // The caller detects a missing pong by its timeout.
        let _ = transport.cast(&from.peer.node, Channel::Application, &body);
    };
    node.runtime().transport().on_control(Channel::Application, Arc::new(pong));
    let on_copy = |mut stream: BulkStream| {
        task::spawn(async move {
            let mut len = 0_u64;
            while let Some(Ok(chunk)) = stream.next().await {
                len += chunk.len() as u64;
            }
            stream.reply(Bytes::from(len.to_string()));
        });
    };
    node.runtime().transport().serve_bulk(Service::Application, Arc::new(on_copy));
    reject_commands(node.address(), commands).await
}

/// Runs the node that calls.
pub(in crate::bench) async fn run_calling_node(
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let node = start_node(Node::builder("bench", "caller").memory_only(true).weight(0)).await?;
    let keys = (0..KEYS).map(|number| format!("user:{number:04}")).collect();
    let caller = CallingNode { node, keys };
    write_result(&Ok(caller.node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&load::connect(&caller).await)?,
            BenchCommand::Load { outstanding, millis, timed } => {
                write_result(&load::load(&caller, outstanding, Duration::from_millis(millis), timed).await)?;
            }
            BenchCommand::Control { copied } => write_result(&control::measure(&caller.node, copied).await)?,
            BenchCommand::Flood { millis } => {
                write_result(&flood::flood(&caller, Duration::from_millis(millis)).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn start_node(builder: tumen::Builder) -> Result<Node, OrderError> {
    let builder = builder.listen("127.0.0.1:0").partitions(64).replication(1).min_nodes(2).env();
    let builder = builder.worker::<EchoWorker>(|w| w.handles::<Echo>().handles::<Discard>());
    Ok(builder.start().await?)
}

/// The calling node and the keys that it calls.
#[derive(Clone)]
pub(super) struct CallingNode {
    pub(super) node: Node,
    keys: Arc<[String]>,
}

impl CallingNode {
    /// The key for a number.
    pub(super) fn key(&self, number: u64) -> &str {
        &self.keys[number as usize % self.keys.len()]
    }

    /// Calls with its own deadline. A call that may have taken effect is not retried.
    pub(super) async fn call_within<M: Message>(
        &self,
        number: u64,
        message: M,
        within: Duration,
    ) -> Outcome<M::Reply> {
        let options = CallOptions { within, ..CallOptions::default() };
        self.node.call_with(self.key(number), message, options).await
    }
}

impl Caller for CallingNode {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        let sent = Echo([number; 8]);
        match self.node.call(self.key(number), sent).await {
            Ok(echo) if echo == sent => Ok(()),
            Ok(_) => Err(OrderError::UnexpectedReply),
            Err(err) => Err(err.into()),
        }
    }
}
