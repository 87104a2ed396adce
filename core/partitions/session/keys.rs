//! Idempotency keys. A key belongs to one owner, such as an entity, and a retry is recognised by the content of its
//! message.
//!
//! ```text
//!  log    .. note{owner, digest} · Completed{key, fingerprint, changes, reply} ..
//!
//!  first owner of a key in the partition ─▶ recorded under the key
//!  each further owner ────────────────────▶ recorded under hash(key, owner)
//! ```
//!
//! A key is recorded with the hash of its request's bytes. The owner and the digest are in a separate *note*, which is
//! stored like another key, and expires together with its key. A note is logged
//! directly before its key and contains that position. So no key loses its note in a failover, and a note without its
//! key is never found.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::time::Duration;
use twox_hash::{XxHash3_64, XxHash3_128};

use super::{KEY_REUSED, KeyRecord, RecordedResult, Sessions};
use crate::UnixMillis;
use crate::migrations::is_former_rejection;
use crate::partitions::content::Digest;
use crate::partitions::entry::{Changes, LogEntry};
use crate::partitions::identity::{Fingerprint, KeyDigest, Keyed, LogPosition, RequestIdentity};
use crate::partitions::reject_reason::{RejectReason, UNDECIDED};
use crate::partitions::request::{CallError, Reply};
use crate::table::attempts::FailedAttempts;
use crate::wire::stable_hash;

/// Fingerprint of every note. The value is arbitrary, but must never change.
pub(super) const NOTE: Fingerprint = Fingerprint(0x7475_6d65_6e2e_6e6f);

const OTHER_WAY: &str = "this idempotency key was used for another request: one of the two is a call, and the other a sent message; \
    nothing changed now, and the first may have taken effect; repeat a call as a call, and a sent message as a sent message";

/// The owner of a key, and the content of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyNote {
    pub(super) owner: u64,
    digest: Digest,
    /// An owner with which this one must not share the key. Only the primary sets it: it is neither sent nor stored.
    rival: Option<u64>,
    /// Identity of the message that the request stores. Only the primary sets it, for the key's row.
    pub(super) message: Option<u128>,
    /// Set if the key is needed for this time, such as a [derived](super::nested) one. Only the primary sets it.
    pub(super) lifetime: Option<Duration>,
    /// True if the key is lasting, and its request has changed nothing. Only the primary sets it.
    pub(super) is_unchanged: bool,
    /// It is stored in the key's row, and not sent.
    pub(super) history: KeyHistory,
}

/// What the row of a key records about earlier runs of its request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyHistory {
    /// When the key was first used, if the ids of the request's effects are derived from that.
    pub first_use: Option<UnixMillis>,
    /// Set if the key is *open*: it has no reply, so its request runs again.
    pub attempts: Option<FailedAttempts>,
    /// True if the key stays until it is released.
    pub(super) is_kept: bool,
}

/// The use of a key by a running request. The request's handler changes it, and the primary stores it.
#[derive(Debug)]
pub struct KeyUse {
    /// See [`KeyNote::own_key`].
    pub own_key: KeyDigest,
    /// See [`KeyHistory::first_use`].
    pub first_use: Option<UnixMillis>,
    /// The failed attempts of the request, and finally this one too.
    pub attempts: FailedAttempts,
    /// See [`Attempt::allows_retry`](super::attempts::Attempt::allows_retry).
    pub allows_retry: bool,
    /// Id of the message that the request stores, so that a restore can keep the key while that message waits.
    pub message: Option<u128>,
}

/// Returns the kind under which the messages that are sent to a kind of entity own their keys. It differs from that of calls,
/// because a sent message stores no reply that a call could return.
pub fn sent_kind(kind: &str) -> String {
    format!("sent {kind}")
}

/// Returns the owner of the idempotency keys of calls to this kind and key.
pub fn owner_of(kind: &str, key: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(stable_hash(kind.as_bytes()), key)
}

/// Returns the owners of an entity's idempotency keys: that of its calls, and that of the messages that are sent to it.
pub fn owners_of_entity(kind: &str, key: &str) -> [u64; 2] {
    [owner_of(kind, key.as_bytes()), owner_of(&sent_kind(kind), key.as_bytes())]
}

impl KeyNote {
    /// Creates the note for a call to this kind of entity or worker. `key` is the key of the call, and empty if the call
    /// goes to a partition.
    pub fn new(kind: &str, key: &[u8], digest: Digest) -> Self {
        Self {
            owner: owner_of(kind, key),
            digest,
            rival: None,
            message: None,
            lifetime: None,
            is_unchanged: false,
            history: KeyHistory::default(),
        }
    }

    /// Returns a digest of this key that no other owner's key has.
    pub fn own_key(&self, key: KeyDigest) -> KeyDigest {
        derived_key(key, &self.owner.to_le_bytes())
    }

    /// Lets the key expire after this time, instead of the usual one.
    pub const fn set_lifetime(&mut self, lifetime: Option<Duration>) {
        self.lifetime = lifetime;
    }

    /// Forbids using one idempotency key both for a call to this entity and for a message that is sent to it.
    pub fn exclude_other_way(&mut self, kind: &str, key: &str) {
        let called = owner_of(kind, key.as_bytes());
        self.rival =
            Some(if self.owner == called { owner_of(&sent_kind(kind), key.as_bytes()) } else { called });
    }

