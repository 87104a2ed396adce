//! Decides which state snapshots this node sends and receives at a time, and tracks their progress.
//!
//! ```text
//!  a replica lacks too much ─▶ waiting ─ free place here ─▶ receiver has room? ─┬─ welcome ─▶ serialised, sent ─▶ finished
//!                                ▲                                              ├─ busy: try again later
//!                                └──────────────────────────────────────────────┘  moot: the primary decides again
//! ```
//!
//! Each node applies its own limits, both as a sender and as a receiver; there is no cluster-wide count. A state is
//! serialised only once both nodes have capacity, so the limits also bound the number of states in memory. While a
//! stopping node is waiting for a transfer on a node, no other transfer begins there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, broadcast};
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::replication::wire::StateSnapshotHeader;
use tumen_core::partitions::transfers::messages::{Shown, TransferDecision};
use tumen_core::partitions::transfers::progress::Meters;
use tumen_core::partitions::transfers::{
    Allowance, Handover, Limits, TokenBucket, TransferProgress, TransferQueue,
};
use tumen_core::sorting::CollectOrdered;
use tumen_core::time::MonotonicTime;

use super::compress::{CompressionCounters, CompressionStats};
use crate::clock::Clock;
use crate::transport::CHUNK_LEN_MAX;

/// How long a slot is reserved for a state that was admitted but has not arrived yet.
const RESERVED_FOR: Duration = Duration::from_secs(5);
/// How long slots are kept free for an urgent transfer that is about to be requested or retried.
const KEPT_FREE_FOR: Duration = Duration::from_millis(500);
/// Number of events that are kept for a slow listener.
const EVENTS_MAX: usize = 1024;
/// Maximum number of bytes that leave together after a pause.
const BURST_MAX: u64 = 1 << 20;
/// Minimum size of a burst. Smaller ones would wait for every few bytes.
const BURST_MIN: u64 = 16 << 10;
const UNBOUNDED: Limits = Limits { from_node_max: u32::MAX, to_node_max: u32::MAX, total_max: u32::MAX };

/// Limits for state snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// Number of simultaneous transfers.
    pub limits: Limits,
    /// Maximum number of bytes per second that this node sends in all transfers together. `None`: unlimited.
    pub bytes_per_second: Option<u64>,
}

/// Events about state snapshots, from the sending and the receiving node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferEvent {
    /// The first byte is being sent, or has arrived.
    Started {
        /// The transfer.
        handover: Handover,
        /// Length of the state in bytes.
        bytes: u64,
    },
    /// The transfer has finished.
    Finished {
        /// The transfer.
        handover: Handover,
        /// Number of bytes that were sent or received.
        bytes: u64,
        /// Duration of the transfer.
        took: Duration,
        /// Reason of the failure, if it failed. The sender tries again for as long as the replica needs the state.
        failed: Option<String>,
    },
}

/// A requested transfer.
#[derive(Clone, Copy, Debug)]
struct RequestedTransfer {
    header: StateSnapshotHeader,
    requested_at: MonotonicTime,
}

/// Outgoing transfers.
#[derive(Debug)]
struct OutgoingTransfers {
    scheduler: TransferQueue,
    /// All transfers that are waiting, running, or backing off because the receiver had no capacity.
    requested: BTreeMap<Handover, RequestedTransfer>,
    /// State snapshots that new primaries fetch.
    fetched: BTreeMap<Handover, TransferProgress>,
}

/// Incoming transfers.
#[derive(Debug)]
struct IncomingTransfers {
    scheduler: TransferQueue,
    /// Admitted transfers whose first byte hasn't arrived.
    reserved: BTreeMap<Handover, MonotonicTime>,
}

/// The transfers that stopping nodes wait for.
#[derive(Debug, Default)]
struct UrgentTransfers {
    /// Each with its receiver.
    copies: BTreeSet<(PartitionId, NodeName)>,
    /// No other transfer begins before this time.
    expected_until: MonotonicTime,
}

