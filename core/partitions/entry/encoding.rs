//! Binary encoding of log entries. It is compact, because a partition may write 100,000 entries per second, and is read
//! without copying.
//!
//! ```text
//! tag │ identity                                    │ changes                     │ reply
//! 1 B │ 1 B, then epoch sequence number gap         │ count, then kind len bytes  │ 1 B, then len bytes
//!     │      or   key (16 B) fingerprint (8 B)      │                             │
//! ```
//!
//! Numbers are LEB128. A record with 64 bytes of changes and an empty reply takes about 80 bytes. The input comes from
//! a disk or a peer and is checked while it is read. Bad input never causes a panic, and memory is reserved only for
//! bytes that are present.

use bytes::{Buf, Bytes, BytesMut};

use super::{CHANGES_MAX, Change, Changes, ENTRY_LEN_MAX, EXPIRED_MAX, Expiry, KindId, KindIndex, LogEntry};
use crate::encoding::Encoding;
use crate::ids::{Epoch, Kind, Version};
use crate::partitions::failure::stored::StoredError;
use crate::partitions::identity::{
    Fingerprint, KeyDigest, Keyed, LogPosition, NumberedRequest, RequestIdentity, SessionId,
};
use crate::partitions::request::{CallError, Reply};
use crate::table::Payload;
use crate::wire::PutNumber;

/// Reason why bytes are not a valid entry. Nothing was applied. The replica that stores them is damaged, or was written
/// by a newer build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
// Aligned for fast copies, as `CallError` is.
#[repr(u64)]
pub enum DecodeError {
    /// The bytes end too soon.
    #[error("a log entry is truncated")]
    Short,
    /// Further bytes follow the entry.
    #[error("a log entry is followed by {0} unexpected bytes")]
    Trailing(usize),
    /// The entry contains a tag that this build does not know.
    #[error("a log entry has the unknown {what} {found}: it is damaged, or was written by a newer version")]
    Tag {
        /// Meaning of the tag.
        what: &'static str,
        /// The tag.
        found: u8,
    },
    /// The entry contains a number outside of its limits.
    #[error("a log entry has a {what} that is out of bounds")]
    Bounds {
        /// Meaning of the number.
        what: &'static str,
    },
    /// The entry contains a text that is not valid UTF-8.
    #[error("a log entry has text that is not UTF-8")]
    Text,
}

const OPEN_SESSION: u8 = 1;
const EXPIRE: u8 = 2;
const STEP: u8 = 3;
const COMPLETED: u8 = 4;
const CHANGES: u8 = 5;
const ROWS: u8 = 6;

const NUMBERED: u8 = 1;
const KEYED: u8 = 2;

/// Added to the kind of a change that is written with field names. No kind has such a number.
const NAMED: u64 = 1 << 16;
/// Takes the place of the number of a kind that has none. Its name follows, or an empty text if it is the kind of the
/// change before.
const BY_NAME: u64 = 1 << 17;

impl LogEntry {
    /// Appends the encoded entry.
    pub fn encode(&self, into: &mut BytesMut) {
        match self {
            Self::OpenSession { nonce } => {
                into.put_u8(OPEN_SESSION);
                into.put_u128_le(*nonce);
            }
            Self::Expire(expiry) => {
                into.put_u8(EXPIRE);
                put_expiry(into, expiry);
            }
            Self::Step { identity, changes } => {
                into.put_u8(STEP);
                identity.encode(into);
                put_changes(into, changes);
            }
            Self::Completed { identity, changes, reply } => {
                into.put_u8(COMPLETED);
                identity.encode(into);
                put_changes(into, changes);
                put_reply(into, reply);
            }
            Self::Changes(changes) => {
                into.put_u8(CHANGES);
                put_changes(into, changes);
            }
            Self::Rows { changes, rows } => {
                into.put_u8(ROWS);
                put_changes(into, changes);
                put_number(into, rows.len() as u64);
                rows.iter().for_each(|row| put_payload(into, row));
            }
        }
    }

    /// Estimates the encoded length, in bytes.
    pub fn len_hint(&self) -> usize {
        let name_len = match self.changes().first() {
            Some(Change { kind: KindId::Name(kind), .. }) => kind.as_str().len(),
            _ => 0,
        };
        let changes =
            name_len + self.changes().iter().map(|change| change.payload.encoded_len() + 8).sum::<usize>();
        match self {
            Self::Completed { reply, .. } => changes + reply.as_ref().map_or(64, Bytes::len) + 32,
            _ => changes + self.rows().iter().map(|row| row.encoded_len() + 4).sum::<usize>() + 32,
        }
    }

