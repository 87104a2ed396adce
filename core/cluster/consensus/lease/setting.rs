//! The lease as a committed setting, and the two steps in which it changes.
//!
//! ```text
//!  longer:   raise `bound` ─────────────────────────────────────▶ raise `length`
//!  shorter:  lower `length` ─▶ all longer leases have run out ──▶ lower `bound`
//! ```
//!
//! Leaders grant `length`, and their successors wait for `bound`. Each step is committed as a snapshot, so an outdated
//! step can't commit.

use std::time::Duration;

use crate::cluster::feature::Feature;
use crate::cluster::placement::snapshot::Snapshot;
pub use crate::compat::lease::FORMER_DEFAULT;

/// The shortest automatic lease. A new cluster begins with it.
pub const AUTOMATIC_MIN: Duration = Duration::from_millis(600);
/// The longest automatic lease.
pub const AUTOMATIC_MAX: Duration = Duration::from_secs(6);

/// Who chose the length of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The cluster, which adapts it.
    Automatic,
    /// A user.
    Set,
    /// The cluster has it from an older version, or began in an older format.
    Inherited,
}

/// The lease of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Setting {
    /// Who chose `target`.
    pub origin: Origin,
    /// The length that the leader grants.
    pub length: Duration,
    /// No running lease is longer. A new leader waits for this long.
    pub bound: Duration,
    /// The length after the present change.
    pub target: Duration,
    /// The lease that the members were started with when a user last chose the duration. A restart of all members with
    /// another lease counts as a new choice.
    pub started_with: Option<Duration>,
}

impl Setting {
    /// Creates a setting that is not changing.
    pub const fn new(origin: Origin, length: Duration) -> Self {
        Self { origin, length, bound: length, target: length, started_with: None }
    }

    /// Returns the setting in force under `snapshot`, for a node that had this one before.
    #[must_use]
    pub fn under(self, snapshot: &Snapshot) -> Self {
        match Self::recorded_in(snapshot) {
            Some(recorded) if snapshot.all_have(Feature::LeaseSetting) => recorded,
            recorded => self.beside_older_nodes(recorded),
        }
    }

    /// Returns whether the second step of a change is missing.
    pub fn is_changing(self) -> bool {
        self.length != self.target || self.bound != self.target
    }

    /// The first step of a change. It is safe at any time, also during another change.
    #[must_use]
    pub fn begin(self, origin: Origin, target: Duration) -> Self {
        let bound = if origin == Origin::Automatic { self.bound } else { self.of_older_nodes() };
        Self { origin, length: self.length.min(target), bound: bound.max(target), target, ..self }
    }

    /// The second step. Only [`Grantor::next_step`](super::Grantor::next_step) knows when it is safe.
    #[must_use]
    pub const fn completed(self) -> Self {
        Self { length: self.target, bound: self.target, ..self }
    }
}
