//! Contents of one entry of a partition's log.
//!
//! All workers of a partition share its log, whatever their kind. Their changes are opaque bytes here, each with the
//! id of the kind that can read them. An entry is applied as a whole or not at all.
//!
//! ```text
//! handler   commit(a) commit(b) ────────── returns         commit(c) durable() commit(d) ── returns
//! log                             Completed{a, b, reply}         Step{c}           Completed{d, reply}
//! ```

use bytes::Bytes;
use smallvec::SmallVec;

use crate::encoding::Encoding;
pub use crate::ids::{KindId, KindIndex};
use crate::partitions::identity::{LogPosition, RequestIdentity, SessionId};
use crate::partitions::request::{BODY_LEN_MAX, Reply};
use crate::table::Payload;

pub mod encoding;

/// Maximum number of changes in one entry.
pub const CHANGES_MAX: usize = 1 << 16;

/// Maximum total length of the changes in one entry, in bytes.
pub const CHANGES_LEN_MAX: usize = 8 << 20;

/// Maximum number of sessions that one entry closes, and of sessions whose replies it removes.
pub const EXPIRED_MAX: usize = 1 << 10;

/// Maximum length of an encoded entry in bytes: the largest changes, the largest reply, their headers, the name of
/// their kind, and the note of a key. The changes of one entry come from one worker.
pub const ENTRY_LEN_MAX: usize = CHANGES_LEN_MAX + CHANGES_MAX * 8 + BODY_LEN_MAX + 4096;

/// One change of one worker's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Change {
    /// Kind of the worker.
    pub kind: KindId,
    /// Encoding of the bytes.
    pub encoding: Encoding,
    /// The change, as the worker's `apply` reads it.
    pub payload: Payload,
}

impl Change {
    /// The change that replaces a worker's state by an empty one. No value with field names is empty.
    pub const fn reset(kind: KindId) -> Self {
        Self { kind, encoding: Encoding::Named, payload: Payload::Encoded(Bytes::new()) }
    }

    /// Returns whether this is a [reset](Self::reset).
    #[inline]
    pub fn is_reset(&self) -> bool {
        self.encoding == Encoding::Named && self.payload.encoded_len() == 0
    }
}

/// Changes of one entry, within the entry's limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Changes {
    list: SmallVec<Change, 1>,
    bytes_len: usize,
}

/// The commit exceeds the number or the size of the changes in one entry. It was not added, and earlier changes stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a handler may commit at most {CHANGES_MAX} changes with {CHANGES_LEN_MAX} bytes in total; this change was not \
     committed; commit less, or make the earlier changes durable first"
)]
pub struct TooManyChanges;

impl Changes {
    /// Adds a change that was written without field names.
    ///
    /// # Errors
    /// The entry has no capacity for the change.
    pub fn push(&mut self, kind: impl Into<KindId>, bytes: Bytes) -> Result<(), TooManyChanges> {
        self.push_payload(kind.into(), Payload::Encoded(bytes))
    }

    /// As [`Self::push`], for rows of the table.
    #[inline]
    pub fn push_payload(&mut self, kind: KindId, payload: Payload) -> Result<(), TooManyChanges> {
        self.push_change(Change { kind, encoding: Encoding::Positional, payload })
    }

    /// Adds later changes, all or none.
    #[inline]
    pub fn append(&mut self, later: Self) -> Result<(), TooManyChanges> {
        if self.list.len() + later.list.len() > CHANGES_MAX
            || self.bytes_len + later.bytes_len > CHANGES_LEN_MAX
        {
            return Err(TooManyChanges);
        }
        self.bytes_len += later.bytes_len;
        self.list.extend(later.list);
        Ok(())
    }

    /// Adds a change.
    ///
    /// # Errors
    /// The entry has no capacity for the change.
    #[inline]
    pub fn push_change(&mut self, change: Change) -> Result<(), TooManyChanges> {
        let len = change.payload.encoded_len();
        if !self.has_capacity(len) {
            return Err(TooManyChanges);
        }
        self.bytes_len += len;
        self.list.push(change);
        Ok(())
    }

    /// True if the entry has capacity for another change of this length.
    #[inline]
    pub fn has_capacity(&self, len: usize) -> bool {
        self.list.len() < CHANGES_MAX && len <= CHANGES_LEN_MAX - self.bytes_len
    }

    /// The changes, in the order of the commits.
    #[inline]
    pub fn as_slice(&self) -> &[Change] {
        &self.list
    }

