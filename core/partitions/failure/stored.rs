//! The stored form of an error, in which a [`Failure`] is one text.
//!
//! A rejection by the runtime has a fixed text, or a marker as its suffix. Any other text gains a leading space if it
//! looks like one of those.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::cluster::replication::capacity::{KEYS_FULL, NODE_FULL};
use crate::ids::Version;
use crate::partitions::failure::{Cause, Failure, Form};
use crate::partitions::identity::Fingerprint;
use crate::partitions::reject_reason::{
    BACKLOG_FULL, BEFORE_ID, CONSISTENT_SNAPSHOT_LOST, NEEDS_CONSISTENT_SNAPSHOT, NEEDS_IDENTITY,
    NO_SUCH_ENTITY, NO_SUCH_MESSAGE, NO_WORKER, NOT_RUNNING, RejectReason, UNDECIDED,
};
use crate::partitions::request::{CallError, MessageId};
use crate::partitions::session::KEY_REUSED;
use crate::partitions::session::erasure::REPLY_ERASED;

/// Begins tagged fields in a frame. No text has this byte.
const TAGGED: u8 = 0xff;
/// Prefix of a stored rejection that has followed a change. It is stored as a worker's failure, so that no version
/// claims that nothing changed.
const AFTER_CHANGE: &str = "it may have changed other actors, and then rejected the call: ";
/// Begins the text of an application's typed rejection, which continues with JSON.
const TYPED: &str = "typed error ";
/// Suffix of the text of [`RejectReason::Other`].
const MARK: &str = " (refused by tumen)";
/// Suffix of the text of [`RejectReason::Invalid`]. It ends with [`MARK`].
const FINAL_MARK: &str = " (final) (refused by tumen)";

/// Fragments of the runtime's rejections that have no marker, because they were stored without one or are rewritten
/// by their caller.
const UNMARKED: [&str; 6] = [
    "; it stays stored; deploy a version that can read it",
    "; nothing changed; register it with Builder::entity",
    "; if the receiver has this type under a former name",
    "; the entity is unchanged",
    "the entities of this partition have reached ",
    "the entity is not activated: ",
];

/// A [`CallError`] as logs and state snapshots have it. The position of each variant is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoredError {
    Stale { version: Version },
    NotReady,
    NoQuorum,
    Fenced { changed: bool },
    Overloaded,
    NoPartition(String),
    Timeout { maybe_applied: bool },
    Rejected(String),
    WorkerFailed(String),
}

/// Returns a failure's cause and text as one text.
pub fn spell(failure: &Failure) -> String {
    let text = &failure.text;
    match failure.cause {
        _ if failure.form == Form::Verbatim => text.clone(),
        Cause::Plain if needs_escape(text) => format!(" {text}"),
        Cause::Typed => format!("{TYPED}{text}"),
        Cause::RuntimeRejection(RejectReason::Invalid) => marked(text, FINAL_MARK),
        Cause::RuntimeRejection(RejectReason::Other | RejectReason::Unavailable) => marked(text, MARK),
        // The suffix is part of a user's text.
        Cause::RuntimeRejection(_) if text.ends_with(MARK) => format!("{text} "),
        _ => text.clone(),
    }
}

/// Reads what [`spell`] has written for a rejection.
pub fn read(stored: &str) -> Box<Failure> {
    let (cause, text) = split(stored);
    keeping(Failure::new(cause, text), stored)
}

/// In a worker's failure, only the marker identifies a rejection by the runtime.
fn read_failed(stored: &str) -> Box<Failure> {
    match split(stored).0 {
        Cause::RuntimeRejection(_) if stored.ends_with(MARK) => read(stored),
        Cause::RuntimeRejection(_) | Cause::Typed => keeping(Failure::new(Cause::Plain, stored), stored),
        Cause::Plain | Cause::ReplyErased => read(stored),
    }
}

fn keeping(mut failure: Box<Failure>, stored: &str) -> Box<Failure> {
    if spell(&failure) != stored {
        failure.form = Form::Verbatim;
    }
    failure
}

