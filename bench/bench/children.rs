//! `bench children`: start rate, and the time without replies after the death of a child's node, during a move or a resize.
//!
//! ```text
//! caller ══ start_child, 1,024 concurrently ══▶ three nodes
//! caller ── kill -9 ▶ a node;  ══ call ══▶ each child that ran there, until it replies from another node
//! caller ── resize ▶ a set;    ══ call ══▶ each of its shards
//! ```

pub(in crate::bench) mod shards;

use serde::Serialize;

use super::measuring::{median, print_step, round_to_hundredths};
use super::names::{NODES, ThreeNodes};
use super::processes::ProcessError;
use super::protocol::BenchCommand;

/// Number of singletons. Each kill measures one of them.
const SINGLETONS: u64 = 48;
/// Approximate number of children on a node whose death affects all of them.
const CHILDREN: u64 = 1_000;
/// Number of timed starts.
const STARTS: u64 = 10_000;
/// Number of concurrent starts.
const OUTSTANDING: usize = 1024;
/// Number of kills for each of the two singleton cases.
const KILLS: usize = 7;
/// Number of kills of a node with about a thousand children.
const MANY_KILLS: usize = 5;
/// Number of moves of a child.
const MOVES: u64 = 20;
/// Sizes of the set of shards.
const SHARD_COUNTS: [u32; 2] = [100, 1_000];
/// Number of resizes, and of kills, at each size.
const SHARD_ROUNDS: usize = 3;

/// Results. Times are in milliseconds. `None`, and `null` in JSON, is a case that did not occur in this run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Figures {
    /// Starts per second.
    pub(crate) starts_per_s: f64,
    /// Median time from the kill of a singleton's node to its first reply from another node.
    pub(crate) singleton_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) singleton_worst_ms: Option<f64>,
    /// Median of the same time if the primary of the singleton's directory died as well.
    pub(crate) with_directory_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) with_directory_worst_ms: Option<f64>,
    /// Number of children on the killed node, one of three.
    pub(crate) children: u64,
    /// Median time from the kill until all of them reply from other nodes.
    pub(crate) children_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) children_worst_ms: Option<f64>,
    /// Median, over all moves, of the longest wait for a reply during an orderly move.
    pub(crate) move_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) move_worst_ms: Option<f64>,
    /// The pauses of a set of shards, by its size.
    pub(crate) shards: Vec<ShardFigures>,
}

/// Pauses of a set of shards, in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct ShardFigures {
    /// Number of shards.
    pub(crate) count: u32,
    /// Median time from the request for a resize by one until each shard has replied.
    pub(crate) resize_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) resize_worst_ms: Option<f64>,
    /// Median time from the kill of one of three nodes until each of its shards has replied from another one.
    pub(crate) failover_ms: Option<f64>,
    /// Maximum of the same times.
    pub(crate) failover_worst_ms: Option<f64>,
}