    /// Returns the encoded entry.
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.len_hint());
        self.encode(&mut bytes);
        bytes.freeze()
    }

    /// Decodes one entry from the whole of `bytes`. The contents of the entry share their memory.
    ///
    /// # Errors
    /// The bytes are not exactly one valid entry.
    #[inline]
    pub fn decode(mut bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.len() > ENTRY_LEN_MAX {
            return Err(DecodeError::Bounds { what: "length" });
        }
        let entry = match read_u8(&mut bytes)? {
            OPEN_SESSION => Self::OpenSession { nonce: read_u128(&mut bytes)? },
            EXPIRE => Self::Expire(read_expiry(&mut bytes)?),
            STEP => Self::Step {
                identity: RequestIdentity::decode(&mut bytes)?,
                changes: read_changes(&mut bytes)?,
            },
            COMPLETED => Self::Completed {
                identity: RequestIdentity::decode(&mut bytes)?,
                changes: read_changes(&mut bytes)?,
                reply: read_reply(&mut bytes)?,
            },
            CHANGES => Self::Changes(read_changes(&mut bytes)?),
            ROWS => Self::Rows {
                changes: read_changes(&mut bytes)?,
                rows: read_list(&mut bytes, CHANGES_MAX, "number of rows", read_payload)?.into(),
            },
            found => return Err(DecodeError::Tag { what: "kind", found }),
        };
        if bytes.has_remaining() { Err(DecodeError::Trailing(bytes.len())) } else { Ok(entry) }
    }
}

impl RequestIdentity {
    /// Appends the encoded identity. Log entries and the headers of calls use the same format.
    pub fn encode(&self, into: &mut BytesMut) {
        match self {
            Self::Numbered(NumberedRequest { session, number, lowest }) => {
                into.put_u8(NUMBERED);
                put_position(into, session.0);
                put_number(into, *number);
                put_number(into, number.saturating_sub(*lowest));
            }
            Self::Keyed(Keyed { key, fingerprint }) => {
                into.put_u8(KEYED);
                into.put_u128_le(key.0);
                into.put_u64_le(fingerprint.0);
            }
        }
    }

    /// Reads an identity from the beginning of `bytes` and removes it.
    ///
    /// # Errors
    /// The bytes do not begin with a valid identity.
    #[inline(always)]
    pub fn decode(bytes: &mut Bytes) -> Result<Self, DecodeError> {
        match read_u8(bytes)? {
            NUMBERED => {
                let session = SessionId(read_position(bytes)?);
                let number = read_number(bytes)?;
                let gap = read_number(bytes)?;
                let lowest = number.checked_sub(gap).ok_or(DecodeError::Bounds { what: "lowest number" })?;
                Ok(Self::Numbered(NumberedRequest { session, number, lowest }))
            }
            KEYED => {
                let key = KeyDigest(read_u128(bytes)?);
                let fingerprint = Fingerprint(bytes.try_get_u64_le().map_err(|_| DecodeError::Short)?);
                Ok(Self::Keyed(Keyed { key, fingerprint }))
            }
            found => Err(DecodeError::Tag { what: "identity", found }),
        }
    }
}

fn put_expiry(into: &mut BytesMut, Expiry { sessions, answered, keys_through }: &Expiry) {
    put_number(into, sessions.len() as u64);
    sessions.iter().for_each(|session| put_position(into, session.0));
    put_number(into, answered.len() as u64);
    for (session, lowest) in answered {
        put_position(into, session.0);
        put_number(into, *lowest);
    }
    put_position(into, *keys_through);
}

fn read_expiry(from: &mut Bytes) -> Result<Expiry, DecodeError> {
    let sessions =
        read_list(from, EXPIRED_MAX, "number of sessions", |from| read_position(from).map(SessionId))?;
    let pair = |from: &mut Bytes| Ok((SessionId(read_position(from)?), read_number(from)?));
    let answered = read_list(from, EXPIRED_MAX, "number of sessions", pair)?;
    Ok(Expiry { sessions, answered, keys_through: read_position(from)? })
}

fn put_changes(into: &mut BytesMut, changes: &Changes) {
    put_number(into, changes.as_slice().len() as u64);
    let mut previous = None;
    for Change { kind, encoding, payload } in changes {
        let named = if *encoding == Encoding::Named { NAMED } else { 0 };
        match kind {
            KindId::Index(index) => put_number(into, u64::from(index.0) | named),
            KindId::Name(name) => {
                put_number(into, BY_NAME | named);
                put_bytes(into, if previous == Some(kind) { &[] } else { name.as_str().as_bytes() });
            }
        }
        previous = Some(kind);
        put_payload(into, payload);
    }
}

