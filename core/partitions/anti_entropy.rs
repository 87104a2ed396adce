//! Decides when a replica compares a worker's state with the primary's, and defines the messages for that.
//!
//! Replicas apply the same log, and yet their states can differ. In a rolling deploy, each replica switches to the new `apply` at
//! another log position. An `apply` may also read the clock, and a handler may change the state without `commit`.
//!
//! ```text
//!  the primary's worker ─▶ the primary's committed state ─▶ each other replica        the direction of repairs
//! ```
//!
//! A [`Lineage`] records whose state a replica has. So a new primary knows whether another replica has the state that clients
//! have seen, and a replica knows whether a difference has arisen while it followed the same state.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::fence::Fence;
use super::identity::LogPosition;
use crate::encoding::StateHash;
use crate::ids::{Epoch, Generation, Kind};
use crate::time::MonotonicTime;

/// Minimum interval between two comparisons of a state under one primary.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// Identifies the state of one primary. A later one compares as greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lineage {
    generation: Generation,
    epoch: Epoch,
    /// Number of times that the primary's committed state was replaced by that of its worker.
    revision: u64,
}

impl Lineage {
    /// The state with which the primary of this fence begins.
    pub const fn first_of(fence: &Fence) -> Self {
        Self { generation: fence.generation, epoch: fence.epoch, revision: 0 }
    }

    /// The next state of the same primary.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { revision: self.revision + 1, ..self }
    }
}

/// How a replica came by its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This node's disk had it, or it began empty.
    Stored,
    /// It arrived in a state snapshot, from a node that may run another program.
    Received,
    /// It equalled the state of a primary that ran this program.
    Primary(Lineage),
}

/// What one replica knows about the state of one kind of worker.
#[derive(Clone, Copy, Debug)]
pub struct Agreement {
    /// Where the state came from.
    pub origin: Origin,
    last: Option<Comparison>,
}

#[derive(Clone, Copy, Debug)]
struct Comparison {
    fence: Fence,
    position: LogPosition,
    at: MonotonicTime,
}

/// Why a comparison is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Due {
    /// There was none under the present primary.
    First,
    /// The last one was at this time.
    Since(MonotonicTime),
}

impl Agreement {
    /// Begins with a state that was never compared.
    pub const fn new(origin: Origin) -> Self {
        Self { origin, last: None }
    }

    /// The state that this one equals.
    pub const fn lineage(&self) -> Option<Lineage> {
        match self.origin {
            Origin::Primary(lineage) => Some(lineage),
            Origin::Stored | Origin::Received => None,
        }
    }

    /// Returns whether this is the state of the primary with this fence, or of a later one.
    pub fn has_followed(&self, fence: &Fence) -> bool {
        self.lineage() >= Some(Lineage::first_of(fence))
    }

    /// Returns whether the state has been compared, or was found to have nothing to be compared with.
    pub const fn was_compared(&self) -> bool {
        self.last.is_some()
    }

    /// Returns whether the log has grown since the last comparison.
    pub fn has_changed(&self, position: LogPosition) -> bool {
        self.last.is_none_or(|last| last.position != position)
    }

    /// Returns whether the state may be compared now.
    pub fn due(&self, now: MonotonicTime, fence: &Fence) -> Option<Due> {
        match self.last {
            Some(last) if last.fence == *fence => {
                (now.since(last.at) >= COMPARE_EVERY).then_some(Due::Since(last.at))
            }
            _ => Some(Due::First),
        }
    }

    /// Records a comparison that began at this position, and that needs no retry.
    pub const fn handle_compared(&mut self, now: MonotonicTime, fence: Fence, position: LogPosition) {
        self.last = Some(Comparison { fence, position, at: now });
    }
}

/// A request for another replica's committed state of one kind of worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRequest {
    /// The fence that the sender has sealed.
    pub fence: Fence,
    /// The kind.
    pub kind: Kind,
    /// Identifies the sender's program.
    pub program: u64,
    /// The sender has no use for an earlier state.
    pub lineage_min: Lineage,
    /// The sender can't go back to a position before this sequence number.
    pub sequence_min: u64,
    /// What it needs.
    pub wanted: Wanted,
}

/// The part of a state that a [`StateRequest`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// The reply is [`StateReply::Lineage`].
    Lineage,
    /// The reply is [`StateReply::Sample`].
    Hash,
    /// The same, and the receiver keeps the serialised state for [`Self::Part`].
    State,
    /// The bytes of that state from this offset on. The reply is [`StateReply::Part`].
    Part(u64),
}

/// The reply to a [`StateRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateReply {
    /// The lineage of the state.
    Lineage(Lineage),
    /// The state's hash.
    Sample(Sample),
    /// The next bytes of the state.
    Part {
        /// The bytes.
        bytes: Bytes,
        /// True if none follow.
        is_last: bool,
    },
    /// There is no such state.
    Unavailable(Unavailable),
}

/// A state at one position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// Its lineage.
    pub lineage: Lineage,
    /// The last entry that it includes.
    pub position: LogPosition,
    /// Its hash.
    pub hash: StateHash,
}

/// Why two states weren't compared, or one wasn't replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unavailable {
    /// A later attempt may succeed.
    NotYet,
    /// The other node runs another program, so its state may differ for a good reason.
    OtherProgram,
    /// One of the states can't be read or written. Health reports that separately.
    Unusable,
}

/// The likely reason why two states of the same lineage differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Cause {
    /// Two replicas differ that only apply the log.
    #[error("`apply` isn't deterministic: it may iterate over a HashMap, or use a clock or random numbers")]
    Apply,
    /// The primary's worker differs from its own replica.
    #[error(
        "a handler or hook changes the state without `commit`, or `apply` iterates over a HashMap, or uses a clock or \
         random numbers"
    )]
    HandlerOrApply,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::PartitionId;

    fn fence(epoch: u64) -> Fence {
        Fence { generation: Generation::ZERO, epoch: Epoch(epoch), partition: PartitionId::user(0) }
    }

    #[test]
    fn a_new_primary_is_compared_immediately_and_the_same_one_at_intervals() {
        let start = MonotonicTime::ZERO;
        let mut agreement = Agreement::new(Origin::Stored);
        assert_eq!(agreement.due(start, &fence(1)), Some(Due::First));

        agreement.handle_compared(start, fence(1), LogPosition::ZERO);
        assert_eq!(agreement.due(start, &fence(1)), None);
        assert_eq!(agreement.due(start, &fence(2)), Some(Due::First));
        assert_eq!(agreement.due(start + COMPARE_EVERY, &fence(1)), Some(Due::Since(start)));
    }

    #[test]
    fn a_state_has_followed_the_primary_of_its_lineage_and_earlier_ones() {
        let agreement = Agreement::new(Origin::Primary(Lineage::first_of(&fence(2)).next()));
        assert!(agreement.has_followed(&fence(2)));
        assert!(!agreement.has_followed(&fence(3)));
        assert!(!Agreement::new(Origin::Received).has_followed(&fence(0)));
    }
}
