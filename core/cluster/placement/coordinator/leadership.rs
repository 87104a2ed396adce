//! Which node leads, and whether a majority still confirms this one.

use std::time::Duration;

use super::ask_error::AskError;
use super::members::grace::Silence;
use crate::ids::{NodeName, Term};
use crate::time::MonotonicTime;

/// A term in which this node leads.
#[derive(Clone, Copy, Debug)]
struct LeaderTerm {
    term: Term,
    since: MonotonicTime,
    /// True once the first entry of this term has been applied. The replicated state then includes all committed entries.
    is_ready: bool,
    /// The latest time at which a majority is known to have confirmed this leader.
    last_quorum_ack: Option<MonotonicTime>,
    /// Time since which a majority confirms this leader again, if the leader was isolated before.
    reconnected_at: Option<MonotonicTime>,
}

/// Raft's leadership, as this node knows it.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    leading: Option<LeaderTerm>,
    /// The leader while this node doesn't lead, if it is known.
    other_leader: Option<NodeName>,
    /// The last other node that was known to lead.
    predecessor: Option<NodeName>,
}

impl Leadership {
    /// Another node leads, or none.
    pub(super) fn follow(&mut self, leader: Option<NodeName>) {
        if self.leading.take().is_some() || leader.is_some() {
            self.predecessor.clone_from(&leader);
        }
        self.other_leader = leader;
    }

    /// This node leads. Returns whether the term is new.
    pub(super) fn lead(&mut self, now: MonotonicTime, term: Term) -> bool {
        let is_new = self.leading.is_none_or(|leading| leading.term != term);
        if is_new {
            self.leading = Some(LeaderTerm {
                term,
                since: now,
                is_ready: false,
                last_quorum_ack: None,
                reconnected_at: None,
            });
        }
        is_new
    }

    /// The first entry of this node's term was applied. Returns false if that was known.
    pub(super) fn become_ready(&mut self) -> bool {
        self.leading.as_mut().is_some_and(|leading| !std::mem::replace(&mut leading.is_ready, true))
    }

    /// A majority of the voters confirmed this leader at some time after `stamp`.
    pub(super) fn handle_quorum_ack(
        &mut self,
        now: MonotonicTime,
        term: Term,
        stamp: MonotonicTime,
        lease: Duration,
    ) {
        let Some(leading) = self.leading.as_mut().filter(|leading| leading.term == term) else { return };
        if now.since(leading.last_quorum_ack.unwrap_or(leading.since)) > isolated_after(lease) {
            leading.reconnected_at = Some(now);
        }
        leading.last_quorum_ack = leading.last_quorum_ack.max(Some(stamp));
    }

    pub(super) const fn is_leader(&self) -> bool {
        self.leading.is_some()
    }

    pub(super) fn check_is_leader(&self) -> Result<(), AskError> {
        match self.leading {
            Some(_) => Ok(()),
            None => Err(AskError::NotLeader { leader: self.other_leader.clone() }),
        }
    }

    /// The term in which this node leads, once it has applied all committed entries.
    pub(super) fn ready_term(&self) -> Option<Term> {
        self.leading.filter(|leading| leading.is_ready).map(|leading| leading.term)
    }

    pub(super) fn has_quorum(&self, now: MonotonicTime, lease: Duration) -> bool {
        self.leading.and_then(|leading| leading.last_quorum_ack).is_some_and(|ack| now < ack + lease)
    }

    /// Returns the silence of a member that has sent this leader no request for a whole lease, although it could have.
    pub(super) fn proven_silence(
        &self,
        now: MonotonicTime,
        node: &NodeName,
        last_request: Option<MonotonicTime>,
        lease: Duration,
    ) -> Option<Silence> {
        let leading = self.leading?;
        // The previous leader's silence has caused the election. All other members first have to learn who the new
        // leader is.
        let before_election =
            if self.predecessor.as_ref() == Some(node) { lease * 2 / 3 } else { Duration::ZERO };
        let last_request = last_request.unwrap_or(leading.since - before_election);
        let silent_since = leading.reconnected_at.map_or(last_request, |at| at.max(last_request));
        // An isolated leader receives no requests either. So a majority must have confirmed this leader during the
        // member's silence.
        let confirmed =
            leading.last_quorum_ack.is_some_and(|ack| ack.since(silent_since) > isolated_after(lease));
        let silence = Silence { since: silent_since, leader_returned_at: leading.reconnected_at };
        (confirmed && now.since(silent_since) > lease).then_some(silence)
    }
}

/// A leader that no majority confirms for this long may be isolated. Members renew their leases more often than this.
fn isolated_after(lease: Duration) -> Duration {
    lease / 2
}
