//! Passes the requests of other nodes' primaries to the replicas here, and answers each frame.

use std::sync::Arc;

use bytes::Bytes;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::WriteNumber;
use tumen_core::partitions::replication::wire::{Reply as CopyReply, Request};

use super::frames::{self, ReplyFrame, ReplySlot, SlottedReply};
use crate::replication::capacity_guard::CapacityGuard;
use crate::replication::driver::Driver;
use crate::replication::leadership::uncounted::is_given_up;
use crate::replication::local_node::LocalNode;
use crate::replication::perform::Perform;
use crate::replication::replica::LocalReplica;
use crate::replication::replica_table::ReplicaTable;
use crate::replication::store::storage::ReplicaStorage;
use crate::transport::{DATA_LEN_MAX, IncomingRequest, Serve};

/// Serves the frames of other nodes.
pub(in crate::replication) struct FrameReceiver {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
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
        }
    }

    /// Returns whether a request must stay unanswered, because its primary might overwrite given-up entries next.
    fn must_ignore(&self, replica: &LocalReplica, request: &Request<Bytes>) -> bool {
        let Request::Seal { fence, in_sync_store_id } = request else { return false };
        let held = replica.contents();
        if *in_sync_store_id == Some(held.replica.life) || held.last == LogPosition::ZERO {
            return false;
        }
        // Only a snapshot with the primary's epoch has all losses before it.
        self.local.newest_snapshot().is_none_or(|snapshot| {
            snapshot.epoch_of(fence.partition) < Some(fence.epoch) || is_given_up(&snapshot, replica)
        })
    }
}

/// An answer that waits for a write, with its place in the frame.
struct AwaitedReply {
    at: usize,
    replica: Arc<LocalReplica>,
    after: WriteNumber,
    reply: CopyReply<Bytes>,
}

impl Serve for FrameReceiver {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for mut incoming in batch.drain(..) {
            let len = incoming.body.len();
            let requests = match frames::take_requests(std::mem::take(&mut incoming.body)) {
                Ok(requests) if len <= DATA_LEN_MAX => requests,
                Ok(_) => continue,
                Err(error) => {
                    tracing::warn!(from = %incoming.from(), %error, "malformed replication request dropped");
                    continue;
                }
            };
            if !self.replicas.is_confirmed() {
                // The primary repeats its request.
                continue;
            }

            let now = self.local.now();
            let from = incoming.from().clone();
            let mut replies = Vec::with_capacity(requests.len());
            let mut awaited = Vec::new();
            let mut changed = Vec::with_capacity(requests.len());
            for request in requests {
                if !self.replicas.is_of_this_side(request.fence()) {
                    // The primary repeats its request, and both may be on the same side by then.
                    continue;
                }
                if self.capacity.lacks_room_for(&request) {
                    // The primary repeats its request.
                    continue;
                }

                let replica = self.replicas.get_or_create(request.fence().partition);
                if self.must_ignore(&replica, &request) {
                    continue;
                }
                let answer =
                    self.driver.drive(&replica, |out| replica.handle_request(now, &from, request, out));
                match answer.after {
                    None => replies.push(Some(answer.reply)),
                    Some(after) => {
                        awaited.push(AwaitedReply {
                            at: replies.len(),
                            replica: Arc::clone(&replica),
                            after,
                            reply: answer.reply,
                        });
                        replies.push(None);
                    }
                }
                changed.push(replica);
            }

            // One journal write for all requests of this frame.
            if !self.storage.write_journal(&changed) {
                continue;
            }

            if awaited.is_empty() {
                frames::send_replies(incoming.reply, &replies.into_iter().flatten().collect::<Vec<_>>());
                continue;
            }

            let frame = ReplyFrame::new(replies, incoming.reply);
            for AwaitedReply { at, replica, after, reply } in awaited {
                let answer = SlottedReply { slot: ReplySlot::Frame(Arc::clone(&frame), at), reply };
                if let Some(SlottedReply { slot, reply }) =
                    replica.with_disk_state(|disk_state| disk_state.hold_reply(after, answer)).flatten()
                {
                    slot.fill(reply);
                }
            }
        }
    }
}