#[inline]
fn put_payload(into: &mut BytesMut, payload: &Payload) {
    put_number(into, payload.encoded_len() as u64);
    payload.encode(into);
}

#[inline(always)]
fn read_payload(from: &mut Bytes) -> Result<Payload, DecodeError> {
    read_bytes(from).map(Payload::Encoded)
}

#[inline(always)]
fn read_changes(from: &mut Bytes) -> Result<Changes, DecodeError> {
    let count = read_number(from)?;
    if count > CHANGES_MAX as u64 {
        return Err(DecodeError::Bounds { what: "number of changes" });
    }
    let mut changes = Changes::default();
    for _ in 0..count {
        let kind = read_number(from)?;
        let encoding = if kind & NAMED == 0 { Encoding::Positional } else { Encoding::Named };
        let kind = match u16::try_from(kind & !NAMED) {
            Ok(index) => KindId::Index(KindIndex(index)),
            Err(_) if kind & !NAMED == BY_NAME => read_kind_name(from, changes.as_slice().last())?,
            Err(_) => return Err(DecodeError::Bounds { what: "kind" }),
        };
        let payload = read_payload(from)?;
        changes
            .push_change(Change { kind, encoding, payload })
            .map_err(|_| DecodeError::Bounds { what: "length of changes" })?;
    }
    Ok(changes)
}

fn read_kind_name(from: &mut Bytes, before: Option<&Change>) -> Result<KindId, DecodeError> {
    let name = read_bytes(from)?;
    let name = std::str::from_utf8(&name).map_err(|_| DecodeError::Text)?;
    let kind = match before.map(|change| &change.kind) {
        Some(KindId::Name(previous)) if name.is_empty() => Some(previous.clone()),
        // Each entry has exactly one encoding.
        Some(KindId::Name(previous)) if name == previous.as_str() => None,
        _ => Kind::new(name).ok(),
    };
    kind.map(KindId::Name).ok_or(DecodeError::Bounds { what: "kind" })
}

const OK: u8 = 0;
const STALE: u8 = 1;
const NOT_READY: u8 = 2;
const NO_QUORUM: u8 = 3;
const FENCED: u8 = 4;
const FENCED_CHANGED: u8 = 5;
const OVERLOADED: u8 = 6;
const NO_PARTITION: u8 = 7;
const TIMEOUT: u8 = 8;
const TIMEOUT_MAYBE_APPLIED: u8 = 9;
const REJECTED: u8 = 10;
const WORKER_FAILED: u8 = 11;

pub(in crate::partitions) fn put_reply(into: &mut BytesMut, reply: &Reply) {
    let mut tagged = |tag, bytes: &[u8]| {
        into.put_u8(tag);
        put_bytes(into, bytes);
    };
    match reply.as_ref().map_err(CallError::to_stored) {
        Ok(bytes) => tagged(OK, bytes),
        Err(StoredError::NoPartition(text)) => tagged(NO_PARTITION, text.as_bytes()),
        Err(StoredError::Rejected(text)) => tagged(REJECTED, text.as_bytes()),
        Err(StoredError::WorkerFailed(text)) => tagged(WORKER_FAILED, text.as_bytes()),
        Err(StoredError::Stale { version }) => {
            into.put_u8(STALE);
            put_number(into, version.0);
        }
        Err(StoredError::NotReady) => into.put_u8(NOT_READY),
        Err(StoredError::NoQuorum) => into.put_u8(NO_QUORUM),
        Err(StoredError::Fenced { changed: false }) => into.put_u8(FENCED),
        Err(StoredError::Fenced { changed: true }) => into.put_u8(FENCED_CHANGED),
        Err(StoredError::Overloaded) => into.put_u8(OVERLOADED),
        Err(StoredError::Timeout { maybe_applied: false }) => into.put_u8(TIMEOUT),
        Err(StoredError::Timeout { maybe_applied: true }) => into.put_u8(TIMEOUT_MAYBE_APPLIED),
    }
}

#[inline(always)]
pub(in crate::partitions) fn read_reply(from: &mut Bytes) -> Result<Reply, DecodeError> {
    Ok(match read_u8(from)? {
        OK => Ok(read_bytes(from)?),
        STALE => Err(CallError::Stale { version: Version(read_number(from)?) }),
        NOT_READY => Err(CallError::NotReady),
        NO_QUORUM => Err(CallError::NoQuorum),
        FENCED => Err(CallError::Fenced { changed: false }),
        FENCED_CHANGED => Err(CallError::Fenced { changed: true }),
        OVERLOADED => Err(CallError::Overloaded),
        NO_PARTITION => Err(CallError::NoPartition(read_text(from)?)),
        TIMEOUT => Err(CallError::Timeout { maybe_applied: false }),
        TIMEOUT_MAYBE_APPLIED => Err(CallError::Timeout { maybe_applied: true }),
        REJECTED => Err(StoredError::Rejected(read_text(from)?).into()),
        WORKER_FAILED => Err(StoredError::WorkerFailed(read_text(from)?).into()),
        found => return Err(DecodeError::Tag { what: "reply", found }),
    })
}

