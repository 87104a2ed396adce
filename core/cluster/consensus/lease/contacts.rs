//! Tracks when the voters last had contact with a leader. A new leader must wait until its predecessors' leases have
//! expired, and can count that wait from this contact instead of from its election.
//!
//! Every grant expires at most a lease after a majority confirmed its leader. One voter of that majority also votes for
//! the successor, and confirms no earlier leader after that. So the latest contact among the votes follows every such
//! confirmation.

use std::time::Duration;

use crate::ids::Term;
use crate::time::MonotonicTime;

/// One voter's last contact with any leader, and those of its electors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Contacts {
    last: MonotonicTime,
    /// The newest term in which this voter stood.
    candidacy: Term,
    /// The latest contact among the votes in that term. `None` if a contact is unknown, or the result was already
    /// taken.
    of_electors: Option<MonotonicTime>,
}

impl Contacts {
    /// Creates the record of a voter that starts. An earlier boot may have had contact until now.
    pub const fn new(now: MonotonicTime) -> Self {
        Self { last: now, candidacy: Term::ZERO, of_electors: None }
    }

    /// This voter is about to confirm a leader, which may be itself. Call this before the confirmation can count.
    pub fn handle_contact(&mut self, now: MonotonicTime) {
        self.last = self.last.max(now);
    }

    /// Time since the last contact, to be read after a vote and sent with it.
    pub fn silence(&self, now: MonotonicTime) -> Duration {
        now.since(self.last)
    }

    /// This voter has voted for itself, and is about to request votes.
    pub fn handle_candidacy(&mut self, term: Term) {
        if term > self.candidacy {
            self.candidacy = term;
            self.of_electors = Some(self.last);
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
