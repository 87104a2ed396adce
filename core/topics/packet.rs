//! Encoding of batches and their replies between nodes. The reader checks all lengths.
//!
//! ```text
//! batch:  stream (u64) · number (u64) · entries
//! entry:  1 Subscribers  subscription (u64) · count (u32) · topic   number of subscribers on this node; 0: none left
//!         2 Member       present (u8) · actor (u64) · group         an actor of this node joined or left a group
//!         3 Message      flags (u8) · series (u64) · number (u64) · retainer, if flagged · topic · body
//!         4 Position     retains (u8) · series (u64) · number (u64) · topic    position of the latest message so far
//!         5 RoomEntry    present (u8) · number (u64) · room · value      as Member, with a value
//!         6 Retainer     actor (u64) · fence (u128) · topic          the instance of an actor that retains this node's value
//! reply:  0 Accepted     a count (u32) for each message that requested one
//!         1 Restart      start a new stream: this was not the next batch
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::{GroupKey, Position, Retainer};
use crate::cluster::topics::{MESSAGE_LEN_MAX, TOPIC_LEN_MAX};
use crate::names::Name;

/// Length of stream and number.
pub(super) const HEADER_LEN: usize = 16;

const SUBSCRIBERS: u8 = 1;
const MEMBER: u8 = 2;
const MESSAGE: u8 = 3;
const POSITION: u8 = 4;
const ROOM_ENTRY: u8 = 5;
const RETAINER: u8 = 6;

const ACCEPTED: u8 = 0;
const RESTART: u8 = 1;

/// The publisher retains the message.
const RETAINED: u8 = 1;
/// The publisher requests the number of recipients.
const WANTS_COUNT: u8 = 2;
/// The message was published earlier, and is sent for new subscribers.
const REPEATED: u8 = 4;
/// A retainer follows the number. Like the entry [`RETAINER`], it needs the cluster's version 0.2.0.
const HAS_RETAINER: u8 = 8;

/// Maximum length of a body that is copied out of its batch. A short message in a queue would otherwise keep the whole
/// batch in memory.
const COPIED_BODY_LEN_MAX: usize = 16 << 10;

/// Malformed bytes. Entries before them took effect, later ones did not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed: {0}")]
pub struct PacketError(pub &'static str);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PacketEntry {
    Subscribers { topic: String, subscription: u64, count: u32 },
    Member { group: GroupKey, actor: u64, value: Option<Bytes> },
    Message(MessageEntry),
    Position { topic: String, retains: bool, series: u64, number: u64 },
    Retainer { topic: String, retainer: Retainer },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MessageEntry {
    /// Topic, length of the body and body, as received.
    pub(super) bytes: Bytes,
    pub(super) topic_len: usize,
    pub(super) retained: bool,
    pub(super) wants_count: bool,
    pub(super) repeated: bool,
    pub(super) retainer: Option<Retainer>,
    pub(super) series: u64,
    pub(super) number: u64,
}

impl MessageEntry {
    /// Name of the topic. `None`: it is not valid UTF-8.
    pub(super) fn topic(&self) -> Option<&str> {
        std::str::from_utf8(self.bytes.get(..self.topic_len)?).ok()
    }

    pub(super) fn body(&self) -> Bytes {
        let body = self.bytes.get(self.topic_len + 4..).unwrap_or_default();
        if body.len() <= COPIED_BODY_LEN_MAX {
            Bytes::copy_from_slice(body)
        } else {
            self.bytes.slice(self.topic_len + 4..)
        }
    }
}

/// Flags of a message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MessageFlags {
    pub(super) retained: bool,
    pub(super) wants_count: bool,
    pub(super) repeated: bool,
    pub(super) retainer: Option<Retainer>,
}

pub(super) fn put_header(into: &mut BytesMut, stream: u64, number: u64) {
    into.put_u64_le(stream);
    into.put_u64_le(number);
}

pub(super) fn put_subscribers(into: &mut BytesMut, topic: &str, subscription: u64, count: u32) {
    into.put_u8(SUBSCRIBERS);
    into.put_u64_le(subscription);
    into.put_u32_le(count);
    put_topic(into, topic);
}

/// Writes a member. One without a value has left.
pub(super) fn put_member(into: &mut BytesMut, group: &GroupKey, actor: u64, value: Option<&Bytes>) {
    let (kind, name) = match group {
        GroupKey::Actors(name) => (MEMBER, name),
        GroupKey::Room(name) => (ROOM_ENTRY, name),
    };
    into.put_u8(kind);
    into.put_u8(u8::from(value.is_some()));
    into.put_u64_le(actor);
    put_short(into, name.as_bytes());
    if kind == ROOM_ENTRY {
        put_short(into, value.unwrap_or(&Bytes::new()));
    }
}

/// Writes less than 64 KiB with their length.
fn put_short(into: &mut BytesMut, bytes: &[u8]) {
    into.put_u16_le(u16::try_from(bytes.len()).unwrap_or(u16::MAX));
    into.put_slice(bytes);
}

