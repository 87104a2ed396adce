//! Leases: which nodes may serve, and until when. They guarantee a single writer while one snapshot replaces another.
//!
//! ```text
//!  Holder (every node, the leader too)                       Grantor (the leader)
//!
//!  sent ──── Request { number, applied_snapshot, releases } ▶ arrival
//!   │                                                          │ length = quorum ack + L − now
//!   │        Granted { term, length, newest } ◀────────────────┤
//!   │ counts once the node has applied snapshot `newest`       │
//!   ▼                                                          ▼
//!  until = sent + length      always before      end = arrival + length + drift ──▶ allows_new_epoch
//! ```
//!
//! The holder counts its lease from a moment *before* the grantor does, and the grantor adds the possible drift of
//! clocks. Both count from the confirmation by a quorum, which happened before any newer leader was elected. So no
//! epoch is committed while the previous primary could still reply. The idea is Gray and Cheriton's ("Leases", 1989).
//! Two rules close the remaining gaps: a grant is valid only once the holder has applied the snapshot that it names,
//! and a release stays in force until a snapshot gives the partition a new epoch.

mod contacts;
mod grantor;
mod holder;
mod need;
mod setting;
#[cfg(test)]
mod tests;
mod tuner;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use contacts::Contacts;
pub use grantor::{Grantor, ProposalError, ProposalId, RequestOutcome};
pub use holder::{Action, Holder};
pub use need::Need;
pub use setting::{AUTOMATIC_MAX, AUTOMATIC_MIN, DEFAULT_LENGTH, Origin, Setting};
pub use tuner::Tuner;

use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Epoch, Generation, NodeBoot, NodeName, PartitionId, Term, Version};

/// Identifies a committed snapshot. A later generation is later, whatever its version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SnapshotId {
    /// The cluster's generation.
    pub generation: Generation,
    /// The snapshot's version.
    pub version: Version,
}

impl SnapshotId {
    /// Before the first snapshot.
    pub const ZERO: Self = Self { generation: Generation::ZERO, version: Version::ZERO };
}

impl From<&Snapshot> for SnapshotId {
    fn from(snapshot: &Snapshot) -> Self {
        Self { generation: snapshot.generation, version: snapshot.version }
    }
}

impl std::fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.generation, self.version)
    }
}

/// A previous primary's promise that it no longer serves a partition under this epoch. It is final for the boot that
/// gave it, even if the snapshot that required it is never committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Release {
    /// The partition.
    pub partition: PartitionId,
    /// The epoch under which it was served.
    pub epoch: Epoch,
}

/// Request for a lease. Answered by a [`Reply`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Request {
    /// The requesting boot. A lease belongs to one boot, and a restarted node requests a new one.
    pub from: NodeBoot,
    /// Number of the request, from 1 within this boot.
    pub number: u64,
    /// The snapshot that the node has applied. It has stopped everything that the snapshot took from it.
    pub applied_snapshot: SnapshotId,
    /// Every release whose partition has no new epoch in a snapshot yet.
    pub releases: Vec<Release>,
    /// True if the node stops for good and returns its lease. This boot never serves again.
    pub returned: bool,
}

/// The leader's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Reply {
    /// The boot that sent the request. A later boot numbers its requests from 1 again, and must not accept an earlier one's
    /// grant.
    pub to: NodeBoot,
    /// The request's number.
    pub number: u64,
    /// The grant or the denial.
    pub decision: Decision,
}

/// A grant, or the reason why there is none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Decision {
    /// The node may serve for `length`, counted from when it sent the request, once it has applied `newest`.
    Granted {
        /// Term of the granting leader.
        term: Term,
        /// Duration of the lease.
        length: Duration,
        /// The newest snapshot.
        newest: SnapshotId,
    },
    /// No lease. A lease that the node still holds stays valid until its end.
    #[serde(rename = "Refused")]
    Rejected(LeaseDenial),
}

/// Why a node grants no lease. Nothing changed; the holder retries automatically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum LeaseDenial {
    /// Another node leads.
    #[error("the asked node is not the leader{}", leader.as_ref().map(|l| format!(", {l} is")).unwrap_or_default())]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<NodeName>,
    },
    /// No majority of the voters has responded to the leader lately.
    #[error("the leader reaches no majority of the voters")]
    NoQuorum,
    /// The leader was just elected and does not know yet which snapshot is the newest.
    #[error("the leader was just elected and is not ready")]
    NotReady,
    /// The newest snapshot does not list this boot of this node as a member.
    #[error("this boot is not a member of the newest snapshot")]
    NotMember,
    /// The leader has counted this boot's lease as expired.
    #[error(
        "the leader considers the lease expired{}",
        after.map(|p| format!("; snapshot {p} has to be applied first")).unwrap_or_default()
    )]
    Expired {
        /// The snapshot that was made because of the expiry. Once it is committed, apply it and request a lease again.
        /// `None` if this boot returned its lease or was proven gone, so that it gets no lease as long as it counts as
        /// gone.
        after: Option<SnapshotId>,
    },
    /// The node leaves the cluster, and has handed everything over.
    #[error("this node is leaving the cluster and receives no lease")]
    Leaving,
}

