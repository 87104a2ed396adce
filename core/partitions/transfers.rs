//! Limits for state transfers between nodes, so that they do not slow down the partitions' normal work.
//!
//! ```text
//! requested ─▶ waiting, oldest first ──both nodes have room──▶ running ──▶ finished
//!                                                                │ ▲
//!                                                  Bucket: bytes └─┘ within the rate limit
//! ```
//!
//! [`TransferQueue`] decides which transfers may run, and [`TokenBucket`] how many bytes may be sent now. Both are
//! deterministic: the same calls at the same moments give the same results.

pub mod messages;
pub mod progress;
pub mod window;

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::SortedMap;
use crate::ids::{NodeName, PartitionId};
use crate::mark;
use crate::time::MonotonicTime;

/// Maximum numbers of concurrent transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Transfers from one node. Default 2, at least 1.
    pub from_node_max: u32,
    /// Transfers to one node. Default 2, at least 1.
    pub to_node_max: u32,
    /// Transfers in the whole cluster. Default 16, at least 1.
    pub total_max: u32,
}

impl Limits {
    /// Limits of one node in a cluster with this number of nodes. There is no counter for the whole cluster. Instead,
    /// each node takes its share of `total_max`, at least one. The total stays within `total_max` as long as the
    /// cluster has no more nodes than that.
    #[must_use]
    pub fn share_of(self, nodes: u32) -> Self {
        let share = (self.total_max / nodes.max(1)).max(1);
        Self { from_node_max: self.from_node_max.min(share), ..self }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self { from_node_max: 2, to_node_max: 2, total_max: 16 }
    }
}

/// Number of later transfers that may overtake a waiting transfer. After that, its nodes are reserved for it.
const OVERTAKEN_MAX: u32 = 8;

/// One transfer of one partition's state between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Handover {
    /// The partition.
    pub partition: PartitionId,
    /// The sending node.
    pub from: NodeName,
    /// The receiving node.
    pub to: NodeName,
}

/// Progress of one transfer, for display.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferProgress {
    /// The transfer.
    pub handover: Handover,
    /// Time of the request.
    pub requested_at: MonotonicTime,
    /// Time of the start. `None`: it waits.
    pub started_at: Option<MonotonicTime>,
    /// Number of bytes that have arrived.
    pub bytes_done: u64,
    /// Total number of bytes, if known.
    pub bytes_total: Option<u64>,
}

#[derive(Clone, Debug)]
struct WaitingTransfer {
    handover: Handover,
    requested_at: MonotonicTime,
    overtaken: u32,
}

/// Queue of running and waiting transfers.
///
/// The oldest transfer that can run starts first. A transfer whose nodes are busy does not block others. After eight
/// younger ones started before it, its nodes are kept free for it.
#[derive(Clone, Debug)]
pub struct TransferQueue {
    limits: Limits,
    waiting: VecDeque<WaitingTransfer>,
    running: SortedMap<Handover, TransferProgress>,
}

impl TransferQueue {
    /// Creates an empty queue. Limits of zero count as one.
    pub fn new(limits: Limits) -> Self {
        let limits = Limits {
            from_node_max: limits.from_node_max.max(1),
            to_node_max: limits.to_node_max.max(1),
            total_max: limits.total_max.max(1),
        };
        Self { limits, waiting: VecDeque::new(), running: SortedMap::new() }
    }

    /// Requests a transfer, unless it is already running or waiting. Returns the transfers that may start now, the
    /// oldest first.
    pub fn handle_requested(&mut self, now: MonotonicTime, handover: Handover) -> Vec<Handover> {
        if !self.running.contains_key(&handover) && !self.waiting.iter().any(|w| w.handover == handover) {
            self.waiting.push_back(WaitingTransfer { handover, requested_at: now, overtaken: 0 });
        }
        self.start(now)
    }

    /// Updates the progress of a transfer. `bytes_total` is the size, if known.
    pub fn handle_progress(&mut self, handover: &Handover, bytes_done: u64, bytes_total: Option<u64>) {
        if let Some(progress) = self.running.get_mut(handover) {
            progress.bytes_done = progress.bytes_done.max(bytes_done);
            progress.bytes_total = bytes_total.or(progress.bytes_total);
        }
    }

    /// A transfer was completed, abandoned or is no longer needed. Returns the transfers that may start now.
    pub fn handle_ended(&mut self, now: MonotonicTime, handover: &Handover) -> Vec<Handover> {
        self.running.remove(handover);
        self.waiting.retain(|waiting| waiting.handover != *handover);
        self.start(now)
    }

    /// Changes the limits. Running transfers continue. Returns the transfers that may start now.
    pub fn handle_limits(&mut self, now: MonotonicTime, limits: Limits) -> Vec<Handover> {
        self.limits = Self::new(limits).limits;
        self.start(now)
    }

    /// True if the transfer is running.
    pub fn is_running(&self, handover: &Handover) -> bool {
        self.running.contains_key(handover)
    }

    /// Number of running transfers.
    pub fn running_len(&self) -> usize {
        self.running.len()
    }

    /// Number of waiting transfers.
    pub fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    /// Progress of all transfers: first the running ones, then the waiting ones in their order.
    pub fn progress(&self) -> impl Iterator<Item = TransferProgress> {
        let waiting_progress = |waiting: &WaitingTransfer| TransferProgress {
            handover: waiting.handover.clone(),
            requested_at: waiting.requested_at,
            started_at: None,
            bytes_done: 0,
            bytes_total: None,
        };
        self.running.values().cloned().chain(self.waiting.iter().map(waiting_progress))
    }

