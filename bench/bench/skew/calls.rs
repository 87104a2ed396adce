//! The calls of `bench skew`. They begin at a fixed rate, whether or not replies come.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use tumen::Node;
use tumen_actors::task;
use tumen_core::NodeName;
use tumen_core::random::SeededRng;

use super::NODES;
use super::nodes::{Actors, Load, call};
use crate::bench::measuring::{millis, round_to_hundredths};
use crate::bench::order_error::OrderError;

pub(super) const KEYS: usize = 300;
const ZIPF_EXPONENT: f64 = 1.1;
/// The calls need this share of the capacity of five nodes.
const UTILISATION: f64 = 0.72;

/// What the caller has seen.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// Number of children, or of partitions with a key.
    pub(super) units: usize,
    pub(super) seconds: Vec<Second>,
}

/// The calls that began in one second, and the places at its end.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Second {
    pub(super) made: u32,
    pub(super) answered: u32,
    /// Sum of the replies' latencies.
    pub(super) took_ms: u64,
    pub(super) moves: usize,
    pub(super) busiest_to_bound: f64,
}

/// The last known node of each child or partition.
type Places = BTreeMap<String, NodeName>;

pub(super) fn key(number: usize) -> String {
    format!("key-{number}")
}

/// The share of the calls for each rank.
pub(super) fn shares() -> Vec<f64> {
    let weights: Vec<f64> = (1..=KEYS).map(|rank| (rank as f64).powf(-ZIPF_EXPONENT)).collect();
    let sum: f64 = weights.iter().sum();
    weights.iter().map(|weight| weight / sum).collect()
}

pub(super) async fn run(node: &Node, load: Load) -> Result<Record, OrderError> {
    let [_, shifted_at, ended_at] = load.marks();
    let micros = (1e6 * UTILISATION * NODES as f64 / f64::from(load.rate)) as u64;
    let shares = shares();
    let mut by_rank: Vec<String> = (0..KEYS).map(key).collect();
    let mut rng = SeededRng(1);
    let mut places = Places::new();
    let mut seconds = Vec::new();
    let mut calls = Vec::new();

    let begun = Instant::now();
    for second in 0..ended_at {
        if second == shifted_at {
            by_rank.rotate_left(KEYS / 2);
        }
        for number in 0..load.rate {
            let due =
                begun + Duration::from_secs(second as u64) + Duration::from_secs(number.into()) / load.rate;
            sleep_until(due).await;
            let key = by_rank[draw_rank(&mut rng, &shares)].clone();
            let node = node.clone();
            let answer =
                async move { call(&node, load.actors, key, micros).await.ok().map(|()| due.elapsed()) };
            calls.push((second, task::spawn(answer)));
        }
        seconds.push(Second { made: load.rate, ..read_places(node, load.actors, &by_rank, &mut places)? });
    }

    for (second, call) in calls {
        if let Some(took) = call.await? {
            seconds[second].answered += 1;
            seconds[second].took_ms += millis(took);
        }
    }
    Ok(Record { units: places.len(), seconds })
}

fn draw_rank(rng: &mut SeededRng, shares: &[f64]) -> usize {
    let mut left = rng.draw() as f64 / u64::MAX as f64;
    for (rank, share) in shares.iter().enumerate() {
        left -= share;
        if left < 0.0 {
            return rank;
        }
    }
    0
}

/// The balance follows from the known shares, so it doesn't rely on what tumen measures.
fn read_places(
    node: &Node,
    actors: Actors,
    by_rank: &[String],
    places: &mut Places,
) -> Result<Second, OrderError> {
    let mut moves = 0;
    let mut of_units: BTreeMap<String, f64> = BTreeMap::new();
    for (key, share) in by_rank.iter().zip(shares()) {
        let (unit, host) = if actors == Actors::Children {
            (key.clone(), node.lookup(key).ok().flatten().map(|found| found.node.node))
        } else {
            let partition = node.partition_for_key(key)?;
            (partition.name, partition.primary_node)
        };
        if let Some(host) = host {
            moves +=
                usize::from(places.insert(unit.clone(), host.clone()).is_some_and(|former| former != host));
        }
        *of_units.entry(unit).or_default() += share;
    }

    let mut of_nodes: BTreeMap<&NodeName, f64> = BTreeMap::new();
    for (unit, host) in &*places {
        *of_nodes.entry(host).or_default() += of_units[unit];
    }
    let bound = of_units.into_values().fold(1.0 / NODES as f64, f64::max);
    let busiest = of_nodes.into_values().fold(0.0, f64::max);
    Ok(Second { moves, busiest_to_bound: round_to_hundredths(busiest / bound), ..Second::default() })
}
