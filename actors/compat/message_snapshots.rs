//! One partition's part in a [consistent snapshot](MessageSnapshotStep) of sent messages. The partition briefly stops accepting
//! messages, and keeps a copy of its entities and messages until a backup has read it. The copy shares its memory with
//! the table.
//!
//! Only a cluster with nodes before 0.1.12 takes these snapshots. Other clusters copy [all their
//! data](tumen_core::backup) at one point in time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::entities::messages::requests::{Held, MessageSnapshotPage, MessageSnapshotStep};
use tumen_core::partitions::reject_reason::{CONSISTENT_SNAPSHOT_LOST, RejectReason};
use tumen_core::partitions::request::{CallError, Reply};

use crate::calls::delivery::{Delivery, PendingReply};
use crate::calls::export_parts::{PART_LEN, Pages, all_parts};
use crate::clock::random_u64;
use crate::codec;
use crate::entities::messages::store::MessageStore;
use crate::entities::partition::Partition;
use crate::entities::partition::exports::KEPT_FOR;
use crate::entities::partition::reads::Reads;
use crate::entities::replies::{encode_reply, malformed};

/// Number of snapshots that a partition keeps. A further one replaces the snapshot that would expire first. Each
/// snapshot keeps a copy of the table from being freed.
const CUTS_MAX: usize = 4;
/// After this time, a partition accepts messages again even if the backup has not resumed it. Otherwise a backup that
/// dies would block all sent messages.
const HELD_FOR: Duration = Duration::from_secs(10);

/// A partition's consistent snapshots, by id.
#[derive(Default)]
pub(crate) struct Cuts {
    by_id: SortedMap<u64, MessageSnapshot>,
}

struct MessageSnapshot {
    token: u64,
    stage: Stage,
    parts: Option<Arc<Mutex<Pages>>>,
    expires_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Held,
    Released,
}

enum Outcome {
    Reply(Bytes),
    /// The page from this part on is still to be read.
    Page(Arc<Mutex<Pages>>, u64),
}

impl Cuts {
    pub(crate) fn is_holding(&self, now: Instant) -> bool {
        self.by_id.values().any(|cut| cut.stage == Stage::Held && now < cut.expires_at)
    }

    /// Drops the snapshots that are no longer used. Returns when the next one expires.
    pub(crate) fn expire(&mut self, now: Instant) -> Option<Instant> {
        self.by_id.retain(|_, cut| now < cut.expires_at);
        self.by_id.values().map(|cut| cut.expires_at).min()
    }

    fn hold(&mut self, now: Instant, id: u64) -> u64 {
        let first = self.by_id.iter().min_by_key(|(_, cut)| cut.expires_at).map(|(id, _)| *id);
        if let Some(first) = first
            && self.by_id.len() >= CUTS_MAX
            && !self.by_id.contains_key(&id)
        {
            self.by_id.remove(&first);
        }
        let new = || MessageSnapshot {
            token: random_u64(),
            stage: Stage::Held,
            parts: None,
            expires_at: now + HELD_FOR,
        };
        self.by_id.entry(id).or_insert_with(new).token
    }

    /// Handles a [`MessageSnapshotStep`].
    pub(crate) fn handle(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        reads: &Reads,
        delivery: Delivery,
    ) {
        match self.take_step(partition, messages, &delivery.body) {
            Ok(Outcome::Page(pages, from)) => reads.answer_later(delivery, move |_| page(&pages, from)),
            Ok(Outcome::Reply(reply)) => {
                partition.log.finish_reads(vec![PendingReply { delivery, reply: Ok(reply) }]);
            }
            Err(err) => partition.log.finish_reads(vec![PendingReply { delivery, reply: Err(err) }]),
        }
    }

    fn take_step(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        body: &[u8],
    ) -> Result<Outcome, CallError> {
        let (id, step): (u64, MessageSnapshotStep) = codec::decode_body(body).map_err(|_| malformed())?;
        let now = partition.now.instant;

        // Expire first. Messages may have got through after a pause expired, so the later steps of that snapshot must
        // fail (O9).
        self.expire(now);
        // Otherwise the host may skip `send_durable_messages`, which frees the copies of expired snapshots.
        messages.activate();

        match (step, self.by_id.get_mut(&id)) {
            (MessageSnapshotStep::Hold, _) => {
                let token = self.hold(now, id);
                return encode_reply(&Held { token, accepted: messages.marks().accepted.clone() })
                    .map(Outcome::Reply);
            }
            (MessageSnapshotStep::Copy { token, accepted }, Some(cut)) if cut.token == token => {
                let index = partition.slot.fence().partition.index;
                cut.parts.get_or_insert_with(|| {
                    Arc::new(Mutex::new(Pages::new(all_parts(
                        partition.records.table().copy(),
                        index,
                        accepted,
                    ))))
                });
            }
            (MessageSnapshotStep::Release { token }, Some(cut))
                if cut.token == token && cut.parts.is_some() =>
            {
                cut.stage = Stage::Released;
                cut.expires_at = now + KEPT_FOR;
            }
            (MessageSnapshotStep::Keep, Some(cut)) if cut.stage == Stage::Released => {
                cut.expires_at = now + KEPT_FOR;
            }
            // Only the release step confirms that the pause lasted long enough, so no page is sent before it (O9).
            (
                MessageSnapshotStep::Read { from },
                Some(MessageSnapshot { stage: Stage::Released, parts: Some(parts), expires_at, .. }),
            ) => {
                *expires_at = now + KEPT_FOR;
                return Ok(Outcome::Page(Arc::clone(parts), from));
            }
            (MessageSnapshotStep::End, _) => drop(self.by_id.remove(&id)),
            _ => return Err(RejectReason::ConsistentSnapshotLost.error(CONSISTENT_SNAPSHOT_LOST)),
        }
        Ok(Outcome::Reply(Bytes::new()))
    }
}

/// Handles a [`MessageSnapshotStep::Read`]. May wait for the disk.
fn page(pages: &Mutex<Pages>, from: u64) -> Reply {
    let page = pages.lock().read(from, PART_LEN)?;
    let (parts, more) =
        page.ok_or_else(|| RejectReason::ConsistentSnapshotLost.error(CONSISTENT_SNAPSHOT_LOST))?;
    encode_reply(&MessageSnapshotPage { parts, more })
}