    /// True if there are no changes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Total length of the changes in bytes.
    pub const fn bytes_len(&self) -> usize {
        self.bytes_len
    }
}

impl<'a> IntoIterator for &'a Changes {
    type Item = &'a Change;
    type IntoIter = std::slice::Iter<'a, Change>;

    fn into_iter(self) -> Self::IntoIter {
        self.list.iter()
    }
}

/// Sessions, replies and keys to remove. Replicas do not use their own clocks for this, so that all of them remove the
/// same.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Expiry {
    /// Sessions to close. At most [`EXPIRED_MAX`].
    pub sessions: Vec<SessionId>,
    /// Sessions, each with the number below which all requests are answered. At most [`EXPIRED_MAX`].
    pub answered: Vec<(SessionId, u64)>,
    /// Position up to which keys are removed, by their first use. [`LogPosition::ZERO`]: none.
    pub keys_through: LogPosition,
}

impl Expiry {
    /// True if there is nothing to remove.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty() && self.answered.is_empty() && self.keys_through == LogPosition::ZERO
    }
}

/// One entry of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEntry {
    /// Opens a client session, whose id is the position of this entry.
    OpenSession {
        /// Random number that the client chose. Two requests with the same nonce open one session.
        nonce: u128,
    },
    /// Removes sessions, replies and keys.
    Expire(Expiry),
    /// Changes of a handler that waits until they are durable and has not replied yet. If no [`Self::Completed`] follows,
    /// the progress of the request stays unknown.
    Step {
        /// Id of the request.
        identity: RequestIdentity,
        /// Changes since the last step.
        changes: Changes,
    },
    /// Changes and reply of a completed request.
    Completed {
        /// Id of the request.
        identity: RequestIdentity,
        /// Changes since the last step. They may be empty only after a step, or for a request with an idempotency key.
        changes: Changes,
        /// Result of the handler. An error stands for a handler that may have changed something.
        reply: Reply,
    },
    /// Changes without a request id: of a hook such as `on_promote`, or of a request that has none.
    Changes(Changes),
    /// Changes together with rows of the runtime, such as the idempotency key of their request. Only after the switch of
    /// formats.
    Rows {
        /// Changes of a worker's state.
        changes: Changes,
        /// The [rows](crate::table::Row). At most [`CHANGES_MAX`].
        rows: SmallVec<Payload, 1>,
    },
}

impl LogEntry {
    /// Changes of the workers' states.
    #[inline]
    pub fn changes(&self) -> &[Change] {
        match self {
            Self::OpenSession { .. } | Self::Expire(_) => &[],
            Self::Step { changes, .. }
            | Self::Completed { changes, .. }
            | Self::Changes(changes)
            | Self::Rows { changes, .. } => changes.as_slice(),
        }
    }

    /// The changes of a request, and its reply if it has one by now.
    pub const fn changes_and_reply(&self) -> Option<(&Changes, Option<&Reply>)> {
        match self {
            Self::Step { changes, .. } => Some((changes, None)),
            Self::Completed { changes, reply, .. } => Some((changes, Some(reply))),
            _ => None,
        }
    }

    /// Rows of the runtime.
    #[inline]
    pub fn rows(&self) -> &[Payload] {
        match self {
            Self::Rows { rows, .. } => rows,
            _ => &[],
        }
    }

    /// Id of the request, if it has one.
    pub const fn identity(&self) -> Option<&RequestIdentity> {
        match self {
            Self::Step { identity, .. } | Self::Completed { identity, .. } => Some(identity),
            Self::OpenSession { .. } | Self::Expire(_) | Self::Changes(_) | Self::Rows { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_change_too_many_is_rejected_and_leaves_the_others() {
        let mut changes = Changes::default();
        let half = Bytes::from(vec![0; CHANGES_LEN_MAX / 2]);
        changes.push(KindIndex(0), half.clone()).unwrap();
        changes.push(KindIndex(1), half).unwrap();
        assert_eq!(changes.push(KindIndex(0), Bytes::from_static(b"x")), Err(TooManyChanges));
        assert_eq!((changes.as_slice().len(), changes.bytes_len()), (2, CHANGES_LEN_MAX));

        let mut many = Changes::default();
        (0..CHANGES_MAX).for_each(|_| many.push(KindIndex(0), Bytes::new()).unwrap());
        assert_eq!(many.push(KindIndex(0), Bytes::new()), Err(TooManyChanges));
    }
}
