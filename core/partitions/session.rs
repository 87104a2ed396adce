//! Client sessions: each request takes effect once, however often it is sent. This module is the replicated part.
//!
//! ```text
//! client ── request 42, lowest unanswered 40 ──▶ primary ── check ──▶ run ──▶ Completed{42, changes, reply} ──▶ log
//!    ▲                                              │                              all replicas apply it     │
//!    └──────────── the same reply, again ◀──────────┴── answered ◀── 40 41 42 ◀──────────────────────────────┘
//! ```
//!
//! [`Sessions`] is part of the partition's replicated state, and only log entries change it. It is therefore as durable
//! as the workers' data and always consistent with it. [`open_requests`] contains the state that only the primary has,
//! and [`client`] the client's side. [`keys`] finds the record of an idempotency key. That record is in `Sessions`
//! until the format switch, and in the table afterwards ([`key_rows`]). (See RIFL, Lee et al. 2015, and section 6.3 of
//! Ongaro's thesis.)

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::backup::restore;
use crate::cluster::replication::capacity::{KEYS_MAX, REPLIES_LEN_MAX};
use crate::ids::{ConfigVersion, Generation};
use crate::mark;
use crate::partitions::entry::{Expiry, LogEntry};
use crate::partitions::identity::{
    Fingerprint, KeyDigest, Keyed, LogPosition, NumberedRequest, RequestIdentity, SessionId,
};
use crate::partitions::reject_reason::RejectReason;
use crate::partitions::request::{CallError, Reply};
use results::RecordedResults;
use stored_reply::StoredReply;

pub mod attempts;
pub mod client;
pub mod control;
pub mod erasure;
pub mod key_rows;
pub mod keys;
pub mod nested;
pub mod open_requests;
pub mod resting;
mod results;
mod stored_reply;

/// Limits of one partition's sessions and keys. Only the primary checks them, before a request runs. Every replica
/// applies logged entries independently of its own limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLimits {
    /// Maximum number of sessions. Default 4,096.
    pub sessions_max: usize,
    /// Maximum distance between a request's number and the client's lowest unanswered one. Default 4,096. The client's
    /// value must not exceed the partition's.
    pub window: u64,
    /// Maximum total length of the replies that one session keeps, in bytes. Default 16 MiB. The last reply may exceed
    /// it. A client switches to a new session once a slow request forces the partition to keep an eighth of this
    /// amount.
    pub session_bytes_max: usize,
    /// Maximum total length of the replies that all sessions keep, in bytes. Default 64 MiB. It must be at least twice
    /// `session_bytes_max`. Keys have a separate budget of the same size, so they never take capacity from sessions.
    pub bytes_max: usize,
    /// Maximum number of idempotency keys that are not stored as rows of the table. Default 65,536.
    pub keys_max: usize,
    /// Time without a request after which a session expires or [rests](resting). Default 10 min. A client stops using a
    /// session after half of this time, so both sides must have the same value.
    pub idle: Duration,
    /// Minimum time for which a key is kept. Default 1 h.
    pub key_age: Duration,
}

impl Default for SessionLimits {
    fn default() -> Self {
        Self {
            sessions_max: 4096,
            window: 4096,
            session_bytes_max: 16 << 20,
            bytes_max: REPLIES_LEN_MAX,
            keys_max: KEYS_MAX,
            idle: Duration::from_secs(600),
            key_age: Duration::from_secs(3600),
        }
    }
}

/// Decision about a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestVerdict {
    /// The request is new and has to run.
    Run,
    /// The request was carried out, and this is its reply. It can be sent immediately.
    Answered {
        /// Position that the reply depends on: the entry that contains it, or the last entry that its handler saw.
        at: LogPosition,
        /// The reply.
        reply: Reply,
    },
    /// The request is running, or its reply is not past the commit index yet. Wait for that reply, and do not run the
    /// request again.
    Running,
    /// The request was started, and its handler never returned. Its changes up to the last logged step are permanent.
    InDoubt,
    /// The session has expired. It is unknown whether the request was carried out.
    Expired,
    /// The client already has the reply or abandoned the request, so no client waits for this duplicate.
    Forgotten,
    /// The request was carried out and changed nothing, but its reply was too large to be kept.
    ReplyDropped,
    /// A limit is reached, so the request cannot be recorded. Nothing changed.
    Overloaded,
    /// The key belongs to another request. Nothing changed.
    KeyReused,
}