pub(super) fn encode_message(
    topic: &str,
    flags: MessageFlags,
    Position { series, number }: Position,
    body: &[u8],
) -> Bytes {
    let mut entry = BytesMut::with_capacity(23 + topic.len() + body.len());
    entry.put_u8(MESSAGE);
    let flag = |is: bool, flag: u8| if is { flag } else { 0 };
    entry.put_u8(
        flag(flags.retained, RETAINED)
            | flag(flags.wants_count, WANTS_COUNT)
            | flag(flags.repeated, REPEATED)
            | flag(flags.retainer.is_some(), HAS_RETAINER),
    );
    entry.put_u64_le(series);
    entry.put_u64_le(number);
    if let Some(retainer) = flags.retainer {
        put_instance(&mut entry, retainer);
    }
    put_topic(&mut entry, topic);
    entry.put_u32_le(u32::try_from(body.len()).unwrap_or(u32::MAX));
    entry.put_slice(body);
    entry.freeze()
}

pub(super) fn encode_position(topic: &str, retains: bool, Position { series, number }: Position) -> Bytes {
    let mut entry = BytesMut::with_capacity(19 + topic.len());
    entry.put_u8(POSITION);
    entry.put_u8(u8::from(retains));
    entry.put_u64_le(series);
    entry.put_u64_le(number);
    put_topic(&mut entry, topic);
    entry.freeze()
}

pub(super) fn put_retainer(into: &mut BytesMut, topic: &str, retainer: Retainer) {
    into.put_u8(RETAINER);
    put_instance(into, retainer);
    put_topic(into, topic);
}

fn put_instance(into: &mut BytesMut, Retainer { actor, fence }: Retainer) {
    into.put_u64_le(actor);
    into.put_u128_le(fence);
}

fn read_instance(batch: &mut Bytes) -> Result<Retainer, PacketError> {
    let actor = batch.try_get_u64_le().map_err(|_| CUT_OFF)?;
    Ok(Retainer { actor, fence: batch.try_get_u128_le().map_err(|_| CUT_OFF)? })
}

/// Writes a topic's name, which has at most 255 bytes.
fn put_topic(into: &mut BytesMut, topic: &str) {
    into.put_u8(u8::try_from(topic.len()).unwrap_or(u8::MAX));
    into.put_slice(topic.as_bytes());
}

/// Reads stream and number of a batch, and leaves its entries.
pub(super) fn read_header(batch: &mut Bytes) -> Result<(u64, u64), PacketError> {
    let stream = batch.try_get_u64_le().map_err(|_| CUT_OFF)?;
    Ok((stream, batch.try_get_u64_le().map_err(|_| CUT_OFF)?))
}

const CUT_OFF: PacketError = PacketError("cut off");

/// Reads the next entry. `None`: the batch has no further entries.
pub(super) fn read_entry(batch: &mut Bytes) -> Result<Option<PacketEntry>, PacketError> {
    let Ok(kind) = batch.try_get_u8() else { return Ok(None) };
    let flags = |batch: &mut Bytes| batch.try_get_u8().map_err(|_| CUT_OFF);
    let number = |batch: &mut Bytes| batch.try_get_u64_le().map_err(|_| CUT_OFF);

    Ok(Some(match kind {
        SUBSCRIBERS => {
            let subscription = number(batch)?;
            let count = batch.try_get_u32_le().map_err(|_| CUT_OFF)?;
            PacketEntry::Subscribers { subscription, count, topic: read_topic(batch)? }
        }
        MEMBER | ROOM_ENTRY => {
            let present = flags(batch)? != 0;
            let actor = number(batch)?;
            let name = Name::new(read_short(batch)?).map_err(|_| PacketError("a group's name"))?;
            if kind == MEMBER {
                PacketEntry::Member { group: GroupKey::Actors(name), actor, value: present.then(Bytes::new) }
            } else {
                // Without a copy, the entry would keep its whole batch in memory.
                let value = Bytes::copy_from_slice(&read_short(batch)?);
                PacketEntry::Member { group: GroupKey::Room(name), actor, value: present.then_some(value) }
            }
        }
        MESSAGE => {
            let flags = flags(batch)?;
            let series = number(batch)?;
            let number = number(batch)?;
            let retainer = if flags & HAS_RETAINER == 0 { None } else { Some(read_instance(batch)?) };
            let topic_len = usize::from(batch.try_get_u8().map_err(|_| CUT_OFF)?);
            let mut ahead = batch.get(topic_len..).unwrap_or_default();
            let body_len = ahead.try_get_u32_le().map_err(|_| CUT_OFF)? as usize;
            if body_len > MESSAGE_LEN_MAX || topic_len == 0 || number == 0 {
                return Err(PacketError("a message"));
            }

            let bytes = take(batch, topic_len + 4 + body_len)?;
            let is = |flag| flags & flag != 0;
            let retained = is(RETAINED);
            let wants_count = is(WANTS_COUNT);
            let repeated = is(REPEATED);
            PacketEntry::Message(MessageEntry {
                bytes,
                topic_len,
                retained,
                wants_count,
                repeated,
                retainer,
                series,
                number,
            })
        }
        POSITION => {
            let retains = flags(batch)? != 0;
            let series = number(batch)?;
            let number = number(batch)?;
            PacketEntry::Position { retains, series, number, topic: read_topic(batch)? }
        }
        RETAINER => PacketEntry::Retainer { retainer: read_instance(batch)?, topic: read_topic(batch)? },
        _ => return Err(PacketError("an unknown entry")),
    }))
}