/// As [`spell`], and keeps whether the code that rejected may have changed another actor.
pub fn spell_with_doubt(rejection: &Failure) -> String {
    let text = spell(rejection);
    if rejection.maybe_changed { format!("{AFTER_CHANGE}{text}") } else { text }
}

/// Reverses [`spell_with_doubt`].
pub fn read_with_doubt(stored: &str) -> Box<Failure> {
    let Some(text) = stored.strip_prefix(AFTER_CHANGE) else { return read(stored) };
    let mut rejection = read(text);
    rejection.maybe_changed = true;
    rejection
}

impl Failure {
    pub(crate) fn deserialize_failed<'de, D: Deserializer<'de>>(from: D) -> Result<Box<Self>, D::Error> {
        deserialize(from, read_failed)
    }
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, into: S) -> Result<S::Ok, S::Error> {
        if self.form != Form::Tagged {
            return into.serialize_str(&spell(self));
        }
        let mut bytes = BytesMut::from(&[TAGGED][..]);
        self.put_fields(&mut bytes);
        into.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for Failure {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        deserialize(from, read).map(|failure| *failure)
    }
}

fn deserialize<'de, D: Deserializer<'de>>(
    from: D,
    read_text: fn(&str) -> Box<Failure>,
) -> Result<Box<Failure>, D::Error> {
    match &Bytes::deserialize(from)?[..] {
        // The frame may have the replies to other calls, so it stays readable.
        [TAGGED, fields @ ..] => Ok(Failure::read_fields(fields).unwrap_or_else(|err| {
            let mut failure = Failure::new(
                Cause::RuntimeRejection(RejectReason::Unavailable),
                format!("its error cannot be read: {err}"),
            );
            failure.maybe_changed = true;
            failure
        })),
        text => std::str::from_utf8(text).map(read_text).map_err(de::Error::custom),
    }
}

impl CallError {
    /// Prepares the error for another node, which receives the failure as tagged fields.
    #[cold]
    #[must_use]
    pub fn for_peer(mut self) -> Self {
        if let Self::Rejected(failure) | Self::WorkerFailed(failure) = &mut self {
            failure.form = Form::Tagged;
        }
        self
    }

    /// Returns the error as logs and state snapshots have it. It loses its source.
    pub(crate) fn to_stored(&self) -> StoredError {
        match self {
            Self::Rejected(failure)
                if failure.maybe_changed && failure.rejection() != Some(RejectReason::Unavailable) =>
            {
                StoredError::WorkerFailed(spell_with_doubt(failure))
            }
            Self::Rejected(failure) if failure.has_failed_halfway() => {
                StoredError::WorkerFailed(marked(failure.reason(), MARK))
            }
            Self::Rejected(failure) => StoredError::Rejected(spell(failure)),
            Self::WorkerFailed(failure) => StoredError::WorkerFailed(spell(failure)),
            Self::Stale { version } => StoredError::Stale { version: *version },
            Self::NotReady => StoredError::NotReady,
            Self::NoQuorum => StoredError::NoQuorum,
            Self::Fenced { changed } => StoredError::Fenced { changed: *changed },
            Self::Overloaded => StoredError::Overloaded,
            Self::NoPartition(reason) => StoredError::NoPartition(reason.clone()),
            Self::Timeout { maybe_applied } => StoredError::Timeout { maybe_applied: *maybe_applied },
        }
    }
}

impl From<StoredError> for CallError {
    fn from(error: StoredError) -> Self {
        match error {
            StoredError::Stale { version } => Self::Stale { version },
            StoredError::NotReady => Self::NotReady,
            StoredError::NoQuorum => Self::NoQuorum,
            StoredError::Fenced { changed } => Self::Fenced { changed },
            StoredError::Overloaded => Self::Overloaded,
            StoredError::NoPartition(reason) => Self::NoPartition(reason),
            StoredError::Timeout { maybe_applied } => Self::Timeout { maybe_applied },
            StoredError::Rejected(text) => Self::Rejected(read(&text)),
            StoredError::WorkerFailed(text) => match text.strip_prefix(AFTER_CHANGE) {
                Some(rejection) => Self::Rejected(read(rejection)).after_change(),
                None => Self::WorkerFailed(read_failed(&text)),
            },
        }
    }
}

