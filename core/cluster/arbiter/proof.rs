//! Detects whether a node reads the record that its cluster renews, and not a duplicate of that record or an empty
//! store.
//!
//! ```text
//!  Unknown ── another node writes it ──▶ Proven ── a peer has a permit that no write here explains ──▶ Disproven
//! ```

use std::time::Duration;

use crate::time::MonotonicTime;

/// Whether the record that a node reads is the cluster's record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Sharing {
    /// The node has seen no other node write the record.
    #[default]
    Unknown,
    /// The node has seen another node write the record, or has written it as the leader.
    Proven,
    /// The node's peers renew another record.
    Disproven,
}

/// The evidence that one node has collected.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Proof {
    sharing: Sharing,
    /// The last time at which a read has found another node's write.
    changed_at: Option<MonotonicTime>,
    /// The latest end of a permit that a peer has reported.
    lent_until: MonotonicTime,
    /// The value of `lent_until` when the last read returned. The next read must find the write behind that permit.
    lent_before_read: MonotonicTime,
}

impl Proof {
    pub(super) const fn sharing(&self) -> Sharing {
        self.sharing
    }

    /// A read has found another node's write.
    pub(super) fn handle_changed(&mut self, now: MonotonicTime, window: Duration) {
        // A duplicate of the record also changes when somebody copies it again, but not twice within a window.
        let is_repeated = self.changed_at.is_some_and(|at| now.since(at) < window);
        if self.sharing != Sharing::Disproven || is_repeated {
            self.sharing = Sharing::Proven;
        }
        self.changed_at = Some(now);
    }

    /// A read has found the record unchanged `since` that time.
    pub(super) fn handle_unchanged(&mut self, since: MonotonicTime, window: Duration) {
        // No permit outlasts its write by more than a window. The extra half window tolerates a store that has lost a
        // write or two.
        if self.lent_before_read > since + window * 3 / 2 {
            self.sharing = Sharing::Disproven;
        }
        self.lent_before_read = self.lent_until;
    }

    /// A peer has reported a permit that its own write gave it.
    pub(super) fn handle_lent(&mut self, end: MonotonicTime) {
        self.lent_until = self.lent_until.max(end);
    }

    /// The leader's record is the cluster's.
    pub(super) const fn handle_written_as_leader(&mut self) {
        self.sharing = Sharing::Proven;
    }
}
