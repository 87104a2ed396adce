//! The `rendezvous` strategy: every node draws a number for every partition, and the best draws win.
//!
//! It needs no previous layout and moves little, but does not limit the imbalance. `Balanced` does.
//!
//! With weights the draw is `−log₂(hash) ÷ weight`, and the smallest one wins (Thaler and Ravishankar, 1998; weighted
//! form by Schindelhauer and Schomaker). The logarithm uses a table of whole numbers, because floats could be rounded
//! differently on different machines.

use crate::assignment::live_nodes::{LiveNodes, UNCAPPED_ZONE};
use crate::assignment::{AssignError, Layout, Problem, Strategy};
use crate::random::mix;

/// Rendezvous hashing (highest random weight), with support for weights and zones.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rendezvous;

impl Strategy for Rendezvous {
    fn name(&self) -> &str {
        "rendezvous"
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        let live = LiveNodes::of(problem)?;
        let hashes = live.hashes();
        let wanted = live.replicas_per_partition as usize;
        let equal = live.nodes.windows(2).all(|pair| pair[0].weight == pair[1].weight);
        let mut best: Vec<Ranked> = Vec::with_capacity(wanted + 1);
        let mut row = Vec::with_capacity(wanted);
        Ok(live.build_layout(problem.partitions, |partition, layout| {
            best.clear();
            let salt = mix(u64::from(partition), 2);
            let mut limit = NO_LIMIT;
            for (number, hash) in (0..).zip(&hashes) {
                let draw = mix(*hash, salt);
                // With equal weights the logarithm does not change the order of the draws, so it is omitted.
                let weight = if equal { 0 } else { live.nodes[number as usize].weight };
                let Some(new) = Draw::below(limit, draw, weight) else { continue };
                insert_draw(&live, &mut best, Ranked { draw: new, node: number });
                limit = best.get(wanted - 1).map_or(NO_LIMIT, |worst| worst.draw);
            }
            row.clear();
            row.extend(best.iter().map(|ranked| ranked.node));
            live.put_primary_first(&mut row);
            layout.push_row(&row);
        }))
    }
}

/// Smaller is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Draw {
    cost: u64,
    draw: u64,
}

/// A node with its draw. The node's number breaks a tie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ranked {
    draw: Draw,
    node: u32,
}

const NO_LIMIT: Draw = Draw { cost: u64::MAX, draw: u64::MAX };

impl Draw {
    /// Draw of a node, if it is better than the limit. With weight zero only the draw decides.
    fn below(limit: Self, draw: u64, weight: u32) -> Option<Self> {
        let mut new = Self { cost: 0, draw: !draw };
        if weight > 0 {
            // 62 bits of integer and fraction. The multiplication is faster than a division, which most nodes then do
            // not need.
            let log = neg_log2(draw) << 20;
            if u128::from(log) >= (u128::from(limit.cost) + 1) * u128::from(weight) {
                return None;
            }
            new.cost = log / u64::from(weight);
        }
        (new < limit).then_some(new)
    }
}

/// Keeps the best draws in order, at most the wanted number, and at most the permitted number in one zone.
fn insert_draw(live: &LiveNodes<'_>, best: &mut Vec<Ranked>, new: Ranked) {
    let at = best.partition_point(|held| *held < new);
    best.insert(at, new);
    let zone = |node: u32| live.zones[node as usize];
    if zone(new.node) != UNCAPPED_ZONE {
        let same = |held: &Ranked| zone(held.node) == zone(new.node);
        if best.iter().filter(|held| same(held)).count() > live.zone_cap as usize
            && let Some(worst) = best.iter().rposition(same)
        {
            best.remove(worst);
        }
    }
    best.truncate(live.replicas_per_partition as usize);
}

/// Number of steps in the table of logarithms, and of bits in a logarithm's fraction, both as exponents of two.
const STEPS_BITS: u32 = 8;
const FRACTION_BITS: u32 = 36;

/// −log₂(draw / 2⁶⁴) with [`FRACTION_BITS`] bits of fraction. Values between the points of the table are interpolated
/// linearly. The error is below 3 millionths, and the result never falls when the draw becomes smaller.
fn neg_log2(draw: u64) -> u64 {
    let draw = draw.max(1);
    let zeros = draw.leading_zeros();
    // The mantissa in [1, 2), without its leading bit.
    let mantissa = (draw << zeros) << 1;
    let step = (mantissa >> (64 - STEPS_BITS)) as usize;
    let fraction = (mantissa << STEPS_BITS) >> 32;
    let low = LOG2[step];
    let high = LOG2[step + 1];
    let log = low + (((high - low) * fraction) >> 32);
    (u64::from(zeros + 1) << FRACTION_BITS) - log
}

/// log₂(1 + i/256), with [`FRACTION_BITS`] bits of fraction.
static LOG2: [u64; (1 << STEPS_BITS) + 1] = log2_table();

const fn log2_table() -> [u64; (1 << STEPS_BITS) + 1] {
    let mut table = [0; (1 << STEPS_BITS) + 1];
    let mut step = 0;
    while step < 1 << STEPS_BITS {
        table[step] = log2_of((1 << 63) + ((step as u64) << (63 - STEPS_BITS)));
        step += 1;
    }
    table[1 << STEPS_BITS] = 1 << FRACTION_BITS;
    table
}

/// log₂(x / 2⁶³) for x in [2⁶³, 2⁶⁴), bit by bit: squaring doubles the logarithm.
const fn log2_of(x: u64) -> u64 {
    let mut x = x;
    let mut log = 0;
    let mut bit = 0;
    while bit < FRACTION_BITS {
        let square = (x as u128) * (x as u128);
        log <<= 1;
        if square >> 127 == 1 {
            log |= 1;
            x = (square >> 64) as u64;
        } else {
            x = (square >> 63) as u64;
        }
        bit += 1;
    }
    log
}