/// Lease settings of a node. The [`Setting`] that a snapshot records replaces their length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Config {
    /// Duration of a lease from the quorum's acknowledgement. Default 1.5 s.
    ///
    /// It must be at least twice `election_timeout_max`, or an ordinary election pauses the whole cluster. The partitions of a
    /// frozen node wait this long for another primary.
    pub length: Duration,
    /// Maximum relative drift of two nodes' clocks, in millionths. Default 100,000 (a tenth).
    ///
    /// A tenth is more than a time service slews a clock by (chrony: at most 83,333). It costs a tenth of a lease, and only if a lease
    /// has to run out.
    pub drift_ppm: u32,
    /// Longest time that a follower waits before it stands for election. Default 300 ms.
    pub election_timeout_max: Duration,
}

/// The largest allowed `drift_ppm`.
pub const DRIFT_PPM_MAX: u32 = 500_000;

/// A lease must be shorter than this, in seconds. The partitions of a frozen node stay unserved for about as long as a
/// lease.
pub const LENGTH_SECONDS_MAX: u64 = 3600;

impl Default for Config {
    fn default() -> Self {
        Self { length: DEFAULT_LENGTH, drift_ppm: 100_000, election_timeout_max: Duration::from_millis(300) }
    }
}

/// Lease settings that are out of range or do not fit together. The node does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Leases would run out during an ordinary election.
    #[error(
        "lease length is {length:?} and must be at least twice election_timeout_max ({election_timeout_max:?}): raise the lease to {:?}, or lower election_timeout_max", *election_timeout_max * 2
    )]
    Short {
        /// The lease's length.
        length: Duration,
        /// The longest election timeout.
        election_timeout_max: Duration,
    },
    /// The partitions of a frozen node would wait for an hour or more.
    #[error("lease length is {length:?}, expected at most {LENGTH_SECONDS_MAX} s")]
    Long {
        /// The lease's length.
        length: Duration,
    },
    /// No clock drifts that much.
    #[error("lease drift_ppm is {drift_ppm}, expected at most {DRIFT_PPM_MAX}")]
    Drift {
        /// The allowance, in millionths.
        drift_ppm: u32,
    },
}

impl Config {
    /// The longest round trip between nodes at which leases are renewed in time. A grant has to outlast two round trips, the
    /// leader's to a majority and the node's to the leader, and the intervals between them.
    pub fn round_trip_max(&self) -> Duration {
        self.length / 3
    }

    /// Checks that the settings are in range and fit together.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let Self { length, drift_ppm, election_timeout_max } = *self;
        if length.as_secs() >= LENGTH_SECONDS_MAX {
            return Err(ConfigError::Long { length });
        }
        if length < election_timeout_max.saturating_mul(2) {
            return Err(ConfigError::Short { length, election_timeout_max });
        }
        if drift_ppm > DRIFT_PPM_MAX {
            return Err(ConfigError::Drift { drift_ppm });
        }
        Ok(())
    }

    /// Interval at which a holder renews its lease: a third of a lease, so that one lost message pauses no node.
    pub fn renew_every(&self) -> Duration {
        (self.length / 3).max(Duration::from_nanos(1))
    }

    /// Interval at which a holder retries after a denial or without a response, while its lease runs short.
    pub fn retry_every(&self) -> Duration {
        (self.length / 30).max(Duration::from_nanos(1))
    }

    /// Interval at which a leader requests confirmation by a majority, so that grants are nearly as long as a lease.
    pub fn ack_every(&self) -> Duration {
        (self.length / 10).max(Duration::from_nanos(1))
    }

    /// Converts `length` on the slowest clock to the time that the fastest clock counts.
    pub fn with_drift(&self, length: Duration) -> Duration {
        let nanos = length.as_nanos();
        let drift = (nanos * u128::from(self.drift_ppm)).div_ceil(1_000_000);
        length + Duration::from_nanos(u64::try_from(drift).unwrap_or(u64::MAX))
    }
}
