//! The orders of `bench children` for a set of shards, which the caller carries out.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tumen::Node;
use tumen::names::echo::{Echo, Say};
use tumen::shards::{ShardSet, ShardStatus};
use tumen_actors::task;
use tumen_demo::millis;

use crate::bench::names::NODES;
use crate::bench::names::client::{WITHIN, kill_process};
use crate::bench::order_error::OrderError;

/// Name of the set. It has no shards until the first resize.
pub(in crate::bench) const SET: &str = "echoes";
/// Pause before a failed call is repeated, and between two looks at the set.
const RETRY_AFTER: Duration = Duration::from_millis(5);

/// Resizes the set. Returns the milliseconds from the request until each shard has replied.
pub(in crate::bench) async fn resize(node: &Node, count: u32) -> Result<f64, OrderError> {
    wait_until_even(node).await?;

    let begun = Instant::now();
    node.admin().resize(SET, count).await?;
    wait_for_replies(node, (0..count).collect(), "").await?;
    Ok(millis(begun.elapsed()))
}

/// Kills a process. Returns the milliseconds until each of its shards has replied from another node.
pub(in crate::bench) async fn kill(node: &Node, process: u32) -> Result<f64, OrderError> {
    let victim = format!("node-{process}");
    let shards = wait_until_even(node).await?.shards;
    let affected = shards.iter().filter(|shard| shard.node.as_ref() == Some(&victim));
    let affected: Vec<u32> = affected.map(|shard| shard.index).collect();
    if affected.is_empty() {
        return Err(OrderError::Failed(format!("{victim} runs no shard")));
    }

    let begun = Instant::now();
    kill_process(process)?;
    wait_for_replies(node, affected, &victim).await?;
    Ok(millis(begun.elapsed()))
}

async fn wait_until_even(node: &Node) -> Result<ShardSet, OrderError> {
    let begun = Instant::now();
    while begun.elapsed() < WITHIN {
        if let Some(set) = node.admin().shard_set(SET)
            && is_even(&set)
        {
            return Ok(set);
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
    Err(OrderError::Failed(format!("the shards are not even after {WITHIN:?}")))
}

fn is_even(set: &ShardSet) -> bool {
    let mut by_node = BTreeMap::<_, u32>::new();
    for shard in set.shards.iter().filter(|shard| shard.status == ShardStatus::Running) {
        *by_node.entry(&shard.node).or_default() += 1;
    }

    let share_max = set.count.div_ceil(NODES as u32);
    let all_run = set.waits_for.is_none() && !set.is_resizing && by_node.values().sum::<u32>() == set.count;
    all_run && by_node.values().all(|count| *count <= share_max)
}

async fn wait_for_replies(node: &Node, indexes: Vec<u32>, previous_node: &str) -> Result<(), OrderError> {
    let waits = indexes.into_iter().map(|index| wait_for_reply(node, index, previous_node));
    task::join_all(waits).await.into_iter().collect()
}

async fn wait_for_reply(node: &Node, index: u32, previous_node: &str) -> Result<(), OrderError> {
    let begun = Instant::now();
    loop {
        match node.shard_at::<Echo>(SET, index).call(Say { text: String::new() }).await {
            Ok(reply) if reply.node != previous_node => return Ok(()),
            _ if begun.elapsed() < WITHIN => tokio::time::sleep(RETRY_AFTER).await,
            Ok(_) => {
                return Err(OrderError::Failed(format!("shard {index} still replies from {previous_node}")));
            }
            Err(err) => return Err(err.into()),
        }
    }
}