impl UrgentTransfers {
    fn contains(&self, handover: &Handover) -> bool {
        self.copies.contains(&(handover.partition, handover.to.clone()))
    }
}

/// All transfers of this node. No task waits for anything while it holds one of the locks.
#[derive(Debug)]
pub(crate) struct Transfers {
    me: NodeName,
    pace: Pace,
    sending: Mutex<OutgoingTransfers>,
    receiving: Mutex<IncomingTransfers>,
    /// Lock order: after the two locks above.
    urgent: Mutex<UrgentTransfers>,
    bucket: Mutex<TokenBucket>,
    meters: Mutex<Meters>,
    events: broadcast::Sender<TransferEvent>,
    /// Permits for state snapshots that a new primary fetches. They don't wait for the other transfers.
    pub(super) urgent_permits: Semaphore,
    pub(super) compression: CompressionCounters,
}

impl Transfers {
    pub(crate) fn new(now: MonotonicTime, me: NodeName, pace: Pace) -> Self {
        // Each state machine enforces the limit of one side. The other node enforces its own.
        let outgoing = Limits { from_node_max: pace.limits.from_node_max, ..UNBOUNDED };
        let incoming = Limits { to_node_max: pace.limits.to_node_max, ..UNBOUNDED };
        let burst = pace.bytes_per_second.map_or(BURST_MAX, |rate| (rate / 4).clamp(BURST_MIN, BURST_MAX));
        Self {
            me,
            pace,
            sending: Mutex::new(OutgoingTransfers {
                scheduler: TransferQueue::new(outgoing),
                requested: BTreeMap::new(),
                fetched: BTreeMap::new(),
            }),
            receiving: Mutex::new(IncomingTransfers {
                scheduler: TransferQueue::new(incoming),
                reserved: BTreeMap::new(),
            }),
            urgent: Mutex::default(),
            bucket: Mutex::new(TokenBucket::new(now, pace.bytes_per_second, burst)),
            meters: Mutex::default(),
            events: broadcast::Sender::new(EVENTS_MAX),
            urgent_permits: Semaphore::new(pace.limits.from_node_max.max(1) as usize),
            compression: CompressionCounters::default(),
        }
    }

