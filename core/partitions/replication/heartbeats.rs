//! Compresses heartbeats. A *round* contains the heartbeats of all partitions for one node, and only its difference
//! from the previous round is sent.
//!
//! The receiver restores the whole round, so each replica handles exactly the request that its primary has made.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::wire::Request;
use crate::ids::PartitionId;

/// The heartbeats of one round.
pub type Heartbeats = BTreeMap<PartitionId, Request<Bytes>>;

/// A round on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub struct RoundChanges {
    number: u64,
    /// True if this round doesn't depend on the previous round.
    is_whole: bool,
    removed: Vec<PartitionId>,
    changed: Vec<Request<Bytes>>,
}

/// The last round between two nodes, on either side.
#[derive(Debug, Default)]
pub struct LastRound {
    number: u64,
    heartbeats: Heartbeats,
}

impl LastRound {
    /// Returns what to send for the next round.
    pub fn send(&mut self, next: Heartbeats) -> RoundChanges {
        let last = std::mem::replace(&mut self.heartbeats, next);
        let next = &self.heartbeats;
        let changed = next.values().filter(|request| last.get(&request.fence().partition) != Some(*request));

        self.number += 1;
        RoundChanges {
            number: self.number,
            is_whole: last.is_empty(),
            removed: last.keys().copied().filter(|partition| !next.contains_key(partition)).collect(),
            changed: changed.cloned().collect(),
        }
    }

    /// The receiver may have missed this round, so the next round is sent in full.
    pub fn forget(&mut self) {
        self.heartbeats.clear();
    }

    /// Returns all heartbeats of a received round, or `None` if the previous round is missing.
    pub fn receive(&mut self, changes: RoundChanges) -> Option<Vec<Request<Bytes>>> {
        if changes.is_whole {
            self.heartbeats.clear();
        } else if changes.number != self.number.wrapping_add(1) {
            return None;
        }

        self.number = changes.number;
        for partition in &changes.removed {
            self.heartbeats.remove(partition);
        }
        for request in changes.changed {
            self.heartbeats.insert(request.fence().partition, request);
        }
        Some(self.heartbeats.values().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Generation};
    use crate::partitions::fence::Fence;

    /// Has a request for each partition whose epoch isn't zero.
    fn round(epochs: [u64; 3]) -> Heartbeats {
        let mut round = Heartbeats::new();
        for (index, epoch) in (0..).zip(epochs).filter(|(_, epoch)| *epoch > 0) {
            let partition = PartitionId::user(index);
            let fence = Fence { generation: Generation(1), epoch: Epoch(epoch), partition };
            round.insert(partition, Request::Seal { fence, in_sync_store_id: None });
        }
        round
    }

    #[test]
    fn a_round_is_restored_exactly_or_not_at_all() {
        let mut sender = LastRound::default();
        let mut receiver = LastRound::default();
        for epochs in [[1, 1, 0], [1, 1, 0], [0, 2, 1], [1, 2, 1]] {
            assert_eq!(
                receiver.receive(sender.send(round(epochs))),
                Some(round(epochs).into_values().collect())
            );
        }

        let later = round([0, 2, 1]);
        let _lost = sender.send(later.clone());
        assert_eq!(receiver.receive(sender.send(later.clone())), None);
        assert_eq!(LastRound::default().receive(sender.send(later.clone())), None);

        sender.forget();
        assert_eq!(receiver.receive(sender.send(later.clone())), Some(later.into_values().collect()));
    }
}