    fn start(&mut self, now: MonotonicTime) -> Vec<Handover> {
        let mut load = Load::of(self.running.keys());
        let mut started = Vec::new();
        let mut overtaken = Vec::new();
        for (at, waiting) in self.waiting.iter().enumerate() {
            if load.total + started.len() as u32 >= self.limits.total_max {
                break;
            }
            if load.has_capacity(&self.limits, &waiting.handover) {
                load.add(&waiting.handover);
                started.push(at);
            } else {
                overtaken.push((at, started.len()));
                // The transfer has waited long enough, so younger ones leave its nodes free.
                if waiting.overtaken >= OVERTAKEN_MAX {
                    mark!("transfer: its nodes are kept free after a long wait");
                    load.reserve(&self.limits, &waiting.handover);
                }
            }
        }

        for (at, before) in overtaken {
            self.waiting[at].overtaken += (started.len() - before) as u32;
        }

        let mut handovers = Vec::new();
        for at in started.into_iter().rev() {
            let Some(WaitingTransfer { handover, requested_at, .. }) = self.waiting.remove(at) else {
                continue;
            };
            let progress = TransferProgress {
                handover: handover.clone(),
                requested_at,
                started_at: Some(now),
                bytes_done: 0,
                bytes_total: None,
            };
            self.running.insert(handover.clone(), progress);
            handovers.push(handover);
        }
        handovers.reverse();
        handovers
    }
}

/// Number of transfers from and to each node.
struct Load {
    from: SortedMap<NodeName, u32>,
    to: SortedMap<NodeName, u32>,
    total: u32,
}

impl Load {
    fn of<'a>(running: impl Iterator<Item = &'a Handover>) -> Self {
        let mut load = Self { from: SortedMap::new(), to: SortedMap::new(), total: 0 };
        for handover in running {
            load.add(handover);
            load.total += 1;
        }
        load
    }

    fn add(&mut self, handover: &Handover) {
        *self.from.entry(handover.from.clone()).or_insert(0) += 1;
        *self.to.entry(handover.to.clone()).or_insert(0) += 1;
    }

    /// Counts the nodes of a waiting transfer as full.
    fn reserve(&mut self, limits: &Limits, handover: &Handover) {
        self.from.insert(handover.from.clone(), limits.from_node_max);
        self.to.insert(handover.to.clone(), limits.to_node_max);
    }

    fn has_capacity(&self, limits: &Limits, handover: &Handover) -> bool {
        let of = |counts: &SortedMap<NodeName, u32>, node| counts.get(node).copied().unwrap_or(0);
        of(&self.from, &handover.from) < limits.from_node_max
            && of(&self.to, &handover.to) < limits.to_node_max
    }
}

/// Rate limit for the bytes of state transfers that leave a node: a token bucket in whole bytes.
///
/// The rate holds over any period longer than a burst. Unused tokens are saved only up to one burst.
#[derive(Clone, Debug)]
pub struct TokenBucket {
    /// `None`: no limit.
    bytes_per_second: Option<u64>,
    burst: u64,
    tokens: u64,
    /// Fraction of a token, in bytes times nanoseconds per second.
    fraction: u64,
    filled_at: MonotonicTime,
}

const NANOS: u128 = 1_000_000_000;

/// Permission for a sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// Send this number of bytes now. They are deducted from the bucket.
    Now(u64),
    /// Ask again at this time, not earlier.
    At(MonotonicTime),
}

impl TokenBucket {
    /// Creates a full bucket. `bytes_per_second` is `None` for no limit, and zero counts as one. `burst` is the maximum
    /// number of bytes that may be sent together, at least 1.
    pub fn new(now: MonotonicTime, bytes_per_second: Option<u64>, burst: u64) -> Self {
        let burst = burst.max(1);
        let bytes_per_second = bytes_per_second.map(|rate| rate.max(1));
        Self { bytes_per_second, burst, tokens: burst, fraction: 0, filled_at: now }
    }

    /// Requests permission for `wanted` bytes, at least 1. The bucket grants all available bytes up to `wanted`, once
    /// it has the smaller of `wanted` and half a burst. Until then it returns the time at which it will have them.
    pub fn take(&mut self, now: MonotonicTime, wanted: u64) -> Allowance {
        let Some(rate) = self.bytes_per_second else { return Allowance::Now(wanted) };
        self.fill(now);
        let enough = wanted.max(1).min(self.burst.div_ceil(2));
        if self.tokens >= enough {
            let taken = self.tokens.min(wanted.max(1));
            self.tokens -= taken;
            return Allowance::Now(taken);
        }
        let missing = u128::from(enough - self.tokens) * NANOS - u128::from(self.fraction);
        let nanos = missing.div_ceil(u128::from(rate));
        Allowance::At(now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }

    fn fill(&mut self, now: MonotonicTime) {
        let elapsed = now.since(self.filled_at).as_nanos();
        self.filled_at = self.filled_at.max(now);
        let Some(rate) = self.bytes_per_second else { return };
        let grown = elapsed * u128::from(rate) + u128::from(self.fraction);
        let tokens = u128::from(self.tokens) + grown / NANOS;
        if tokens >= u128::from(self.burst) {
            self.tokens = self.burst;
            self.fraction = 0;
        } else {
            self.tokens = tokens as u64;
            self.fraction = (grown % NANOS) as u64;
        }
    }
}

#[cfg(test)]
mod tests;
