//! The leader that this node knows.

use std::sync::Arc;

use tumen_core::ids::{NodeName, Term};

use crate::node::health::events::{Event, Events};
use crate::watch;

/// The leader and its term. Cheap to clone; all clones share the same state.
#[derive(Clone)]
pub(crate) struct KnownLeader {
    known: Arc<watch::Sender<(Term, Option<NodeName>)>>,
    events: Events,
}

impl KnownLeader {
    pub(super) fn new(events: Events) -> Self {
        Self { known: Arc::default(), events }
    }

    /// Returns the leader, as far as this node knows.
    pub(crate) fn current(&self) -> Option<NodeName> {
        self.known.borrow().1.clone()
    }

    /// Returns the newest term of a leader that this node knows.
    pub(crate) fn term(&self) -> Term {
        self.known.borrow().0
    }

    /// Records the leader. The newest term wins. Within a term the later announcement wins, because in Raft a greater
    /// candidate can replace a lesser one in the same term.
    pub(crate) fn learn(&self, leader: Option<&NodeName>, term: Term) {
        let changed = self.known.send_if_modified(|(known, who)| {
            let newer = term > *known || (term == *known && leader.is_some() && who.as_ref() != leader);
            if newer {
                *known = term;
                *who = leader.cloned();
            }
            newer
        });
        if changed {
            self.events.publish(Event::LeaderChanged { leader: leader.cloned(), term });
        }
    }

    /// Replaces the leader by that of another cluster, whose terms are unrelated.
    pub(crate) fn replace(&self, leader: NodeName, term: Term) {
        self.known.send_replace((term, Some(leader)));
    }

    pub(super) fn forget(&self) {
        self.known.send_replace((Term::ZERO, None));
    }
}