    pub(crate) fn compression_stats(&self) -> CompressionStats {
        self.compression.read()
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<TransferEvent> {
        self.events.subscribe()
    }

    pub(super) fn publish(&self, event: TransferEvent) {
        // There may be no listener.
        drop(self.events.send(event));
    }

    /// Handles a change in the number of members. Returns the transfers that may begin.
    pub(crate) fn handle_members(&self, now: MonotonicTime, nodes: u32) -> Vec<Handover> {
        let share = self.pace.limits.share_of(nodes);

        let outgoing = Limits { from_node_max: share.from_node_max, ..UNBOUNDED };
        self.sending.lock().scheduler.handle_limits(now, outgoing)
    }

    /// Replaces the set of transfers that have priority.
    pub(crate) fn set_urgent(&self, now: MonotonicTime, copies: BTreeSet<(PartitionId, NodeName)>) {
        let mut urgent = self.urgent.lock();
        if !copies.is_subset(&urgent.copies) {
            urgent.expected_until = now + KEPT_FREE_FOR;
        }
        urgent.copies = copies;
    }

    /// Returns whether an outgoing transfer has to yield its slot to an urgent one.
    pub(super) fn must_yield(&self, now: MonotonicTime, handover: &Handover) -> bool {
        let sending = self.sending.lock();
        let urgent = self.urgent.lock();
        if urgent.copies.is_empty() || urgent.contains(handover) {
            return false;
        }
        now < urgent.expected_until || sending.requested.keys().any(|other| urgent.contains(other))
    }

    /// Adds an outgoing transfer. Returns the transfers that may begin.
    pub(super) fn handle_requested(
        &self,
        now: MonotonicTime,
        to: NodeName,
        header: StateSnapshotHeader,
    ) -> Vec<Handover> {
        let handover = Handover { partition: header.fence.partition, from: self.me.clone(), to };
        let mut sending = self.sending.lock();
        let requested_at = sending.requested.get(&handover).map_or(now, |transfer| transfer.requested_at);
        sending.requested.insert(handover.clone(), RequestedTransfer { header, requested_at });
        sending.scheduler.handle_requested(now, handover)
    }

    /// Queues a transfer again after its pause, if it is still needed. Returns the transfers that may begin.
    pub(super) fn handle_retry_due(&self, now: MonotonicTime, handover: &Handover) -> Vec<Handover> {
        let mut sending = self.sending.lock();
        match sending.requested.contains_key(handover) {
            true => sending.scheduler.handle_requested(now, handover.clone()),
            false => Vec::new(),
        }
    }

    /// The last requested header of a transfer.
    pub(super) fn header(&self, handover: &Handover) -> Option<StateSnapshotHeader> {
        self.sending.lock().requested.get(handover).map(|transfer| transfer.header)
    }

    /// Records the progress of an outgoing transfer.
    pub(super) fn handle_send_progress(&self, handover: &Handover, done: u64, total: u64) {
        let mut sending = self.sending.lock();
        sending.scheduler.handle_progress(handover, done, Some(total));
        if let Some(fetched) = sending.fetched.get_mut(handover) {
            fetched.bytes_done = done;
            fetched.bytes_total = Some(total);
        }
    }

    /// Records that a new primary is fetching a state snapshot. Returns false if that snapshot is already queued or
    /// being sent.
    pub(super) fn handle_fetched(&self, now: MonotonicTime, handover: &Handover) -> bool {
        let mut sending = self.sending.lock();
        let is_new = !sending.fetched.contains_key(handover);
        sending.fetched.entry(handover.clone()).or_insert_with(|| TransferProgress {
            handover: handover.clone(),
            requested_at: now,
            started_at: None,
            bytes_done: 0,
            bytes_total: None,
        });
        is_new
    }

    /// Records that a transfer that a new primary fetched has finished, successfully or not.
    pub(super) fn handle_fetch_ended(&self, handover: &Handover) {
        self.sending.lock().fetched.remove(handover);
    }

    /// Measurements of the bytes that this node sends to others that catch up.
    pub(super) fn meters(&self) -> MutexGuard<'_, Meters> {
        self.meters.lock()
    }

    /// Frees the slot of a transfer that is backing off or has finished. If the transfer was requested again with
    /// another header in the meantime, it is queued again. Returns the transfers that may begin.
    pub(super) fn handle_send_ended(
        &self,
        now: MonotonicTime,
        handover: &Handover,
        header: &StateSnapshotHeader,
        is_retried: bool,
    ) -> Vec<Handover> {
        let mut sending = self.sending.lock();
        let is_requested_again =
            sending.requested.get(handover).is_some_and(|transfer| transfer.header != *header);
        let mut started = sending.scheduler.handle_ended(now, handover);
        if is_requested_again {
            started.extend(sending.scheduler.handle_requested(now, handover.clone()));
        } else if !is_retried {
            sending.requested.remove(handover);
        }
        started
    }

    /// Removes waiting transfers that are no longer needed.
    pub(super) fn retain(
        &self,
        now: MonotonicTime,
        is_wanted: impl Fn(&Handover, &StateSnapshotHeader) -> bool,
    ) {
        // `is_wanted` locks replicas, so code that holds a replica's lock must never take this one.
        let mut sending = self.sending.lock();
        let OutgoingTransfers { scheduler, requested, .. } = &mut *sending;
        let gone = requested.extract_if(.., |handover, transfer| {
            !scheduler.is_running(handover) && !is_wanted(handover, &transfer.header)
        });
        for (handover, _) in gone.collect::<Vec<_>>() {
            // The transfer wasn't running, so no other one can take its place.
            scheduler.handle_ended(now, &handover);
        }
    }