    /// Returns whether both notes belong to requests with the same content.
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        self.digest.matches(&other.digest)
    }

    fn encode(&self) -> BytesMut {
        let mut into = BytesMut::new();
        self.encode_into(&mut into);
        into
    }

    pub(crate) fn encode_into(&self, into: &mut BytesMut) {
        into.put_u64_le(self.owner);
        self.digest.encode(into);
    }

    pub(crate) fn decode(bytes: &mut Bytes) -> Option<Self> {
        Some(Self {
            owner: bytes.try_get_u64_le().ok()?,
            digest: Digest::decode(bytes)?,
            rival: None,
            message: None,
            lifetime: None,
            is_unchanged: false,
            history: KeyHistory::default(),
        })
    }

    /// The entry to log directly before the first entry of `key`, which gets the position `key_at`.
    pub(super) fn entry(&self, key: KeyDigest, key_at: LogPosition) -> LogEntry {
        let identity = RequestIdentity::Keyed(Keyed { key: note_key(key, key_at), fingerprint: NOTE });
        LogEntry::Completed { identity, changes: Changes::default(), reply: Ok(self.encode().freeze()) }
    }

    /// Returns the identity under which the request is recorded, or will be. `first_use` looks a key up.
    pub(super) fn identify(
        &self,
        request: Keyed,
        first_use: impl Fn(KeyDigest) -> Option<FirstUse>,
    ) -> Result<Keyed, KeyConflict> {
        let own_key = self.own_key(request.key);
        let has_used = |owner: u64, first: &Option<FirstUse>| {
            matches!(first, Some(FirstUse::Noted(_, note)) if note.owner == owner)
                || first_use(derived_key(request.key, &owner.to_le_bytes())).is_some()
        };
        let (key, first) = match (first_use(own_key), first_use(request.key)) {
            (Some(first), _) => (own_key, first),

            (None, Some(FirstUse::Noted(fingerprint, note))) if note.owner == self.owner => {
                (request.key, FirstUse::Noted(fingerprint, note))
            }
            // A retry is recognised first, because older versions let both owners use the same key.
            (None, first) if self.rival.is_some_and(|rival| has_used(rival, &first)) => {
                return Err(KeyConflict::OtherWay);
            }
            (None, None) => return Ok(request),
            (None, Some(first @ FirstUse::WithoutNote(_))) => (request.key, first),
            (None, Some(FirstUse::Noted(..) | FirstUse::Rejected)) => {
                return Ok(Keyed { key: own_key, ..request });
            }
        };

        match first {
            FirstUse::Noted(fingerprint, note)
                if fingerprint == request.fingerprint || note.has_content_of(self) =>
            {
                Ok(Keyed { key, fingerprint })
            }
            FirstUse::WithoutNote(fingerprint) if fingerprint == request.fingerprint => {
                Ok(Keyed { key, fingerprint })
            }
            FirstUse::WithoutNote(fingerprint) => Err(KeyConflict::Undecided(fingerprint)),
            FirstUse::Noted(..) | FirstUse::Rejected => Err(KeyConflict::OtherRequest),
        }
    }
}

/// The request that used a key first.
#[expect(clippy::large_enum_variant, reason = "it is never stored, and a box would cost an allocation")]
pub(super) enum FirstUse {
    Noted(Fingerprint, KeyNote),
    /// The key is from before there were notes.
    WithoutNote(Fingerprint),
    /// The same, and the primary rejected the request, and stored the rejection.
    Rejected,
}

/// Reason why a request may not use its key. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyConflict {
    /// The key belongs to another request.
    OtherRequest,
    /// The key belongs to a call and this is a sent message, or the reverse.
    OtherWay,
    /// The key has no note, and belongs to a request with this fingerprint. That may be the same request with other bytes.
    Undecided(Fingerprint),
}

impl KeyConflict {
    /// Returns the conflict that a reply reports.
    pub fn of(reply: &Reply) -> Option<Self> {
        match RejectReason::of(reply.as_ref().err()?)? {
            RejectReason::KeyReused => Some(Self::OtherRequest),
            RejectReason::KeyUndecided(fingerprint) => Some(Self::Undecided(fingerprint)),
            _ => None,
        }
    }
}

impl From<KeyConflict> for CallError {
    fn from(conflict: KeyConflict) -> Self {
        match conflict {
            KeyConflict::OtherWay => RejectReason::Other.error(OTHER_WAY),
            KeyConflict::OtherRequest => RejectReason::KeyReused.error(KEY_REUSED),
            KeyConflict::Undecided(fingerprint) => {
                RejectReason::KeyUndecided(fingerprint).error(format!("{UNDECIDED}{:016x}", fingerprint.0))
            }
        }
    }
}

impl Sessions {
    pub(super) fn first_use(&self, key: KeyDigest) -> Option<FirstUse> {
        let record = self.keys.get(&key)?;
        let note = self.keys.get(&note_key(key, record.first_seen)).and_then(KeyRecord::reply);
        Some(match note.and_then(|note| KeyNote::decode(&mut note.ok()?)) {
            Some(note) => FirstUse::Noted(record.fingerprint, note),
            None if record.reply().is_some_and(|reply| reply.as_ref().is_err_and(is_former_rejection)) => {
                FirstUse::Rejected
            }
            None => FirstUse::WithoutNote(record.fingerprint),
        })
    }
}

impl KeyRecord {
    fn reply(&self) -> Option<Reply> {
        match &self.result {
            RecordedResult::Replied { reply, .. } => Some(reply.clone().into()),
            RecordedResult::InDoubt => None,
        }
    }
}

fn note_key(key: KeyDigest, LogPosition { epoch, sequence }: LogPosition) -> KeyDigest {
    derived_key(key, &[epoch.0.to_le_bytes(), sequence.to_le_bytes()].concat())
}

/// Users' keys are hashed without a seed, so none of them has the same digest.
pub(super) fn derived_key(key: KeyDigest, more: &[u8]) -> KeyDigest {
    KeyDigest(XxHash3_128::oneshot_with_seed(NOTE.0, &[&key.0.to_le_bytes(), more].concat()))
}