/// Error text for a request whose key belongs to another request.
pub const KEY_REUSED: &str =
    "this idempotency key was used for another request: nothing changed, choose another key";

impl RequestVerdict {
    /// Reply for the client. `None`: the request has to run, or to wait for a running one.
    pub fn into_reply(self) -> Option<Reply> {
        match self {
            Self::Run | Self::Running => None,
            Self::Answered { reply, .. } => Some(reply),
            Self::InDoubt | Self::Expired | Self::Forgotten => {
                Some(Err(CallError::Timeout { maybe_applied: true }))
            }
            Self::ReplyDropped => Some(Err(CallError::Timeout { maybe_applied: false })),
            Self::Overloaded => Some(Err(CallError::Overloaded)),
            Self::KeyReused => Some(Err(RejectReason::KeyReused.error(KEY_REUSED))),
        }
    }
}

/// Known result of a logged request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RecordedResult {
    /// The log contains steps, but no reply.
    InDoubt,
    /// The reply, and the position of the entry that contains it.
    Replied { at: LogPosition, reply: StoredReply },
}

impl RecordedResult {
    /// Approximate memory for a recorded result without its reply, in bytes.
    const OVERHEAD: usize = 96;

    fn bytes_len(&self) -> usize {
        let reply = match self {
            Self::Replied { reply, .. } => reply.len(),
            Self::InDoubt => 0,
        };
        reply + Self::OVERHEAD
    }

