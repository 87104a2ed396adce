//! The events of a node and its cluster as one stream. They are numbered, and kept for a while for listeners that are slow
//! or reconnect.
//!
//! ```text
//!  snapshots, members, moves ─┐                          ┌─▶ listener at 17
//!  leaders, losses ───────────┤                          │
//!  health, rebalances ────────┼▶ 12 13 14 15 16 17 ──────┼─▶ listener at 14: continues from there
//!  transfers, configuration ──┘   └ kept for a while     └─▶ listener at 3: receives that it missed 8
//! ```
//!
//! Each boot of a node numbers its events from 1 on, without a gap. A listener stores its position and reads from there, so
//! a slow one delays no other part of the node. Events from the same source keep their order.

pub(crate) mod delivery;
mod lost_nodes;
mod rebalancing;
pub(crate) mod recorder;
mod snapshot_diff;

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tumen_actors::clock::Clock;
use tumen_actors::node::Event as NodeEvent;
use tumen_actors::watch;
use tumen_core::cluster::health::{Assessment, Change};
use tumen_core::cluster::membership::local_view::Connectivity;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{GroupId, NodeName, PartitionId, Term, UnixMillis};

use self::lost_nodes::LostNodes;
use self::rebalancing::RebalanceTracker;
use self::snapshot_diff::{AbsentNodes, differences, snapshot_event};
use super::cluster_event::{EventKind, PartitionRef};

/// Minimum number of events that are kept.
const STORED_MIN: usize = 4_096;

/// Error for a requested number that is not kept or does not exist yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg(feature = "http")]
pub(crate) struct NotStored {
    /// Oldest number that is kept, from which a client can continue. If none is kept, it is one more than the newest.
    pub(crate) oldest: u64,
    /// Newest number. 0 if there was no event yet.
    pub(crate) newest: u64,
}

/// The events of one node. Clones are cheap.
#[derive(Clone, Debug)]
pub(crate) struct EventLog {
    shared: Arc<SharedLog>,
}

#[derive(Debug)]
struct SharedLog {
    buffer: Mutex<EventBuffer>,
    /// Publishes the number of the newest event.
    newest: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct EventBuffer {
    /// Number of events so far, which is also the number of the newest.
    count: u64,
    events: VecDeque<(UnixMillis, EventKind)>,
    snapshot: Option<Arc<Snapshot>>,
    leader: Option<KnownLeader>,
    absent: AbsentNodes,
    lost: LostNodes,
    rebalancing: RebalanceTracker,
}

#[derive(Debug)]
struct KnownLeader {
    name: Option<NodeName>,
    term: Term,
}

impl EventLog {
    /// Creates an empty stream.
    pub(crate) fn new() -> Self {
        Self { shared: Arc::new(SharedLog { buffer: Mutex::default(), newest: watch::Sender::new(0) }) }
    }

    /// Returns the processes that have disappeared without a graceful stop in the last 10 minutes.
    #[cfg(feature = "http")]
    pub(crate) fn recently_lost(&self) -> Vec<tumen_core::NodeBoot> {
        self.shared.buffer.lock().lost.recent()
    }

    fn handle(&self, event: NodeEvent) {
        match event {
            NodeEvent::SnapshotApplied { snapshot, .. } => self.handle_snapshot(snapshot),
            NodeEvent::LeaderChanged { leader, term } => self.handle_leader(leader, term),
            NodeEvent::PartitionLost { partition, epoch } => {
                self.handle_partition(partition, |partition| EventKind::PartitionLost { partition, epoch });
            }
            NodeEvent::PartitionFound { partition } => {
                self.handle_partition(partition, |partition| EventKind::PartitionFound { partition });
            }
            NodeEvent::HealthChanged { change } => {
                self.append(self.shared.buffer.lock(), vec![health_event(change)], STORED_MIN);
            }
            // Sessions may break for a moment. Snapshots show the members, and the contact shows them if no snapshot
            // arrives.
            NodeEvent::NodeUp { .. } | NodeEvent::NodeDown { .. } | NodeEvent::SessionRejected { .. } => {}
        }
    }

    fn handle_snapshot(&self, snapshot: Arc<Snapshot>) {
        let mut buffer = self.shared.buffer.lock();
        let before = buffer.snapshot.clone().filter(|known| known.cluster == snapshot.cluster);
        if before.as_ref().is_some_and(|known| known.version >= snapshot.version) {
            return;
        }

        if let Some(previous) = buffer.snapshot.clone() {
            buffer.lost.handle_snapshot(&previous, &snapshot);
        }
        if before.is_none() {
            buffer.absent = AbsentNodes::default();
            buffer.rebalancing.reset();
        }

        let now = Instant::now();
        let (mut events, moves) = differences(before.as_deref(), &snapshot, &mut buffer.absent, now);
        if let Some(started) = buffer.rebalancing.handle_snapshot(now, snapshot.version, moves) {
            // The moves of a rebalance follow after its own event.
            let at = events.iter().position(|event| matches!(event, EventKind::Snapshot { .. })).unwrap_or(0);
            events.insert(at + 1, started);
        }

        // The buffer must be able to hold all events of a snapshot that moves every partition.
        let stored_max = STORED_MIN.max(2 * snapshot.users().assignments.len());
        buffer.snapshot = Some(snapshot);
        self.append(buffer, events, stored_max);
    }

