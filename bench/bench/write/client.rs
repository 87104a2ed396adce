//! The process that writes: a fourth node of the cluster, without replicas, so that every call leaves its process.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tumen::Node;
use tumen::kv::{Put, Value};

use crate::bench::load::{self, Caller};
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, write_result};

/// Number of keys: large enough to cover all partitions, and constant so that memory is bounded.
pub(super) const KEYS: usize = 16_384;
/// Length of a value in bytes.
pub(super) const VALUE_LEN: usize = 64;

/// The calling node and the keys that it writes.
#[derive(Clone)]
struct Writer {
    node: Node,
    keys: Arc<[Bytes]>,
}

/// Joins the node at `to`, then carries out orders.
pub(in crate::bench) async fn run_commands(
    to: &str,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let node = Node::builder("bench", "client")
        .memory_only(true)
        .listen("127.0.0.1:0")
        .join([to])
        .weight(0)
        .env()
        .kv();
    let node = node.start().await?;
    let keys = (0..KEYS).map(|number| Bytes::from(format!("user:{number:05}"))).collect();
    let writer = Writer { node, keys };
    write_result(&Ok(writer.node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&load::connect(&writer).await)?,
            BenchCommand::Load { outstanding, millis, timed } => {
                let time = Duration::from_millis(millis);
                write_result(&load::load(&writer, outstanding, time, timed).await)?;
            }
            BenchCommand::Many { outstanding, count } => {
                write_result(&write_many(&writer, outstanding, count).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

impl Caller for Writer {
    async fn call(&self, number: u64) -> Result<(), OrderError> {
        let key = &self.keys[number as usize % self.keys.len()];
        let mut bytes = [7; VALUE_LEN];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        let value = Value { bytes: Bytes::copy_from_slice(&bytes), content_type: String::new() };
        let put = Put { key: key.clone(), value };
        self.node.call(key, put).await?;
        Ok(())
    }
}

/// Writes `count` times. Returns the duration in seconds.
async fn write_many(writer: &Writer, outstanding: usize, count: u64) -> Result<f64, OrderError> {
    let write = |writer: Writer, number| async move { writer.call(number).await };
    load::for_each_number(writer, 0..count, outstanding, write).await
}
