//! Progress of the nodes that catch up: bytes left, rate, and time left.
//!
//! Each sender measures its own share. The node that serves an operator's request adds the shares up.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::messages::Shown;
use crate::SortedMap;
use crate::ids::NodeName;
use crate::time::MonotonicTime;

/// A rate is the mean over one to two of these periods.
const PERIOD: Duration = Duration::from_secs(5);
/// After a pause of this length, the measurement starts over.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// One sender's share of the transfers to one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    /// Number of partitions that are being sent or wait.
    partitions: u64,
    /// Number of them whose size is unknown, because their state is not serialised yet.
    waiting: u64,
    /// Number of bytes that remain to be sent for the partitions whose size is known.
    bytes_left: u64,
    /// Number of the state snapshots that began lately, and their total size in bytes.
    states: u64,
    states_len: u64,
    bytes_per_second: u64,
}

/// Progress of one node that receives replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// The node.
    pub node: NodeName,
    /// Number of partitions that it receives or waits for.
    pub partitions: u64,
    /// Estimated number of bytes that the node is missing. A waiting state counts with the mean size of the states
    /// before it.
    pub bytes_left: u64,
    /// Rate of the last 5 to 10 s.
    pub bytes_per_second: u64,
}

impl CatchUp {
    /// Adds up the parts of all senders. The result is sorted by node.
    pub fn sum(parts: impl IntoIterator<Item = (NodeName, Outgoing)>) -> Vec<Self> {
        let mut by_node: SortedMap<NodeName, Vec<Outgoing>> = SortedMap::new();
        for (node, part) in parts {
            by_node.entry(node).or_default().push(part);
        }
        let sum = |(node, parts): (NodeName, Vec<Outgoing>)| {
            let total = |of: fn(&Outgoing) -> u64| parts.iter().map(of).fold(0, u64::saturating_add);
            let state_len = total(|part| part.states_len) / total(|part| part.states).max(1);
            let waiting_len = state_len.saturating_mul(total(|part| part.waiting));
            Self {
                node,
                partitions: total(|part| part.partitions),
                bytes_left: total(|part| part.bytes_left).saturating_add(waiting_len),
                bytes_per_second: total(|part| part.bytes_per_second),
            }
        };
        by_node.into_iter().map(sum).filter(|sum| sum.partitions > 0).collect()
    }

    /// Estimated time until the node has caught up, in whole seconds. `None`: nothing was sent lately.
    pub fn seconds_left(&self) -> Option<u64> {
        (self.bytes_per_second > 0).then(|| self.bytes_left.div_ceil(self.bytes_per_second))
    }
}

/// Measures the transfers that this node sends to each other node.
#[derive(Debug, Default)]
pub struct Meters(SortedMap<NodeName, Meter>);

#[derive(Clone, Copy, Debug)]
struct Meter {
    /// Start of the previous and of the present period, each with the number of bytes in it.
    periods: [(MonotonicTime, u64); 2],
    last_at: MonotonicTime,
    states: u64,
    states_len: u64,
}

impl Meters {
    /// A state snapshot of `len` bytes begins.
    pub fn handle_state(&mut self, now: MonotonicTime, to: &NodeName, len: u64) {
        let meter = self.meter(now, to);
        meter.states += 1;
        meter.states_len += len;
    }

    /// Bytes of a state snapshot or of a backlog were sent.
    pub fn handle_sent(&mut self, now: MonotonicTime, to: &NodeName, len: u64) {
        let periods = &mut self.meter(now, to).periods;
        if now.since(periods[1].0) >= PERIOD {
            *periods = [periods[1], (now, 0)];
        }
        periods[1].1 += len;
    }

    /// This node's part for each receiver, given the transfers that it sends.
    pub fn outgoing(&self, now: MonotonicTime, transfers: &[Shown]) -> Vec<(NodeName, Outgoing)> {
        let mut parts = SortedMap::new();
        for (to, meter) in self.0.iter().filter(|(_, meter)| now.since(meter.last_at) < FORGET_AFTER) {
            let Meter { periods: [(since, earlier), (_, later)], states, states_len, .. } = *meter;
            let rate = u128::from(earlier + later) * 1000 / now.since(since).as_millis().max(100);
            let bytes_per_second = u64::try_from(rate).unwrap_or(u64::MAX);
            parts
                .insert(to.clone(), Outgoing { states, states_len, bytes_per_second, ..Outgoing::default() });
        }
        for transfer in transfers {
            let part = parts.entry(transfer.handover.to.clone()).or_default();
            part.partitions += 1;
            match transfer.bytes_total {
                Some(total) => part.bytes_left += total.saturating_sub(transfer.bytes_done),
                None => part.waiting += 1,
            }
        }
        parts.into_iter().collect()
    }

    fn meter(&mut self, now: MonotonicTime, to: &NodeName) -> &mut Meter {
        self.0.retain(|_, meter| now.since(meter.last_at) < FORGET_AFTER);
        let new = Meter { periods: [(now, 0); 2], last_at: now, states: 0, states_len: 0 };
        let meter = self.0.entry(to.clone()).or_insert(new);
        meter.last_at = now;
        meter
    }
}