fn read_short(batch: &mut Bytes) -> Result<Bytes, PacketError> {
    let len = batch.try_get_u16_le().map_err(|_| CUT_OFF)?;
    take(batch, usize::from(len))
}

fn read_topic(batch: &mut Bytes) -> Result<String, PacketError> {
    let len = usize::from(batch.try_get_u8().map_err(|_| CUT_OFF)?);
    if !(1..=TOPIC_LEN_MAX).contains(&len) {
        return Err(PacketError("a topic's name"));
    }
    let bytes = take(batch, len)?;
    std::str::from_utf8(&bytes).map(str::to_owned).map_err(|_| PacketError("a topic's name"))
}

fn take(batch: &mut Bytes, len: usize) -> Result<Bytes, PacketError> {
    if batch.len() < len { Err(CUT_OFF) } else { Ok(batch.split_to(len)) }
}

/// Reply of a node to a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BatchReply {
    Accepted(Vec<u32>),
    Restart,
}

impl BatchReply {
    pub(super) fn write(&self) -> Bytes {
        match self {
            Self::Restart => Bytes::from_static(&[RESTART]),
            Self::Accepted(counts) if counts.is_empty() => Bytes::from_static(&[ACCEPTED]),
            Self::Accepted(counts) => {
                let mut reply = BytesMut::with_capacity(1 + 4 * counts.len());
                reply.put_u8(ACCEPTED);
                counts.iter().for_each(|count| reply.put_u32_le(*count));
                reply.freeze()
            }
        }
    }

    /// Reads a reply. A malformed one makes the sender start a new stream.
    pub(super) fn read(mut reply: &[u8]) -> Self {
        if reply.try_get_u8() != Ok(ACCEPTED) {
            return Self::Restart;
        }
        let mut counts = Vec::with_capacity(reply.len() / 4);
        while let Ok(count) = reply.try_get_u32_le() {
            counts.push(count);
        }
        Self::Accepted(counts)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn all(mut bytes: Bytes) -> Result<Vec<PacketEntry>, PacketError> {
        let mut entries = Vec::new();
        while let Some(entry) = read_entry(&mut bytes)? {
            entries.push(entry);
        }
        Ok(entries)
    }

    #[test]
    fn what_is_written_is_read() {
        let mut batch = BytesMut::new();
        put_header(&mut batch, 7, 9);
        put_subscribers(&mut batch, "prices", 3, 2);
        let group = GroupKey::Actors(Name::new("crew").unwrap());
        put_member(&mut batch, &group, 5, Some(&Bytes::new()));
        let flags = MessageFlags { retained: true, wants_count: true, repeated: false, retainer: None };
        batch.extend_from_slice(&encode_message("prices", flags, Position { series: 1, number: 4 }, b"tea"));
        batch.extend_from_slice(&encode_position("prices", true, Position { series: 1, number: 4 }));
        let mut batch = batch.freeze();
        assert_eq!(read_header(&mut batch), Ok((7, 9)));
        let entries = all(batch.clone()).unwrap();
        assert_eq!(
            entries[0],
            PacketEntry::Subscribers { topic: "prices".into(), subscription: 3, count: 2 }
        );
        assert_eq!(entries[1], PacketEntry::Member { group, actor: 5, value: Some(Bytes::new()) });
        let PacketEntry::Message(message) = &entries[2] else { panic!("{entries:?}") };
        assert_eq!((message.topic(), &message.body()[..]), (Some("prices"), &b"tea"[..]));
        assert_eq!(
            (message.retained, message.wants_count, message.repeated, message.series, message.number),
            (true, true, false, 1, 4)
        );
        let position = PacketEntry::Position { topic: "prices".into(), retains: true, series: 1, number: 4 };
        assert_eq!(entries[3], position);
        for len in 1..batch.len() {
            // A batch that is truncated between two entries is valid and has fewer entries.
            let cut = all(batch.slice(..len));
            assert!(cut.as_ref().is_err_and(|err| *err == CUT_OFF) || cut.is_ok_and(|all| all.len() < 4));
        }
        for reply in [
            BatchReply::Restart,
            BatchReply::Accepted(Vec::new()),
            BatchReply::Accepted(vec![1, 0, u32::MAX]),
        ] {
            assert_eq!(BatchReply::read(&reply.write()), reply);
        }
        assert_eq!(BatchReply::read(&[]), BatchReply::Restart);
    }

    proptest! {
        #[test]
        fn hostile_bytes_end(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let len = bytes.len();
            if let Ok(entries) = all(bytes.into()) {
                prop_assert!(entries.len() <= len);
            }
        }
    }
}