    /// Returns how many of these bytes may leave now, or the time of the next try.
    fn take_bandwidth(&self, now: MonotonicTime, wanted: usize) -> Allowance {
        self.bucket.lock().take(now, wanted.min(CHUNK_LEN_MAX) as u64)
    }

    /// Decides whether another node may send a state now.
    pub(super) fn admit(
        &self,
        now: MonotonicTime,
        from: NodeName,
        header: &StateSnapshotHeader,
    ) -> TransferDecision {
        let handover = Handover { partition: header.fence.partition, from, to: self.me.clone() };
        let mut receiving = self.receiving.lock();
        let IncomingTransfers { scheduler, reserved } = &mut *receiving;
        let is_expired = |_: &Handover, since: &mut MonotonicTime| now.since(*since) >= RESERVED_FOR;
        for (expired, _) in reserved.extract_if(.., is_expired).collect::<Vec<_>>() {
            scheduler.handle_ended(now, &expired);
        }
        if reserved.contains_key(&handover) {
            // The first response was lost.
            return TransferDecision::Admitted;
        }

        let mut urgent = self.urgent.lock();
        if !urgent.contains(&handover) && now < urgent.expected_until {
            return TransferDecision::Busy;
        }
        if scheduler.handle_requested(now, handover.clone()).contains(&handover) {
            reserved.insert(handover, now);
            return TransferDecision::Admitted;
        }
        if urgent.contains(&handover) {
            urgent.expected_until = now + KEPT_FREE_FOR;
        }

        // The sender will retry. A request that stayed queued would later take a slot that never expires.
        if !scheduler.is_running(&handover) {
            scheduler.handle_ended(now, &handover);
        }
        TransferDecision::Busy
    }

    /// Records that a state begins to arrive. If it wasn't admitted, this node has requested it in order to become the
    /// primary.
    pub(super) fn handle_receive_started(&self, now: MonotonicTime, handover: &Handover) {
        let mut receiving = self.receiving.lock();
        if receiving.reserved.remove(handover).is_none() {
            receiving.scheduler.handle_requested(now, handover.clone());
        }
    }

    /// Records the progress of an incoming transfer.
    pub(super) fn handle_receive_progress(&self, handover: &Handover, done: u64, total: u64) {
        self.receiving.lock().scheduler.handle_progress(handover, done, Some(total));
    }

    /// Records that an incoming transfer has finished, successfully or not.
    pub(super) fn handle_receive_ended(&self, now: MonotonicTime, handover: &Handover) {
        self.receiving.lock().scheduler.handle_ended(now, handover);
    }

    /// Returns whether a state snapshot from this node is arriving or being installed.
    pub(super) fn is_receiving_from(&self, node: &NodeName) -> bool {
        let receiving = self.receiving.lock();
        let mut handovers = receiving.scheduler.progress().map(|progress| progress.handover);
        handovers.any(|handover| handover.from == *node && !receiving.reserved.contains_key(&handover))
    }

    /// Returns whether a state arrives, or is about to.
    pub(super) fn is_expecting_any(&self, now: MonotonicTime) -> bool {
        let receiving = self.receiving.lock();
        let mut handovers = receiving.scheduler.progress().map(|progress| progress.handover);
        handovers.any(|handover| {
            receiving.reserved.get(&handover).is_none_or(|since| now.since(*since) < RESERVED_FOR)
        })
    }