/// Returns [`RejectReason::NeedsConsistentSnapshot`] or [`RejectReason::ConsistentSnapshotLost`] if the message of an HTTP error reports one of them.
///
/// Over HTTP both have the general code `rejected`, and released codes never change, so only the message identifies them.
/// If an earlier attempt got no response, the code is `worker_failed`, and the message quotes only the first clause of
/// [`CONSISTENT_SNAPSHOT_LOST`].
pub fn backup_rejection(message: &str) -> Option<RejectReason> {
    let first_clause =
        CONSISTENT_SNAPSHOT_LOST.split_once(';').map_or(CONSISTENT_SNAPSHOT_LOST, |(clause, _)| clause);
    if message.contains(first_clause) {
        Some(RejectReason::ConsistentSnapshotLost)
    } else if message.ends_with(NEEDS_CONSISTENT_SNAPSHOT) {
        Some(RejectReason::NeedsConsistentSnapshot)
    } else {
        None
    }
}

/// Quotes a text whose beginning or end would change the meaning of the mark.
fn marked(text: &str, mark: &str) -> String {
    let plain = format!("{text}{mark}");
    if split(&plain).1 == text { plain } else { format!("\"{text}\"{mark}") }
}

fn needs_escape(text: &str) -> bool {
    let text = text.trim_start_matches(' ');
    text.starts_with(AFTER_CHANGE) || split(text).0 != Cause::Plain
}

fn split(stored: &str) -> (Cause, &str) {
    if let Some(text) = stored.strip_prefix(' ') {
        (Cause::Plain, if needs_escape(text) { text } else { stored })
    } else if let Some(json) = stored.strip_prefix(TYPED) {
        (Cause::Typed, json)
    } else if let Some(text) = stored.strip_suffix(FINAL_MARK) {
        (Cause::RuntimeRejection(RejectReason::Invalid), text)
    } else if let Some(text) = stored.strip_suffix(MARK) {
        (Cause::RuntimeRejection(RejectReason::Other), text)
    } else if stored == REPLY_ERASED {
        (Cause::ReplyErased, stored)
    } else {
        (unmarked_rejection(stored).map_or(Cause::Plain, Cause::RuntimeRejection), stored)
    }
}

fn unmarked_rejection(text: &str) -> Option<RejectReason> {
    Some(match text {
        KEYS_FULL => RejectReason::KeysFull,
        KEY_REUSED => RejectReason::KeyReused,
        NO_SUCH_MESSAGE => RejectReason::NoSuchMessage,
        NO_SUCH_ENTITY => RejectReason::NoSuchEntity,
        NEEDS_CONSISTENT_SNAPSHOT => RejectReason::NeedsConsistentSnapshot,
        CONSISTENT_SNAPSHOT_LOST => RejectReason::ConsistentSnapshotLost,
        NEEDS_IDENTITY => RejectReason::NeedsIdentity,
        _ if text.starts_with(NODE_FULL) => RejectReason::NodeFull,
        _ if text.starts_with(BACKLOG_FULL) => RejectReason::BacklogFull,
        _ if text.starts_with(NOT_RUNNING) => RejectReason::NotRunning,
        _ if text.starts_with("the message \"") && text.contains("\" cannot be read: ") => {
            RejectReason::UnreadableMessage
        }
        _ if UNMARKED.iter().any(|part| text.contains(part)) => RejectReason::Other,
        _ => match unknown_id(text) {
            Some(message) if text.starts_with(NO_WORKER) => RejectReason::NoWorker(message),
            Some(message) => RejectReason::UnknownMessage(message),
            None => RejectReason::KeyUndecided(Fingerprint(
                u64::from_str_radix(text.strip_prefix(UNDECIDED)?, 16).ok()?,
            )),
        },
    })
}

fn unknown_id(text: &str) -> Option<MessageId> {
    let digits = text.split_once(BEFORE_ID)?.1.get(..16)?;
    if digits.starts_with('+') { None } else { u64::from_str_radix(digits, 16).ok().map(MessageId) }
}