    fn handle_connectivity(&self, connectivity: &Connectivity) {
        let mut buffer = self.shared.buffer.lock();
        let Some(snapshot) = buffer.snapshot.clone() else { return };
        let events = buffer.absent.handle_connectivity(Instant::now(), &snapshot, connectivity);
        if !events.is_empty() {
            self.append(buffer, events, STORED_MIN);
        }
    }

    fn handle_leader(&self, leader: Option<NodeName>, term: Term) {
        let mut buffer = self.shared.buffer.lock();
        if buffer.leader.as_ref().is_some_and(|known| known.name == leader && known.term == term) {
            return;
        }
        buffer.leader = Some(KnownLeader { name: leader.clone(), term });
        self.append(buffer, vec![EventKind::Leader { leader, term }], STORED_MIN);
    }

    fn handle_assessment(&self, assessment: &Assessment) {
        let mut buffer = self.shared.buffer.lock();
        if let Some(completed) = buffer.rebalancing.handle_health(Instant::now(), assessment) {
            self.append(buffer, vec![completed], STORED_MIN);
        }
    }

    /// Adds an event about one of the users' partitions.
    fn handle_partition(&self, id: PartitionId, event: impl FnOnce(PartitionRef) -> EventKind) {
        let buffer = self.shared.buffer.lock();
        let Some(snapshot) = buffer.snapshot.as_deref() else { return };
        if id.group != GroupId::Users || snapshot.assignment(id).is_none() {
            return;
        }
        let event = event(PartitionRef::of(snapshot, id));
        self.append(buffer, vec![event], STORED_MIN);
    }

    fn append(&self, mut buffer: MutexGuard<'_, EventBuffer>, events: Vec<EventKind>, stored_max: usize) {
        buffer.count += events.len() as u64;
        let now = Clock::system().unix();
        buffer.events.extend(events.into_iter().map(|event| (now, event)));
        let excess = buffer.events.len().saturating_sub(stored_max);
        buffer.events.drain(..excess);
        self.shared.newest.send_replace(buffer.count);
    }

    /// Returns the newest number, and the last `count_max` events after the number `after`, each with its time.
    #[cfg(feature = "http")]
    pub(crate) fn since(&self, after: u64, count_max: usize) -> (u64, Vec<(UnixMillis, EventKind)>) {
        let buffer = self.shared.buffer.lock();
        let count = buffer.count.saturating_sub(after).min(count_max as u64) as usize;
        (buffer.count, buffer.events.range(buffer.events.len().saturating_sub(count)..).cloned().collect())
    }

    /// Returns the number of the newest event. 0 if there was none.
    pub(crate) fn newest(&self) -> u64 {
        self.shared.buffer.lock().count
    }

    /// Creates a listener that continues after the event with this number. Without a number it first receives the present
    /// snapshot and then all future events.
    pub(crate) fn listen(&self, after: Option<u64>) -> Listener {
        let buffer = self.shared.buffer.lock();
        let present = if after.is_none() { buffer.snapshot.as_deref().map(snapshot_event) } else { None };
        // A number that does not exist yet comes from another boot. Such a listener receives only future events.
        let at = after.filter(|after| *after <= buffer.count).unwrap_or(buffer.count);
        Listener { log: self.clone(), newest: self.shared.newest.subscribe(), at, present }
    }

    /// Creates a listener that continues after the event with this number. If that is not kept, the listener first receives
    /// the number of missed events.
    pub(crate) fn listen_after(&self, after: u64) -> Listener {
        self.listen(Some(after))
    }

    /// Creates a listener that begins with the event with this number, or waits for it if it is the next one.
    ///
    /// # Errors
    /// The event is not kept, or its number is higher than the next one.
    #[cfg(feature = "http")]
    pub(crate) fn listen_from(&self, from: u64) -> Result<Listener, NotStored> {
        let buffer = self.shared.buffer.lock();
        let newest = buffer.count;
        let oldest = buffer.count - buffer.events.len() as u64 + 1;
        if from < oldest || from > newest + 1 {
            return Err(NotStored { oldest, newest });
        }
        let newest = self.shared.newest.subscribe();
        Ok(Listener { log: self.clone(), newest, at: from - 1, present: None })
    }
}

/// A listener with its position in the stream.
#[derive(Debug)]
pub(crate) struct Listener {
    log: EventLog,
    newest: watch::Receiver<u64>,
    /// Number of the last event that was delivered.
    at: u64,
    present: Option<EventKind>,
}

impl Listener {
    /// Waits for the next event and returns it with its number. `None` means that no further event follows.
    pub(crate) async fn next(&mut self) -> Option<(u64, EventKind)> {
        if let Some(present) = self.present.take() {
            return Some((self.at, present));
        }

        let at = self.at;
        self.newest.wait_for(|newest| *newest > at).await.ok()?;

        let buffer = self.log.shared.buffer.lock();
        let dropped = buffer.count - buffer.events.len() as u64;
        if self.at < dropped {
            let count = dropped - self.at;
            self.at = dropped;
            return Some((self.at, EventKind::Missed { count }));
        }

        let (_, event) = buffer.events.get(usize::try_from(self.at - dropped).ok()?).cloned()?;
        self.at += 1;
        Some((self.at, event))
    }
}

fn health_event(change: Change) -> EventKind {
    match change {
        Change::Cluster { from, to, raised, cleared } => {
            EventKind::Health { node: None, status: Some(to), was: from, reasons: raised, cleared }
        }
        Change::Node { node, from, to, reasons } => {
            EventKind::Health { node: Some(node), status: to, was: Some(from), reasons, cleared: Vec::new() }
        }
    }
}

#[cfg(test)]
mod tests;
