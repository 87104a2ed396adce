//! Tracks when the voters last had contact with a leader. A new leader must wait until its predecessors' leases have
//! expired, and can count that wait from this contact instead of from its election.
//!
//! Every grant expires at most a lease after a majority confirmed its leader. One voter of that majority also votes for
//! the successor, and confirms no earlier leader after that. So the latest contact among the votes follows every such
//! confirmation.

use std::time::Duration;

use super::{Config, FORMER_DEFAULT};
use crate::ids::Term;
use crate::time::MonotonicTime;

/// One voter's last contact with any leader, and those of its electors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Contacts {
    last: MonotonicTime,
    /// Until then, leases may run that are longer than the snapshot records.
    unknown_until: MonotonicTime,
    /// The newest term in which this voter stood.
    candidacy: Term,
    /// The latest contact among the votes in that term. `None` if a contact is unknown, or the result was already
    /// taken.
    of_electors: Option<MonotonicTime>,
}

impl Contacts {
    /// Creates the record of a voter that starts. An earlier boot may have had contact until now.
    pub const fn new(now: MonotonicTime) -> Self {
        Self { last: now, unknown_until: MonotonicTime::ZERO, candidacy: Term::ZERO, of_electors: None }
    }

    /// This voter is about to confirm a leader, which may be itself. Call this before the confirmation can count.
    pub fn handle_contact(&mut self, now: MonotonicTime) {
        self.last = self.last.max(now);
    }

    /// Like `handle_contact`, for a leader that may not have `Feature::LeaseSetting`. Such a leader grants its own
    /// default instead of a shorter automatic lease.
    pub fn handle_unknown_leader(&mut self, now: MonotonicTime) {
        self.handle_contact(now);
        self.unknown_until = self.last + Config::default().with_drift(FORMER_DEFAULT);
    }

    /// Time since the last contact, to be read after a vote and sent with it. `None` means that the winner must wait
    /// for a full lease.
    pub fn silence(&self, now: MonotonicTime) -> Option<Duration> {
        (now >= self.unknown_until).then(|| now.since(self.last))
    }

    /// This voter has voted for itself, and is about to request votes.
    pub fn handle_candidacy(&mut self, now: MonotonicTime, term: Term) {
        if term > self.candidacy {
            self.candidacy = term;
            self.of_electors = self.silence(now).map(|_| self.last);
        }
    }

    /// A vote for this voter has arrived. Call this for each, before it counts.
    pub fn handle_vote(&mut self, now: MonotonicTime, term: Term, silence: Option<Duration>) {
        if term == self.candidacy {
            self.of_electors =
                self.of_electors.zip(silence).map(|(latest, silence)| latest.max(now - silence));
        }
    }

    /// Returns the electors' last contact after a victory. It does so once, because a second grantor of the same term must
    /// also wait for the grants of the first.
    pub fn take_last_contact(&mut self, term: Term) -> Option<MonotonicTime> {
        if term == self.candidacy { self.of_electors.take() } else { None }
    }
}