    /// All transfers from and to this node, for operators.
    pub(super) fn list(&self, now: MonotonicTime) -> Vec<Shown> {
        let mut transfers = Vec::new();
        let sending = self.sending.lock();
        let running = (sending.scheduler.progress())
            .filter(|progress| progress.started_at.is_some())
            .map(|progress| (progress.handover.clone(), progress))
            .collect_map();
        for (handover, transfer) in &sending.requested {
            let progress = running.get(handover);
            transfers.push(Shown {
                handover: handover.clone(),
                waits: progress.is_none_or(|progress| progress.bytes_total.is_none()),
                age_ms: millis(now.since(transfer.requested_at)),
                bytes_done: progress.map_or(0, |progress| progress.bytes_done),
                bytes_total: progress.and_then(|progress| progress.bytes_total),
            });
        }

        let show = |progress: TransferProgress| Shown {
            handover: progress.handover,
            waits: progress.bytes_total.is_none(),
            age_ms: millis(now.since(progress.requested_at)),
            bytes_done: progress.bytes_done,
            bytes_total: progress.bytes_total,
        };
        transfers.extend(sending.fetched.values().cloned().map(show));
        drop(sending);

        let receiving = self.receiving.lock();
        transfers.extend(receiving.scheduler.progress().map(show).filter(|shown| !shown.waits));
        transfers
    }

    /// Waits until the bandwidth limit allows further bytes. Returns how many of `wanted` may leave.
    pub(super) async fn wait_for_bandwidth(&self, clock: Clock, wanted: usize) -> usize {
        loop {
            let now = clock.now();
            match self.take_bandwidth(now, wanted) {
                Allowance::Now(bytes) => return usize::try_from(bytes).unwrap_or(wanted).max(1),
                Allowance::At(at) => tokio::time::sleep(at.since(now)).await,
            }
        }
    }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::{Epoch, Generation, StoreId};
    use tumen_core::partitions::fence::Fence;
    use tumen_core::partitions::identity::LogPosition;

    use super::*;

    fn node(n: u32) -> NodeName {
        NodeName::new(&format!("node-{n}")).unwrap()
    }

    fn header(partition: u32, epoch: u64) -> StateSnapshotHeader {
        let partition = PartitionId::user(partition);
        let fence = Fence { generation: Generation::ZERO, epoch: Epoch(epoch), partition };
        StateSnapshotHeader {
            fence,
            store_id: StoreId(1),
            in_sync_store_id: None,
            position: LogPosition::ZERO,
        }
    }

    fn new_transfers(at_once: u32) -> Transfers {
        let limits = Limits { from_node_max: at_once, to_node_max: at_once, total_max: 100 };
        Transfers::new(at(0), node(1), Pace { limits, bytes_per_second: None })
    }

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn a_paused_transfer_frees_its_place_and_stays_listed() {
        let transfers = new_transfers(1);
        let first = transfers.handle_requested(at(0), node(2), header(1, 1));
        assert_eq!(first.len(), 1);
        assert_eq!(transfers.handle_requested(at(1), node(3), header(2, 1)), []);
        let next = transfers.handle_send_ended(at(2), &first[0], &header(1, 1), true);
        assert_eq!(next[0].to, node(3));
        assert_eq!(transfers.list(at(5)).iter().map(|shown| shown.waits).collect::<Vec<_>>(), [true, true]);
        transfers.handle_send_progress(&next[0], 10, 20);
        assert_eq!(transfers.list(at(5))[1].bytes_total, Some(20));
        assert_eq!(transfers.handle_retry_due(at(9), &first[0]), []);
        assert_eq!(transfers.handle_send_ended(at(10), &next[0], &header(2, 1), false), first);
        assert_eq!(transfers.handle_send_ended(at(11), &first[0], &header(1, 1), false), []);
        assert_eq!(transfers.list(at(12)), []);
        assert_eq!(transfers.handle_retry_due(at(13), &first[0]), [], "nobody wants it any more");
    }

    #[test]
    fn a_running_transfer_that_is_requested_again_is_repeated() {
        let transfers = new_transfers(1);
        let first = transfers.handle_requested(at(0), node(2), header(1, 1));
        assert_eq!(transfers.handle_requested(at(1), node(2), header(1, 2)), [], "it runs");
        assert_eq!(transfers.handle_send_ended(at(2), &first[0], &header(1, 1), false), first);
        assert_eq!(transfers.header(&first[0]), Some(header(1, 2)));
    }