    /// Decision about a retry of the request, on a primary whose log is committed up to `commit_position`.
    fn verdict(&self, commit_position: LogPosition) -> RequestVerdict {
        match self {
            Self::InDoubt => {
                mark!("session: a repeated request has logged steps and no reply");
                RequestVerdict::InDoubt
            }
            Self::Replied { at, .. } if *at > commit_position => {
                mark!("session: a repeated request waits for the commit of its reply");
                RequestVerdict::Running
            }
            Self::Replied { at, reply } => RequestVerdict::Answered { at: *at, reply: reply.clone().into() },
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Session {
    nonce: u128,
    /// Lowest unanswered request. All below are answered.
    lowest: u64,
    results: RecordedResults,
    bytes: usize,
}

impl Session {
    /// Removes the replies that the client has received. Returns the number of freed bytes.
    fn forget_below(&mut self, lowest: u64) -> usize {
        if lowest <= self.lowest {
            return 0;
        }
        self.lowest = lowest;
        let freed = self.results.remove_below(lowest);
        self.bytes -= freed;
        freed
    }

    /// Number of bytes that would remain after the removal of all replies below `lowest`.
    fn bytes_from(&self, lowest: u64) -> usize {
        let below: usize = self.results.below(lowest).map(RecordedResult::bytes_len).sum();
        self.bytes - below
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KeyRecord {
    fingerprint: Fingerprint,
    first_seen: LogPosition,
    result: RecordedResult,
}

/// Replicated record of the requests in a partition's log.
///
/// Two replicas that applied the same entries are equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SerializedSessions", into = "SerializedSessions")]
pub struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    keys: BTreeMap<KeyDigest, KeyRecord>,
    // Indexes and totals, computed from the fields above.
    by_nonce: BTreeMap<u128, SessionId>,
    keys_by_age: BTreeMap<LogPosition, KeyDigest>,
    session_bytes: usize,
    key_bytes: usize,
    /// Number of the records in `keys` that are notes.
    notes_len: usize,
}

/// Serialised form of [`Sessions`] in a state snapshot. It contains lists instead of maps, because the keys of a map
/// must be texts in JSON. It contains no derived values, which could contradict the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SerializedSessions {
    sessions: Vec<SerializedSession>,
    keys: Vec<(KeyDigest, KeyRecord)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SerializedSession {
    id: SessionId,
    nonce: u128,
    lowest: u64,
    results: Vec<(u64, RecordedResult)>,
}

impl From<Sessions> for SerializedSessions {
    fn from(sessions: Sessions) -> Self {
        let image = |(id, Session { nonce, lowest, results, .. })| SerializedSession {
            id,
            nonce,
            lowest,
            results: results.into_list(),
        };
        Self {
            sessions: sessions.sessions.into_iter().map(image).collect(),
            keys: sessions.keys.into_iter().collect(),
        }
    }
}

impl From<SerializedSessions> for Sessions {
    fn from(image: SerializedSessions) -> Self {
        let session = |SerializedSession { id, nonce, lowest, results }| {
            let results: RecordedResults = results.into_iter().collect();
            let bytes = results.iter().map(|(_, result)| result.bytes_len()).sum();
            (id, Session { nonce, lowest, results, bytes })
        };
        let sessions: BTreeMap<_, _> = image.sessions.into_iter().map(session).collect();
        let keys: BTreeMap<_, _> = image.keys.into_iter().collect();
        let by_nonce = sessions.iter().map(|(id, session)| (session.nonce, *id)).collect();
        let keys_by_age =
            keys.iter().map(|(digest, key): (_, &KeyRecord)| (key.first_seen, *digest)).collect();
        let session_bytes = sessions.values().map(|session| session.bytes).sum();
        let key_bytes = keys.values().map(|key| key.result.bytes_len()).sum();
        let notes_len = keys.values().filter(|key| key.fingerprint == keys::NOTE).count();
        Self { sessions, keys, by_nonce, keys_by_age, session_bytes, key_bytes, notes_len }
    }
}

impl Sessions {
    /// Applies the entry at `position`. The same entries in the same order give the same state on every replica.
    pub fn apply(&mut self, position: LogPosition, entry: &LogEntry) {
        match entry {
            LogEntry::OpenSession { nonce } => self.open(SessionId(position), *nonce),
            LogEntry::Expire(expiry) => self.expire(expiry),
            LogEntry::Step { identity, .. } => {
                self.record_result(position, identity, RecordedResult::InDoubt);
            }
            LogEntry::Completed { identity, reply, .. } => {
                self.record_result(
                    position,
                    identity,
                    RecordedResult::Replied { at: position, reply: StoredReply::copy_of(reply) },
                );
            }
            LogEntry::Changes(_) | LogEntry::Rows { .. } => {}
        }
    }

    fn open(&mut self, id: SessionId, nonce: u128) {
        if self.session_with_nonce(nonce).is_none() {
            self.by_nonce.insert(nonce, id);
            self.sessions
                .insert(id, Session { nonce, lowest: 1, results: RecordedResults::default(), bytes: 0 });
        }
    }

    fn expire(&mut self, expiry: &Expiry) {
        for id in &expiry.sessions {
            if let Some(session) = self.sessions.remove(id) {
                self.by_nonce.remove(&session.nonce);
                self.session_bytes -= session.bytes;
            }
        }
        for (id, lowest) in &expiry.answered {
            if let Some(session) = self.sessions.get_mut(id) {
                self.session_bytes -= session.forget_below(*lowest);
            }
        }
        while let Some(oldest) = self.keys_by_age.first_entry().filter(|o| *o.key() <= expiry.keys_through) {
            if let Some(key) = self.keys.remove(&oldest.remove()) {
                self.key_bytes -= key.result.bytes_len();
                self.notes_len -= usize::from(key.fingerprint == keys::NOTE);
            }
        }
    }

    #[inline(always)]
    fn record_result(&mut self, position: LogPosition, identity: &RequestIdentity, result: RecordedResult) {
        match identity {
            RequestIdentity::Numbered(numbered) => self.record_numbered(numbered, result),
            RequestIdentity::Keyed(keyed) => self.record_keyed(position, keyed, result),
        }
    }

    #[inline(always)]
    fn record_numbered(&mut self, numbered: &NumberedRequest, result: RecordedResult) {
        // The session may have expired while its request was running. The changes of the request stay, and its reply is
        // dropped.
        let Some(session) = self.sessions.get_mut(&numbered.session) else { return };
        self.session_bytes -= session.forget_below(numbered.lowest);
        let known = session.results.get(numbered.number);
        // The first reply stays, because the client may already have received it.
        if numbered.number >= session.lowest && !matches!(known, Some(RecordedResult::Replied { .. })) {
            let added = result.bytes_len();
            let removed = known.map_or(0, RecordedResult::bytes_len);
            session.bytes = session.bytes + added - removed;
            self.session_bytes = self.session_bytes + added - removed;
            session.results.insert(numbered.number, result);
        }
    }

    fn record_keyed(&mut self, position: LogPosition, keyed: &Keyed, result: RecordedResult) {
        let added = result.bytes_len();
        match self.keys.get_mut(&keyed.key) {
            None => {
                let key = KeyRecord { fingerprint: keyed.fingerprint, first_seen: position, result };
                self.keys.insert(keyed.key, key);
                self.keys_by_age.insert(position, keyed.key);
                self.key_bytes += added;
                self.notes_len += usize::from(keyed.fingerprint == keys::NOTE);
            }
            Some(key) if key.result == RecordedResult::InDoubt && key.fingerprint == keyed.fingerprint => {
                self.key_bytes = self.key_bytes + added - key.result.bytes_len();
                key.result = result;
            }
            Some(_) => {}
        }
    }

    /// The session that was opened with this nonce.
    pub fn session_with_nonce(&self, nonce: u128) -> Option<SessionId> {
        self.by_nonce.get(&nonce).copied()
    }

    /// The configuration version that the newest [restore marker](restore) requires, or zero. A recovered cluster may
    /// have gone back to an older version, so if `generation` is known, only its markers count.
    pub fn restore_mark(&self, generation: Option<Generation>) -> ConfigVersion {
        let marks = generation.map_or(restore::MARKS, |generation| {
            restore::mark(generation, ConfigVersion::ZERO)
                ..=restore::mark(generation, ConfigVersion(u64::MAX))
        });
        ConfigVersion(self.by_nonce.range(marks).next_back().map_or(0, |(nonce, _)| *nonce as u64))
    }

    /// True if the session is open.
    pub fn is_open(&self, id: SessionId) -> bool {
        self.sessions.contains_key(&id)
    }

    /// Ids of the open sessions, in the order of their opening.
    pub fn open_sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.keys().copied()
    }

    /// Number of open sessions.
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// True if no session is open.
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Number of recorded keys.
    pub fn keys_len(&self) -> usize {
        self.keys.len() - self.notes_len
    }

    /// True if there is no capacity for another key.
    pub fn are_keys_full(&self, limits: &SessionLimits) -> bool {
        self.keys_len() >= limits.keys_max || self.key_bytes >= limits.bytes_max
    }

    /// Memory for all replies of sessions and keys, in bytes.
    pub const fn bytes_len(&self) -> usize {
        self.session_bytes + self.key_bytes
    }

    /// Checks a request against the log, on a replica whose log is committed up to `commit_position`.
    /// [`RequestVerdict::Run`]: the log does not contain the request, and there is room to record it.
    pub fn check(
        &self,
        limits: &SessionLimits,
        commit_position: LogPosition,
        identity: &RequestIdentity,
    ) -> RequestVerdict {
        match identity {
            RequestIdentity::Numbered(numbered) => self.check_numbered(limits, commit_position, numbered),
            RequestIdentity::Keyed(keyed) => self.check_keyed(limits, commit_position, keyed),
        }
    }

    fn check_numbered(
        &self,
        limits: &SessionLimits,
        commit_position: LogPosition,
        numbered: &NumberedRequest,
    ) -> RequestVerdict {
        let NumberedRequest { session, number, lowest } = numbered;
        let Some(session) = self.sessions.get(session) else { return RequestVerdict::Expired };
        if *number < session.lowest || number < lowest {
            return RequestVerdict::Forgotten;
        }
        if let Some(result) = session.results.get(*number) {
            return result.verdict(commit_position);
        }
        // The lowest unanswered request runs even if the session is full. Otherwise nothing would ever free space.
        let is_full = number != lowest
            && session.bytes >= limits.session_bytes_max
            && session.bytes_from(*lowest) >= limits.session_bytes_max;
        if is_full || number - lowest >= limits.window || self.session_bytes >= limits.bytes_max {
            return RequestVerdict::Overloaded;
        }
        RequestVerdict::Run
    }

    fn check_keyed(
        &self,
        limits: &SessionLimits,
        commit_position: LogPosition,
        keyed: &Keyed,
    ) -> RequestVerdict {
        match self.keys.get(&keyed.key) {
            Some(key) if key.fingerprint != keyed.fingerprint => RequestVerdict::KeyReused,
            Some(key) => key.result.verdict(commit_position),
            None if self.are_keys_full(limits) => RequestVerdict::Overloaded,
            None => RequestVerdict::Run,
        }
    }
}

#[cfg(test)]
mod tests;