/// Runs the benchmark.
///
/// # Errors
/// A process cannot be started, or it fails.
pub(crate) fn measure() -> Result<Figures, ProcessError> {
    let mut figures = Figures::default();
    print_step("starting processes");
    let mut nodes = ThreeNodes::start()?;
    let start = |nodes: &mut ThreeNodes, from, count| {
        nodes.caller.execute::<f64>(&BenchCommand::Start { from, count, outstanding: OUTSTANDING })
    };

    print_step("starting children");
    start(&mut nodes, 0, SINGLETONS)?;

    let mut moves = Vec::new();
    for child in 0..MOVES {
        moves.push(nodes.caller.execute::<f64>(&BenchCommand::Move { child })?);
    }
    (figures.move_ms, figures.move_worst_ms) = median_and_max(&moves);

    let mut singleton_times = Vec::new();
    let mut with_directory_times = Vec::new();
    for _ in 0..20 * KILLS {
        if singleton_times.len() >= KILLS && with_directory_times.len() >= KILLS {
            break;
        }
        let Some((child, victim, directory_dies)) =
            find_victim(&mut nodes, singleton_times.len() < KILLS, with_directory_times.len() < KILLS)?
        else {
            break;
        };

        print_step(if directory_dies {
            "killing the node of a singleton and of its directory"
        } else {
            "killing the node of a singleton"
        });
        let (_, ms): (u64, f64) = kill_and_replace(&mut nodes, victim, child, 1)?;
        if directory_dies { with_directory_times.push(ms) } else { singleton_times.push(ms) }
    }

    (figures.singleton_ms, figures.singleton_worst_ms) = median_and_max(&singleton_times);
    (figures.with_directory_ms, figures.with_directory_worst_ms) = median_and_max(&with_directory_times);
    drop(nodes);

    let mut all = Vec::new();
    for _ in 0..MANY_KILLS {
        // Each round uses a new cluster, because after a kill the remaining nodes would run more than their share.
        let mut nodes = ThreeNodes::start()?;
        start(&mut nodes, 0, NODES as u64 * CHILDREN)?;
        let (moved, ms): (u64, f64) = kill_and_replace(&mut nodes, 0, 0, NODES as u64 * CHILDREN)?;
        print_step(&format!("{moved} children reply again after {ms:.1} ms"));
        all.push((ms, moved as f64));
    }

    figures.children = median(all.iter().map(|(_, moved)| *moved)) as u64;
    let all: Vec<f64> = all.into_iter().map(|(ms, _)| ms).collect();
    (figures.children_ms, figures.children_worst_ms) = median_and_max(&all);

    for count in SHARD_COUNTS {
        figures.shards.push(measure_shards(count)?);
    }

    let mut nodes = ThreeNodes::start()?;
    let took = start(&mut nodes, 0, STARTS)?;
    figures.starts_per_s = (STARTS as f64 / took).round();
    Ok(figures)
}

fn measure_shards(count: u32) -> Result<ShardFigures, ProcessError> {
    print_step(&format!("resizing a set of {count} shards, and killing its nodes"));
    let mut resizes = Vec::new();
    let mut failovers = Vec::new();

    for _ in 0..SHARD_ROUNDS {
        let mut nodes = ThreeNodes::start()?;
        nodes.caller.execute::<f64>(&BenchCommand::Resize { count: count - 1 })?;
        resizes.push(nodes.caller.execute::<f64>(&BenchCommand::Resize { count })?);

        let process = nodes.others[0].id();
        failovers.push(nodes.caller.execute::<f64>(&BenchCommand::KillShards { process })?);
    }

    let (resize_ms, resize_worst_ms) = median_and_max(&resizes);
    let (failover_ms, failover_worst_ms) = median_and_max(&failovers);
    Ok(ShardFigures { count, resize_ms, resize_worst_ms, failover_ms, failover_worst_ms })
}

/// Returns a child on a node that can be killed, that node, and whether it also has the primary of the child's directory.
fn find_victim(
    nodes: &mut ThreeNodes,
    wants_separate: bool,
    wants_shared: bool,
) -> Result<Option<(u64, usize, bool)>, ProcessError> {
    for child in 0..SINGLETONS {
        let (runs, directory): (String, String) = nodes.caller.execute(&BenchCommand::Where { child })?;
        let victim = nodes.others.iter().position(|other| runs == format!("node-{}", other.id()));
        let directory_dies = runs == directory;
        let is_wanted = if directory_dies { wants_shared } else { wants_separate };
        if is_wanted && let Some(victim) = victim {
            return Ok(Some((child, victim, directory_dies)));
        }
    }
    Ok(None)
}

/// Kills a node, waits until its children reply from other nodes, and starts a replacement.
fn kill_and_replace(
    nodes: &mut ThreeNodes,
    victim: usize,
    from: u64,
    count: u64,
) -> Result<(u64, f64), ProcessError> {
    let process = nodes.others[victim].id();
    let outcome = nodes.caller.execute(&BenchCommand::Kill { process, from, count })?;
    let address = nodes.address.clone();
    nodes.others[victim] = ThreeNodes::join(&address)?;
    nodes.connect()?;
    Ok(outcome)
}

/// The median and the maximum.
fn median_and_max(times: &[f64]) -> (Option<f64>, Option<f64>) {
    let times = || times.iter().copied();
    let worst = times().max_by(f64::total_cmp);
    (worst.map(|_| round_to_hundredths(median(times()))), worst.map(round_to_hundredths))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_that_did_not_occur_has_no_time() {
        assert_eq!(median_and_max(&[]), (None, None));
        assert_eq!(median_and_max(&[3.0, 1.0, 2.004]), (Some(2.0), Some(3.0)));
    }
}