    #[test]
    fn transfers_that_are_no_longer_needed_are_removed() {
        let transfers = new_transfers(1);
        let first = transfers.handle_requested(at(0), node(2), header(1, 1));
        transfers.handle_requested(at(0), node(2), header(2, 1));
        transfers.handle_requested(at(0), node(2), header(3, 1));
        transfers.retain(at(1), |handover, _| handover.partition == PartitionId::user(3));
        assert_eq!(transfers.list(at(1)).len(), 2, "what runs looks for itself");
        let next = transfers.handle_send_ended(at(2), &first[0], &header(1, 1), false);
        assert_eq!(next[0].partition, PartitionId::user(3));
    }

    #[test]
    fn a_sender_begins_no_other_transfer_while_it_has_an_urgent_one() {
        let transfers = new_transfers(1);
        let other = transfers.handle_requested(at(0), node(2), header(1, 1)).remove(0);
        transfers.set_urgent(at(0), [(PartitionId::user(2), node(3))].into());
        assert!(transfers.must_yield(at(1), &other), "the urgent one is about to be requested");

        transfers.handle_requested(at(2), node(3), header(2, 1));
        let urgent = transfers.handle_send_ended(at(3), &other, &header(1, 1), true).remove(0);
        assert!(!transfers.must_yield(at(3), &urgent));
        assert!(transfers.must_yield(at(9000), &other));

        transfers.handle_send_ended(at(9001), &urgent, &header(2, 1), false);
        assert!(!transfers.must_yield(at(9002), &other));
    }

    #[test]
    fn a_receiver_keeps_its_next_place_for_an_urgent_transfer() {
        let transfers = new_transfers(1);
        let admit = |now, partition| transfers.admit(at(now), node(2), &header(partition, 1));
        assert_eq!(admit(0, 1), TransferDecision::Admitted);
        transfers.set_urgent(at(0), [(PartitionId::user(2), node(1))].into());
        assert_eq!(admit(1000, 2), TransferDecision::Busy);

        let first = Handover { partition: PartitionId::user(1), from: node(2), to: node(1) };
        transfers.handle_receive_ended(at(1010), &first);
        assert_eq!(admit(1020, 3), TransferDecision::Busy);
        assert_eq!(admit(1050, 2), TransferDecision::Admitted);
    }

    #[test]
    fn a_receiver_enforces_its_limit_and_expires_reservations() {
        let transfers = new_transfers(2);
        let admit = |now, from, partition| transfers.admit(at(now), node(from), &header(partition, 1));
        assert_eq!(
            (admit(0, 2, 1), admit(0, 3, 2)),
            (TransferDecision::Admitted, TransferDecision::Admitted)
        );
        assert_eq!((admit(1, 2, 1), admit(1, 3, 3)), (TransferDecision::Admitted, TransferDecision::Busy));
        let incoming = Handover { partition: PartitionId::user(1), from: node(2), to: node(1) };
        transfers.handle_receive_started(at(2), &incoming);
        transfers.handle_receive_progress(&incoming, 1, 2);
        assert_eq!(transfers.list(at(2)).len(), 1);
        assert_eq!(
            (admit(3, 2, 1), admit(3, 3, 3)),
            (TransferDecision::Busy, TransferDecision::Busy),
            "it comes already"
        );
        // The transfer from node 3 never began. The other one is still running.
        assert_eq!(
            (admit(5000, 4, 4), admit(5000, 4, 5)),
            (TransferDecision::Admitted, TransferDecision::Busy)
        );
        transfers.handle_receive_ended(at(5001), &incoming);
        assert_eq!(admit(5002, 4, 5), TransferDecision::Admitted);
    }
}
