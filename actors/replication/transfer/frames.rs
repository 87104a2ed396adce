//! The frames between the replicas of two nodes: their encoding, and the responses to one frame, which are sent
//! together. Messages that every write sends are encoded by hand, and all others with serde.
//!
//! ```text
//!  frame   item item item ..
//!          3 │ a round of heartbeats
//!  item    1 │ fence · to · counts · prev · mark │ length │ entries, as they stand in a log on disk
//!          2 │ fence · store id · end
//!          0 │ length │ anything else
//! ```
//!
//! Numbers are little-endian and of fixed width. An acknowledgement has only the store id of its replica, because the
//! connection identifies the node.
//!
//! ```text
//!  frame: Append 3, Append 7, Seal 9 ─▶ Acked 3 · Acked 7 · Sealed 9 ─ the last of them is on disk ─▶ sent together
//! ```

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tumen_core::ids::{Epoch, Generation, GroupId, NodeName, PartitionId, StoreId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::ReplicaId;
use tumen_core::partitions::replication::heartbeats::RoundChanges;
use tumen_core::partitions::replication::wire::{Reply, Request};
use tumen_core::wire::PutNumber;

use crate::codec;
use crate::replication::store::records::{put_entry, take_entry};
use crate::transport::Responder;

// Estimates by which the list of a frame's messages rarely has to grow.
const REQUEST_LEN_USUAL: usize = 64;
const REPLY_LEN_USUAL: usize = 32;
const MESSAGES_USUAL: usize = 32;

const OTHER: u8 = 0;
const APPEND: u8 = 1;
const ACKED: u8 = 2;
const ROUND: u8 = 3;

/// Bytes that aren't a valid message. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is damaged, or was written by another version")]
pub(super) struct MalformedMessage;

/// Encodes a primary's request.
pub(super) fn put_request(into: &mut BytesMut, request: &Request<Bytes>) {
    let Request::Append { fence, store_id: to, in_sync_store_id: counts, prev, entries, commit_index } =
        request
    else {
        return put_other(into, request);
    };
    into.put_u8(APPEND);
    put_fence(into, fence);
    into.put_u64_le(to.0);
    into.put_u8(u8::from(counts.is_some()));
    into.put_u64_le(counts.map_or(0, |store_id| store_id.0));
    into.put_u64_le(prev.epoch.0);
    into.put_u64_le(prev.sequence);
    into.put_u64_le(*commit_index);
    put_part(into, |into| entries.iter().for_each(|entry| put_entry(into, entry)));
}

/// Decodes the requests of primaries.
///
/// # Errors
/// A part of the frame is invalid.
pub(super) fn take_requests(mut frame: Bytes) -> Result<Vec<Request<Bytes>>, MalformedMessage> {
    let mut requests = Vec::with_capacity((frame.len() / REQUEST_LEN_USUAL).min(MESSAGES_USUAL));
    while frame.has_remaining() {
        requests.push(take_request(&mut frame)?);
    }
    Ok(requests)
}

fn take_request(frame: &mut Bytes) -> Result<Request<Bytes>, MalformedMessage> {
    match frame.try_get_u8()? {
        APPEND => {
            let fence = take_fence(frame)?;
            let to = StoreId(frame.try_get_u64_le()?);
            let counts = match (frame.try_get_u8()?, frame.try_get_u64_le()?) {
                (0, 0) => None,
                (1, store_id) => Some(StoreId(store_id)),
                _ => return Err(MalformedMessage),
            };
            let prev = LogPosition::new(Epoch(frame.try_get_u64_le()?), frame.try_get_u64_le()?);
            let commit_index = frame.try_get_u64_le()?;
            let mut log = take_part(frame)?;
            let mut entries = Vec::new();
            while log.has_remaining() {
                entries.push(take_entry(&mut log).ok_or(MalformedMessage)?);
            }
            Ok(Request::Append { fence, store_id: to, in_sync_store_id: counts, prev, entries, commit_index })
        }
        OTHER => take_other(frame),
        _ => Err(MalformedMessage),
    }
}

/// Encodes a round of heartbeats, which is a frame of its own.
pub(super) fn put_round(into: &mut BytesMut, round: &RoundChanges) {
    into.put_u8(ROUND);
    codec::encode_body_into(round, into).expect("a round has one small request for each partition");
}

/// Decodes a round of heartbeats. `None`: this is another frame.
pub(super) fn take_round(frame: &[u8]) -> Result<Option<RoundChanges>, MalformedMessage> {
    let [ROUND, round @ ..] = frame else { return Ok(None) };
    codec::decode_body(round).map(Some).map_err(|_| MalformedMessage)
}

/// Encodes a replica's response.
pub(super) fn put_reply(into: &mut BytesMut, reply: &Reply<Bytes>) {
    let Reply::Acked { fence, replica: by, end } = reply else { return put_other(into, reply) };
    into.put_u8(ACKED);
    put_fence(into, fence);
    into.put_u64_le(by.life.0);
    into.put_u64_le(*end);
}

/// Decodes the responses of a node's replicas.
///
/// # Errors
/// A part of the frame is invalid.
pub(super) fn take_replies(node: &NodeName, mut frame: Bytes) -> Result<Vec<Reply<Bytes>>, MalformedMessage> {
    let mut replies = Vec::with_capacity((frame.len() / REPLY_LEN_USUAL).min(MESSAGES_USUAL));
    while frame.has_remaining() {
        replies.push(match frame.try_get_u8()? {
            ACKED => {
                let fence = take_fence(&mut frame)?;
                let by = ReplicaId { node: node.clone(), life: StoreId(frame.try_get_u64_le()?) };
                Reply::Acked { fence, replica: by, end: frame.try_get_u64_le()? }
            }
            OTHER => take_other(&mut frame)?,
            _ => return Err(MalformedMessage),
        });
    }
    Ok(replies)
}

fn put_other<T: Serialize>(into: &mut BytesMut, value: &T) {
    into.put_u8(OTHER);
    put_part(into, |into| {
        codec::encode_body_into(value, into).expect("what copies say is bounded and encodable");
    });
}

fn take_other<T: DeserializeOwned>(frame: &mut Bytes) -> Result<T, MalformedMessage> {
    codec::decode_body(&take_part(frame)?).map_err(|_| MalformedMessage)
}

/// Writes a part with its length in front.
fn put_part(into: &mut BytesMut, put: impl FnOnce(&mut BytesMut)) {
    let at = into.len();
    into.put_u32_le(0);
    put(into);
    let len = u32::try_from(into.len() - at - 4).expect("parts are shorter than frames");
    into[at..at + 4].copy_from_slice(&len.to_le_bytes());
}

fn take_part(frame: &mut Bytes) -> Result<Bytes, MalformedMessage> {
    let len = frame.try_get_u32_le()? as usize;
    if len > frame.len() { Err(MalformedMessage) } else { Ok(frame.split_to(len)) }
}

fn put_fence(into: &mut BytesMut, Fence { generation, epoch, partition }: &Fence) {
    into.put_u64_le(generation.0);
    into.put_u64_le(epoch.0);
    into.put_u8(partition.group as u8);
    into.put_u32_le(partition.index);
}

fn take_fence(frame: &mut Bytes) -> Result<Fence, MalformedMessage> {
    let generation = Generation(frame.try_get_u64_le()?);
    let epoch = Epoch(frame.try_get_u64_le()?);
    let group = match frame.try_get_u8()? {
        0 => GroupId::Users,
        1 => GroupId::Names,
        _ => return Err(MalformedMessage),
    };
    Ok(Fence { generation, epoch, partition: PartitionId { group, index: frame.try_get_u32_le()? } })
}

impl From<bytes::TryGetError> for MalformedMessage {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}

/// Receives one response.
#[derive(Debug)]
pub(crate) enum ReplySlot {
    /// An index in a frame with other responses.
    Frame(Arc<ReplyFrame>, usize),
    /// A response that is sent on its own.
    Single(oneshot::Sender<Reply<Bytes>>),
}

impl ReplySlot {
    /// Sends the response, whose changes are now on disk.
    pub(crate) fn fill(self, reply: Reply<Bytes>) {
        match self {
            Self::Frame(frame, at) => frame.fill(at, reply),
            // The receiver may have stopped waiting.
            Self::Single(waiter) => drop(waiter.send(reply)),
        }
    }
}

/// A response with its destination.
#[derive(Debug)]
pub(crate) struct SlottedReply {
    pub(crate) slot: ReplySlot,
    pub(crate) reply: Reply<Bytes>,
}

/// Responses that are sent together. If one of them never becomes available, none is sent, and the primary resends its
/// requests.
#[derive(Debug)]
pub(crate) struct ReplyFrame(Mutex<Option<IncompleteFrame>>);

#[derive(Debug)]
struct IncompleteFrame {
    replies: Vec<Option<Reply<Bytes>>>,
    missing: usize,
    to: Responder,
}

impl ReplyFrame {
    /// Creates a frame in which some responses are still missing.
    pub(super) fn new(replies: Vec<Option<Reply<Bytes>>>, to: Responder) -> Arc<Self> {
        let missing = replies.iter().filter(|reply| reply.is_none()).count();
        Arc::new(Self(Mutex::new(Some(IncompleteFrame { replies, missing, to }))))
    }

    fn fill(&self, at: usize, reply: Reply<Bytes>) {
        let mut guard = self.0.lock();
        let Some(incomplete) = guard.as_mut() else { return };
        incomplete.replies[at] = Some(reply);
        incomplete.missing -= 1;
        if incomplete.missing > 0 {
            return;
        }
        let complete = guard.take();
        drop(guard);
        if let Some(IncompleteFrame { replies, to, .. }) = complete {
            send_replies(to, &replies.into_iter().flatten().collect::<Vec<_>>());
        }
    }
}

/// Sends the responses to a frame.
pub(super) fn send_replies(to: Responder, replies: &[Reply<Bytes>]) {
    to.send_with(|buffer| replies.iter().for_each(|reply| put_reply(buffer, reply)));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tumen_core::partitions::replication::{Body, ReplicatedEntry};

    use super::*;

    fn node() -> NodeName {
        NodeName::new("n1").unwrap()
    }

    fn fences() -> impl Strategy<Value = Fence> {
        (any::<u64>(), any::<u64>(), any::<bool>(), any::<u32>()).prop_map(
            |(generation, epoch, users, index)| {
                let group = if users { GroupId::Users } else { GroupId::Names };
                let partition = PartitionId { group, index };
                Fence { generation: Generation(generation), epoch: Epoch(epoch), partition }
            },
        )
    }

    fn positions() -> impl Strategy<Value = LogPosition> {
        (any::<u64>(), any::<u64>()).prop_map(|(epoch, sequence)| LogPosition::new(Epoch(epoch), sequence))
    }

    fn entries() -> impl Strategy<Value = Vec<ReplicatedEntry<Bytes>>> {
        let data = proptest::collection::vec(any::<u8>(), 0..40);
        let body = prop_oneof![1 => Just(Body::Opening), 4 => data.prop_map(|data| Body::Data(data.into()))];
        let entry =
            (any::<u64>(), body).prop_map(|(epoch, body)| ReplicatedEntry { epoch: Epoch(epoch), body });
        proptest::collection::vec(entry, 0..5)
    }

    fn store_ids() -> impl Strategy<Value = Option<StoreId>> {
        proptest::option::of(any::<u64>().prop_map(StoreId))
    }

    fn requests() -> impl Strategy<Value = Request<Bytes>> {
        let append = (fences(), any::<u64>(), store_ids(), positions(), entries(), any::<u64>());
        prop_oneof![
            3 => append.prop_map(|(fence, to, counts, prev, entries, mark)| {
                Request::Append { fence, store_id: StoreId(to), in_sync_store_id: counts, prev, entries, commit_index: mark }
            }),
            1 => (fences(), store_ids()).prop_map(|(fence, counts)| Request::Seal { fence, in_sync_store_id: counts }),
            1 => (fences(), any::<u64>(), any::<u64>(), positions(), positions()).prop_map(
                |(fence, to, asker, last, shared)| Request::Fetch {
                    fence, store_id: StoreId(to), requester_store_id: StoreId(asker), last, shared
                }
            ),
        ]
    }

    fn replies() -> impl Strategy<Value = Reply<Bytes>> {
        let by = any::<u64>().prop_map(|store_id| ReplicaId { node: node(), life: StoreId(store_id) });
        let tail = (fences(), by.clone(), positions(), entries());
        prop_oneof![
            3 => (fences(), by.clone(), any::<u64>()).prop_map(|(fence, by, end)| Reply::Acked { fence, replica: by, end }),
            1 => (fences(), by, fences()).prop_map(|(fence, by, sealed)| Reply::Rejected { fence, replica: by, sealed_fence: sealed }),
            1 => tail.prop_map(|(fence, by, prev, entries)| Reply::Tail { fence, replica: by, prev, entries }),
        ]
    }

    proptest! {
        #[test]
        fn what_was_said_is_what_is_read(
            requests in proptest::collection::vec(requests(), 0..5),
            replies in proptest::collection::vec(replies(), 0..5),
        ) {
            let mut bytes = BytesMut::new();
            requests.iter().for_each(|request| put_request(&mut bytes, request));
            let whole = bytes.freeze();
            prop_assert_eq!(take_requests(whole.clone()), Ok(requests));
            for len in 0..whole.len() {
                // A truncated frame is invalid, or has fewer items.
                drop(take_requests(whole.slice(..len)));
            }
            let mut bytes = BytesMut::new();
            replies.iter().for_each(|reply| put_reply(&mut bytes, reply));
            prop_assert_eq!(take_replies(&node(), bytes.freeze()), Ok(replies));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(take_requests(bytes.clone().into()));
            drop(take_replies(&node(), bytes.into()));
        }
    }
}
