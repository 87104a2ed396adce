//! Passes the requests from other nodes' primaries to the local replicas, and responds to each frame.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::WriteNumber;
use tumen_core::partitions::replication::heartbeats::{LastRound, RoundChanges};
use tumen_core::partitions::replication::wire::{Reply as CopyReply, Request};
use tumen_core::{MonotonicTime, SortedMap};

use super::frames::{self, MalformedMessage, ReplyFrame, ReplySlot, SlottedReply};
use crate::replication::capacity_guard::CapacityGuard;
use crate::replication::driver::Driver;
use crate::replication::leadership::uncounted::has_failed_permanently;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::Perform;
use crate::replication::replica::LocalReplica;
use crate::replication::replica_table::ReplicaTable;
use crate::replication::store::storage::ReplicaStorage;
use crate::transport::{DATA_LEN_MAX, IncomingRequest, Responder, Serve};

/// Time for which the last round of heartbeats of a node is kept.
const ROUND_KEPT_FOR: Duration = Duration::from_secs(60);

/// Serves the frames of other nodes.
pub(in crate::replication) struct FrameReceiver {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    rounds: Mutex<SortedMap<NodeBoot, KeptRound>>,
}

struct KeptRound {
    round: LastRound,
    received_at: MonotonicTime,
}

impl FrameReceiver {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            rounds: Mutex::default(),
        }
    }

    /// Passes a frame's requests to their replicas, and adds those replicas to `changed`. With `None`, the primaries
    /// have to resend the requests.
    fn handle_frame(
        &self,
        from: &NodeBoot,
        incoming: IncomingRequest,
        changed: &mut Vec<Arc<LocalReplica>>,
    ) -> Result<Option<Answers>, MalformedMessage> {
        if incoming.body.len() > DATA_LEN_MAX || !self.replicas.is_confirmed() {
            return Ok(None);
        }

        let now = self.local.now();
        let round = frames::take_round(&incoming.body)?;
        let is_round = round.is_some();
        let requests = match round {
            Some(changes) => self.restore_round(now, from, changes),
            None => Some(frames::take_requests(incoming.body)?),
        };
        let Some(requests) = requests else { return Ok(None) };

        let mut replies = Vec::with_capacity(requests.len());
        let mut awaited = Vec::new();
        changed.reserve(requests.len());
        for request in requests {
            if !self.replicas.accepts_primary(&self.local, from, request.fence()) {
                // The primary resends its request, and by then this node may have a snapshot that lists the primary.
                continue;
            }
            if self.capacity.lacks_capacity_for(&request) {
                // The primary resends its request.
                continue;
            }

            let replica = self.replicas.get_or_create(request.fence().partition);
            if self.must_ignore(&replica, &request) {
                continue;
            }
            let response = self.driver.drive(&replica, |out| replica.handle_request(now, from, request, out));
            match response.after {
                // The primary has this acknowledgement already.
                _ if is_round && matches!(response.reply, CopyReply::Acked { .. }) => {}
                None => replies.push(Some(response.reply)),
                Some(after) => {
                    awaited.push(AwaitedReply {
                        at: replies.len(),
                        replica: Arc::clone(&replica),
                        after,
                        reply: response.reply,
                    });
                    replies.push(None);
                }
            }
            changed.push(replica);
        }

        Ok(Some(Answers { replies, awaited, to: incoming.reply }))
    }

    fn restore_round(
        &self,
        now: MonotonicTime,
        from: &NodeBoot,
        changes: RoundChanges,
    ) -> Option<Vec<Request<Bytes>>> {
        let mut rounds = self.rounds.lock();
        let mut round = rounds.remove(from).map(|kept| kept.round).unwrap_or_default();
        rounds.retain(|_, kept| now.since(kept.received_at) < ROUND_KEPT_FOR);

        let requests = round.receive(changes);
        rounds.insert(from.clone(), KeptRound { round, received_at: now });
        requests
    }

    /// Returns whether a request must be ignored, because its primary might next overwrite entries that have to be
    /// quarantined first.
    fn must_ignore(&self, replica: &LocalReplica, request: &Request<Bytes>) -> bool {
        let Request::Seal { fence, in_sync_store_id } = request else { return false };
        let held = replica.contents();
        if *in_sync_store_id == Some(held.replica.life) || held.last == LogPosition::ZERO {
            return false;
        }
        // Only a snapshot with the primary's epoch has all losses before it.
        self.local.newest_snapshot().is_none_or(|snapshot| {
            snapshot.epoch_of(fence.partition) < Some(fence.epoch)
                || has_failed_permanently(&snapshot, replica)
        })
    }
}

/// A response that is waiting for a write, with its index in the frame.
struct AwaitedReply {
    at: usize,
    replica: Arc<LocalReplica>,
    after: WriteNumber,
    reply: CopyReply<Bytes>,
}

/// The responses to one frame, which wait for the journal.
struct Answers {
    replies: Vec<Option<CopyReply<Bytes>>>,
    awaited: Vec<AwaitedReply>,
    to: Responder,
}

impl Serve for FrameReceiver {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        let mut changed = Vec::new();
        let mut responses = Vec::with_capacity(batch.len());
        for incoming in batch.drain(..) {
            let from = incoming.from().clone();
            match self.handle_frame(&from, incoming, &mut changed) {
                Ok(handled) => responses.extend(handled),
                Err(error) => tracing::warn!(%from, %error, "malformed replication request dropped"),
            }
        }

        // One journal write for all frames of this read.
        if responses.is_empty() || !self.storage.write_journal(&changed) {
            return;
        }

        for Answers { replies, awaited, to } in responses {
            if awaited.is_empty() {
                frames::send_replies(to, &replies.into_iter().flatten().collect::<Vec<_>>());
                continue;
            }

            let frame = ReplyFrame::new(replies, to);
            for AwaitedReply { at, replica, after, reply } in awaited {
                let response = SlottedReply { slot: ReplySlot::Frame(Arc::clone(&frame), at), reply };
                if let Some(SlottedReply { slot, reply }) =
                    replica.with_disk_state(|disk_state| disk_state.hold_reply(after, response)).flatten()
                {
                    slot.fill(reply);
                }
            }
        }
    }
}
