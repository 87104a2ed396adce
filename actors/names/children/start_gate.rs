//! Limits the number of concurrent starts of each kind on this node to `Supervision::starts_max`. Waiting starts are
//! admitted in this order:
//!
//! ```text
//!  an actor waits for it ─▶ a call waits for it ─▶ the others      each in the order of arrival
//! ```
//!
//! A start that is waiting for another child lends its slot to the first group, so starts don't deadlock. The gate
//! can't see a wait that leads through another node, so the first group also gets one extra slot while no start makes
//! progress.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::call_chain::{ActorLabel, CallChain};
use tumen_core::ids::Kind;

/// The extra slot opens if no start has begun or finished for this long.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Who waits for a start. The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Urgency {
    Actor,
    Call,
    Nobody,
}

/// The starts of the kinds with a limit. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct StartGate(Arc<Mutex<SortedMap<Kind, Starts>>>);

impl StartGate {
    /// Waits until a child may start. The child keeps its slot until the returned guard is dropped.
    pub(crate) async fn enter(self, kind: Kind, limit: usize, child: ActorLabel) -> StartSlot {
        let (admit, admitted) = oneshot::channel();
        let ticket = self.0.lock().entry(kind.clone()).or_default().add(limit, child.clone(), admit);
        let place = StartSlot { gate: self, kind, child, ticket };
        let _ = admitted.await;
        place
    }

    /// Raises the priority of a child's start, because somebody is waiting for it. This is called repeatedly for as
    /// long as they wait.
    pub(crate) fn urge(&self, child: &ActorLabel, urgency: Urgency) {
        for starts in self.0.lock().values_mut() {
            if let Some(turn) = starts.turns.get_mut(child)
                && let Some(waiter) = starts.waiting.remove(&*turn)
            {
                turn.0 = turn.0.min(urgency);
                starts.waiting.insert(*turn, waiter);
                starts.admit();
            }
        }
    }

    /// Records that the actors of a call chain are waiting for a child. A start among them lends its slot until the
    /// result is dropped.
    pub(crate) fn lend(&self, chain: &CallChain) -> Arc<()> {
        for starts in self.0.lock().values_mut() {
            if let Some(start) = starts.running.values().find(|start| chain.actors().contains(&start.child)) {
                return Arc::clone(&start.loans);
            }
        }
        Arc::default()
    }
}

/// One start's slot, first in the queue and then among the running starts.
pub(crate) struct StartSlot {
    gate: StartGate,
    kind: Kind,
    child: ActorLabel,
    ticket: u64,
}

impl Drop for StartSlot {
    fn drop(&mut self) {
        let mut kinds = self.gate.0.lock();
        let Some(starts) = kinds.get_mut(&self.kind) else { return };
        // The name may have its next instance already.
        if starts.turns.get(&self.child).is_some_and(|(_, ticket)| *ticket == self.ticket) {
            starts.turns.remove(&self.child);
        }
        for urgency in [Urgency::Actor, Urgency::Call, Urgency::Nobody] {
            starts.waiting.remove(&(urgency, self.ticket));
        }
        starts.running.remove(&self.ticket);
        starts.changed_at = Some(Instant::now());
        starts.admit();
    }
}

/// The starts of one kind.
#[derive(Default)]
struct Starts {
    limit: usize,
    last_ticket: u64,
    waiting: SortedMap<(Urgency, u64), (ActorLabel, oneshot::Sender<()>)>,
    /// Each child's key in `waiting`.
    turns: SortedMap<ActorLabel, (Urgency, u64)>,
    running: SortedMap<u64, Start>,
    changed_at: Option<Instant>,
}

struct Start {
    child: ActorLabel,
    /// Each time the start waits for another child, the wait holds a clone of this.
    loans: Arc<()>,
}

impl Starts {
    fn add(&mut self, limit: usize, child: ActorLabel, admit: oneshot::Sender<()>) -> u64 {
        self.limit = limit;
        self.last_ticket += 1;
        let turn = (Urgency::Nobody, self.last_ticket);
        self.turns.insert(child.clone(), turn);
        self.waiting.insert(turn, (child, admit));
        self.admit();
        self.last_ticket
    }

    fn admit(&mut self) {
        while self.waiting.first_key_value().is_some_and(|((urgency, _), _)| self.has_capacity(*urgency))
            && let Some(((_, ticket), (child, admit))) = self.waiting.pop_first()
        {
            self.running.insert(ticket, Start { child, loans: Arc::default() });
            self.changed_at = Some(Instant::now());
            // If the child has just exited, it frees the slot itself.
            let _ = admit.send(());
        }
    }

    fn has_capacity(&self, urgency: Urgency) -> bool {
        if urgency != Urgency::Actor {
            return self.running.len() < self.limit;
        }
        let busy = self.running.values().filter(|start| Arc::strong_count(&start.loans) == 1).count();
        let is_stalled = self.changed_at.is_some_and(|at| at.elapsed() >= STALLED_AFTER);
        busy < self.limit + usize::from(is_stalled)
    }
}
