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

/// The lease of a node that knows no setting yet. An automatic lease also takes this length under overload.
pub const DEFAULT_LENGTH: Duration = Duration::from_millis(1500);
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
    /// The cluster has it from the settings of its nodes, and doesn't adapt it.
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

    /// Returns the bound, or [`DEFAULT_LENGTH`] if that is longer and no user has chosen the lease.
    pub fn with_default(self) -> Duration {
        if self.origin == Origin::Automatic { self.bound.max(DEFAULT_LENGTH) } else { self.bound }
    }

    /// Returns whether the second step of a change is missing.
    pub fn is_changing(self) -> bool {
        self.length != self.target || self.bound != self.target
    }

    /// The first step of a change. It is safe at any time, also during another change.
    #[must_use]
    pub fn begin(self, origin: Origin, target: Duration) -> Self {
        Self { origin, length: self.length.min(target), bound: self.bound.max(target), target, ..self }
    }

    /// The second step. Only [`Grantor::next_step`](super::Grantor::next_step) knows when it is safe.
    #[must_use]
    pub const fn completed(self) -> Self {
        Self { length: self.target, bound: self.target, ..self }
    }
}