fn read_list<T>(
    from: &mut Bytes,
    max: usize,
    what: &'static str,
    read: impl Fn(&mut Bytes) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = read_number(from)?;
    if count > max as u64 {
        return Err(DecodeError::Bounds { what });
    }
    (0..count).map(|_| read(from)).collect()
}

pub(in crate::partitions) fn put_position(into: &mut BytesMut, position: LogPosition) {
    put_number(into, position.epoch.0);
    put_number(into, position.sequence);
}

#[inline(always)]
pub(in crate::partitions) fn read_position(from: &mut Bytes) -> Result<LogPosition, DecodeError> {
    Ok(LogPosition { epoch: Epoch(read_number(from)?), sequence: read_number(from)? })
}

fn put_bytes(into: &mut BytesMut, bytes: &[u8]) {
    put_number(into, bytes.len() as u64);
    into.extend_from_slice(bytes);
}

#[inline(always)]
fn read_bytes(from: &mut Bytes) -> Result<Bytes, DecodeError> {
    let len = usize::try_from(read_number(from)?).map_err(|_| DecodeError::Short)?;
    if len > from.len() { Err(DecodeError::Short) } else { Ok(from.split_to(len)) }
}

fn read_text(from: &mut Bytes) -> Result<String, DecodeError> {
    let bytes = read_bytes(from)?;
    std::str::from_utf8(&bytes).map(str::to_owned).map_err(|_| DecodeError::Text)
}

#[inline(always)]
fn read_u8(from: &mut Bytes) -> Result<u8, DecodeError> {
    from.try_get_u8().map_err(|_| DecodeError::Short)
}

fn read_u128(from: &mut Bytes) -> Result<u128, DecodeError> {
    from.try_get_u128_le().map_err(|_| DecodeError::Short)
}

/// Writes a number as LEB128: seven bits per byte, the lowest first.
#[inline]
fn put_number(into: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        into.extend_from_slice(&[number as u8 | 0x80]);
        number >>= 7;
    }
    into.extend_from_slice(&[number as u8]);
}

#[inline(always)]
fn read_number(from: &mut Bytes) -> Result<u64, DecodeError> {
    let (number, len) = match **from {
        [byte @ 0..0x80, ..] => (byte.into(), 1),
        _ => long_number(from)?,
    };
    from.advance(len);
    Ok(number)
}

