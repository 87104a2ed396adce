//! One node of `bench config`, which carries out orders.

use std::hint::black_box;
use std::path::PathBuf;
use std::time::Instant;

use tokio::sync::mpsc;
use tumen::Node;

use crate::bench::load::for_each_number;
use crate::bench::measuring::Percentiles;
use crate::bench::order_error::OrderError;
use crate::bench::protocol::{BenchCommand, reject, write_result};

/// Number of rounds of reads.
const READ_ROUNDS: usize = 7;

/// Data directory of the node in this process.
pub(in crate::bench) fn data_dir_of(process: u32) -> PathBuf {
    std::env::temp_dir().join(format!("tumen-bench-config-{process}"))
}

/// Founds a cluster, or joins the node at `to`, then carries out orders.
pub(in crate::bench) async fn run_commands(
    to: Option<String>,
    mut commands: mpsc::UnboundedReceiver<BenchCommand>,
) -> Result<(), OrderError> {
    let name = to.as_ref().map_or_else(|| "node-1".to_owned(), |_| format!("node-{}", std::process::id()));
    let builder =
        Node::builder("bench", name).listen("127.0.0.1:0").data_dir(data_dir_of(std::process::id()));
    let builder = match to {
        Some(to) => builder.join([to]),
        None => builder,
    };
    let node = builder.start().await?;

    write_result(&Ok(node.address()))?;
    while let Some(command) = commands.recv().await {
        match command {
            BenchCommand::Connect => write_result(&node.ready().await.map_err(OrderError::from))?,
            BenchCommand::Set { count } => write_result(&time_sets(&node, count).await)?,
            BenchCommand::SetMany { count, outstanding } => {
                let set = |node: Node, number| async move { set_one(&node, number).await };
                write_result(&for_each_number(&node, 0..count, outstanding, set).await)?;
            }
            BenchCommand::ReadConfig { keys, times, parsed } => {
                write_result(&time_reads(&node, keys, times, parsed).await)?;
            }
            other => reject(other)?,
        }
    }
    Ok(())
}

async fn set_one(node: &Node, number: u64) -> Result<(), OrderError> {
    node.cluster_config().set("bench/set", number).await?;
    Ok(())
}

/// Writes a value `count` times, sequentially.
async fn time_sets(node: &Node, count: u64) -> Result<Percentiles, OrderError> {
    let mut times = Vec::new();
    for number in 0..count {
        let begun = Instant::now();
        set_one(node, number).await?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    Ok(Percentiles::of(times))
}

/// Median time to read one of `keys` keys, in nanoseconds.
async fn time_reads(node: &Node, keys: u64, times: u64, parsed: bool) -> Result<f64, OrderError> {
    let all: Vec<String> = (0..keys).map(|number| format!("bench/switch/{number:04}")).collect();
    for (number, key) in all.iter().enumerate() {
        if node.cluster_config().value(key)?.is_none() {
            node.cluster_config().set(key, number % 2 == 0).await?;
        }
    }
    let mut rounds = Vec::new();
    for _ in 0..READ_ROUNDS {
        rounds.push(read_round(node, &all, times, parsed)?);
    }
    rounds.sort_by(f64::total_cmp);
    Ok(rounds[READ_ROUNDS / 2])
}

fn read_round(node: &Node, all: &[String], times: u64, parsed: bool) -> Result<f64, OrderError> {
    let begun = Instant::now();
    let mut at = 0;
    let mut found = 0_u64;
    for _ in 0..times {
        // The stride visits all keys in an order that defeats the caches.
        at = (at + 79) % all.len();
        let key = black_box(&*all[at]);
        found += if parsed {
            u64::from(matches!(node.cluster_config().get::<bool>(key), Ok(Some(_))))
        } else {
            u64::from(black_box(node.cluster_config().value(key)).is_ok_and(|it| it.is_some()))
        };
    }
    let took = begun.elapsed().as_nanos() as f64 / times as f64;
    if found == times {
        Ok(took)
    } else {
        Err(OrderError::Failed(format!("{} of {times} reads found nothing", times - found)))
    }
}