/// Returns the number at the beginning of these bytes, and its length.
fn long_number(from: &[u8]) -> Result<(u64, usize), DecodeError> {
    let mut number = 0;
    for at in 0..10 {
        let byte = *from.get(at).ok_or(DecodeError::Short)?;
        let shift = 7 * at;
        let bits = u64::from(byte & 0x7f);
        number |= bits << shift;
        // Each number has exactly one encoding, without lost high bits or superfluous zeros.
        let last = byte & 0x80 == 0;
        if (bits << shift) >> shift != bits || (last && byte == 0 && shift > 0) {
            break;
        }
        if last {
            return Ok((number, at + 1));
        }
    }
    Err(DecodeError::Bounds { what: "number" })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn positions() -> impl Strategy<Value = LogPosition> {
        (any::<u64>(), any::<u64>()).prop_map(|(epoch, sequence)| LogPosition::new(Epoch(epoch), sequence))
    }

    fn identities() -> impl Strategy<Value = RequestIdentity> {
        let numbered = (positions(), any::<u64>(), any::<u64>()).prop_map(|(session, a, b)| {
            RequestIdentity::Numbered(NumberedRequest {
                session: SessionId(session),
                number: a.max(b),
                lowest: a.min(b),
            })
        });
        let keyed = (any::<u128>(), any::<u64>()).prop_map(|(key, fingerprint)| {
            RequestIdentity::Keyed(Keyed { key: KeyDigest(key), fingerprint: Fingerprint(fingerprint) })
        });
        prop_oneof![numbered, keyed]
    }

    fn blobs() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..200).prop_map(Bytes::from)
    }

    fn many_changes() -> impl Strategy<Value = Changes> {
        let kinds = prop_oneof![
            any::<u16>().prop_map(|index| KindId::Index(KindIndex(index))),
            "[ab]{1,2}".prop_map(|name| KindId::Name(Kind::new(&name).unwrap())),
        ];
        proptest::collection::vec((kinds, any::<bool>(), blobs()), 0..5).prop_map(|list| {
            let mut changes = Changes::default();
            for (kind, named, bytes) in list {
                let encoding = if named { Encoding::Named } else { Encoding::Positional };
                changes.push_change(Change { kind, encoding, payload: Payload::Encoded(bytes) }).unwrap();
            }
            changes
        })
    }

    fn replies() -> impl Strategy<Value = Reply> {
        prop_oneof![
            4 => blobs().prop_map(Ok),
            1 => any::<u64>().prop_map(|version| Err(CallError::Stale { version: Version(version) })),
            1 => any::<bool>().prop_map(|changed| Err(CallError::Fenced { changed })),
            1 => any::<bool>().prop_map(|maybe_applied| Err(CallError::Timeout { maybe_applied })),
            1 => any::<String>().prop_map(|text| Err(CallError::Rejected(text.into()))),
            1 => any::<String>().prop_map(|text| Err(CallError::WorkerFailed(text.into()))),
            1 => any::<String>().prop_map(|text| Err(CallError::NoPartition(text))),
            1 => Just(Err(CallError::NotReady)),
            1 => Just(Err(CallError::NoQuorum)),
            1 => Just(Err(CallError::Overloaded)),
        ]
    }

    fn expiries() -> impl Strategy<Value = Expiry> {
        let sessions = proptest::collection::vec(positions().prop_map(SessionId), 0..4);
        let answered = proptest::collection::vec((positions().prop_map(SessionId), any::<u64>()), 0..4);
        (sessions, answered, positions()).prop_map(|(sessions, answered, keys_through)| Expiry {
            sessions,
            answered,
            keys_through,
        })
    }

    fn entries() -> impl Strategy<Value = LogEntry> {
        prop_oneof![
            any::<u128>().prop_map(|nonce| LogEntry::OpenSession { nonce }),
            expiries().prop_map(LogEntry::Expire),
            (identities(), many_changes())
                .prop_map(|(identity, changes)| LogEntry::Step { identity, changes }),
            (identities(), many_changes(), replies())
                .prop_map(|(identity, changes, reply)| LogEntry::Completed { identity, changes, reply }),
            many_changes().prop_map(LogEntry::Changes),
        ]
    }

    proptest! {
        #[test]
        fn an_entry_reads_back_and_no_part_of_it_does(entry in entries(), cut: prop::sample::Index, more: u8) {
            let bytes = entry.to_bytes();
            prop_assert_eq!(LogEntry::decode(bytes.clone()), Ok(entry));
            prop_assert!(LogEntry::decode(bytes.slice(..cut.index(bytes.len()))).is_err());
            let mut longer = BytesMut::from(&bytes[..]);
            longer.put_u8(more);
            prop_assert!(LogEntry::decode(longer.freeze()).is_err());
        }

        #[test]
        fn what_reads_at_all_reads_as_its_only_encoding(mut bytes in proptest::collection::vec(any::<u8>(), 1..60)) {
            bytes[0] %= 7;
            let bytes = Bytes::from(bytes);
            if let Ok(entry) = LogEntry::decode(bytes.clone()) {
                prop_assert_eq!(entry.to_bytes(), bytes);
            }
        }

        #[test]
        fn a_damaged_entry_never_panics(entry in entries(), at: prop::sample::Index, bit in 0_u8..8) {
            let mut bytes = entry.to_bytes().to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            drop(LogEntry::decode(bytes.into()));
        }
    }

    #[test]
    fn a_small_record_stays_small() {
        let session = SessionId(LogPosition::new(Epoch(12), 1_000_000));
        let identity =
            RequestIdentity::Numbered(NumberedRequest { session, number: 5_000_000, lowest: 4_999_000 });
        let mut changes = Changes::default();
        changes.push(KindIndex(0), Bytes::from_static(&[7; 64])).unwrap();
        let record = LogEntry::Completed { identity, changes, reply: Ok(Bytes::new()) };
        assert!(record.to_bytes().len() <= 82, "{}", record.to_bytes().len());
    }

    #[test]
    fn a_promise_of_much_that_is_not_there_is_rejected_at_once() {
        for count in [CHANGES_MAX as u64, u64::MAX] {
            let mut bytes = BytesMut::new();
            bytes.put_u8(CHANGES);
            put_number(&mut bytes, count);
            assert!(LogEntry::decode(bytes.freeze()).is_err());
        }
    }
}
