//! Request state that only the primary has: running requests, requests without changes, and the last activity of each
//! client.
//!
//! ```text
//! check ──Run──▶ running ────────┬─ committed ─────────▶ Completed in the log: Sessions keeps it
//!                                ├─ committed nothing ─▶ kept here, until the client acknowledges the reply
//!                                └─ with a key ────────▶ Completed in the log, unless the runtime refused it
//! ```
//!
//! A handler that committed nothing leaves no trace on the replicas. The primary must still not run it twice. Otherwise
//! a delayed duplicate of a failed compare-and-set could succeed after the caller received the failure. The primary
//! therefore keeps such replies as long as its epoch lasts. Afterwards the fence invalidates all requests that were
//! sent to it. A request with an idempotency key may come through another node and in any epoch, so it is always
//! logged.
//!
//! The state lives as long as the epoch. A worker that is restarted in the same epoch continues with it.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::key_rows::{self, KeyRow, KeyRows};
use super::keys::{FirstUse, KeyConflict, KeyHistory, KeyNote, KeyUse};
use super::resting::RESTING_SHARE;
use super::{RecordedResult, RequestVerdict, SessionLimits, Sessions};
use crate::partitions::entry::{EXPIRED_MAX, Expiry, LogEntry};
use crate::partitions::identity::{
    KeyDigest, Keyed, LogPosition, NumberedRequest, RequestIdentity, SessionId,
};
use crate::partitions::request::{CallError, Reply};
use crate::table::Row;
use crate::time::MonotonicTime;

/// Last activity of one session's client, and its requests that left no trace in the log.
#[derive(Clone, Debug)]
struct ClientActivity {
    last_contact: MonotonicTime,
    lowest: u64,
    /// Requests whose handlers committed nothing.
    unlogged: BTreeMap<u64, UnloggedReply>,
    bytes: usize,
}

impl ClientActivity {
    const fn new(now: MonotonicTime) -> Self {
        Self { last_contact: now, lowest: 0, unlogged: BTreeMap::new(), bytes: 0 }
    }

    /// Removes the replies below `lowest`. Their requests never run again.
    fn forget_below(&mut self, lowest: u64) {
        self.lowest = self.lowest.max(lowest);
        while let Some(first) = self.unlogged.first_entry().filter(|first| *first.key() < self.lowest) {
            self.bytes -= first.remove().bytes_len();
        }
    }
}

/// Reply of a handler that committed nothing.
#[derive(Clone, Debug)]
struct UnloggedReply {
    /// End of the log at the time of the reply. The entries that the handler saw may be lost until the commit index
    /// reaches this position.
    log_end: LogPosition,
    /// `None`: the reply was too large to be kept.
    reply: Option<Reply>,
}

impl UnloggedReply {
    fn bytes_len(&self) -> usize {
        RecordedResult::OVERHEAD
            + self.reply.as_ref().and_then(|reply| reply.as_ref().ok()).map_or(0, Bytes::len)
    }

    fn verdict(&self, commit_position: LogPosition) -> RequestVerdict {
        match &self.reply {
            _ if self.log_end > commit_position => RequestVerdict::Running,
            Some(reply) => RequestVerdict::Answered { at: self.log_end, reply: reply.clone() },
            None => RequestVerdict::ReplyDropped,
        }
    }
}

/// State of the primary of one epoch, in addition to the replicated [`Sessions`].
#[derive(Clone, Debug)]
pub struct OpenRequests {
    limits: SessionLimits,
    /// Requests whose handlers have not returned: about one for each kind of worker.
    running: Vec<RequestIdentity>,
    /// Notes of the running requests that have one.
    running_notes: BTreeMap<KeyDigest, (Keyed, KeyNote)>,
    clients: BTreeMap<SessionId, ClientActivity>,
    /// Samples of the newest key's position over time, the oldest first. Keys up to a sample are at least as old as the
    /// sample.
    key_samples: VecDeque<(MonotonicTime, LogPosition)>,
}

/// Maximum length of the replies without a log entry that are kept for one session, in bytes.
const UNLOGGED_LEN_MAX: usize = 1 << 20;

/// Number of samples during the minimum age of a key.
const KEY_SAMPLES: u32 = 16;

/// Decision about a request to open a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenDecision {
    /// Log the opening.
    Open,
    /// The session with this id exists. Reply as soon as the commit index has reached the id's position.
    Exists(SessionId),
    /// The limit of sessions is reached. Nothing changed.
    Overloaded,
}

impl OpenRequests {
    /// Creates the state of a primary that has just adopted its log.
    pub const fn new(limits: SessionLimits) -> Self {
        Self {
            limits,
            running: Vec::new(),
            running_notes: BTreeMap::new(),
            clients: BTreeMap::new(),
            key_samples: VecDeque::new(),
        }
    }

    /// Checks a request to open a session.
    pub fn check_open(&mut self, now: MonotonicTime, sessions: &Sessions, nonce: u128) -> OpenDecision {
        match sessions.session_with_nonce(nonce) {
            Some(id) => {
                self.record_activity(now, id, 0);
                OpenDecision::Exists(id)
            }
            None if sessions.len() >= self.limits.sessions_max => OpenDecision::Overloaded,
            None => OpenDecision::Open,
        }
    }

    /// Checks a request before it runs. The log is committed up to `commit_position`. After [`RequestVerdict::Run`] the
    /// request counts as running until [`Self::handle_logged`] or [`Self::handle_unchanged`].
    ///
    /// The request must carry this primary's fence. The caller rejects requests with an older fence before this check.
    pub fn check(
        &mut self,
        now: MonotonicTime,
        sessions: &Sessions,
        commit_position: LogPosition,
        identity: &RequestIdentity,
    ) -> RequestVerdict {
        let verdict = match identity {
            RequestIdentity::Numbered(numbered) => {
                self.check_numbered(now, sessions, commit_position, numbered)
            }
            RequestIdentity::Keyed(keyed) => self
                .running_verdict(keyed)
                .unwrap_or_else(|| sessions.check(&self.limits, commit_position, identity)),
        };
        if verdict == RequestVerdict::Run {
            self.running.push(*identity);
        }
        verdict
    }

    /// As [`Self::check`], for a request with a key, which may be among the `rows`. Also returns the identity that the request
    /// has from now on.
    ///
    /// # Errors
    /// The request may not use its key.
    pub fn check_keyed(
        &mut self,
        sessions: &Sessions,
        rows: &impl KeyRows,
        commit_position: LogPosition,
        request: Keyed,
        note: Option<KeyNote>,
    ) -> Result<(Keyed, RequestVerdict), KeyConflict> {
        let yields = |row: &KeyRow| note.as_ref().is_some_and(|note| row.yields_to(&request, note));
        let find = |key| KeyRow::find(rows, key).filter(|row| !yields(row));
        let stored_use = |key| find(key).map(KeyRow::first_use).or_else(|| sessions.first_use(key));
        let keyed = match &note {
            Some(note) => note.identify(request, |key| self.first_use(key).or_else(|| stored_use(key)))?,
            None => request,
        };

        let identity = RequestIdentity::Keyed(keyed);
        let row = KeyRow::find(rows, keyed.key);
        let verdict = self.running_verdict(&keyed).unwrap_or_else(|| match &row {
            Some(row) if yields(row) => RequestVerdict::Run,
            Some(row) => row.verdict(&keyed, commit_position),
            None if sessions.keys.contains_key(&keyed.key) => {
                sessions.check(&self.limits, commit_position, &identity)
            }
            None if rows.has_capacity() => RequestVerdict::Run,
            None => RequestVerdict::Overloaded,
        });

        if verdict == RequestVerdict::Run {
            self.running.push(identity);
            if let Some(mut note) = note {
                note.history = row.map(KeyRow::into_history).unwrap_or_default();
                self.running_notes.insert(keyed.key, (keyed, note));
            }
        }
        Ok((keyed, verdict))
    }

    /// Passes the history of its key to a request that has just begun to run. `sent` is the key as its client has sent it.
    pub fn take_key_use(&mut self, keyed: &Keyed, sent: KeyDigest) -> Option<Box<KeyUse>> {
        let (_, note) = self.running_notes.get_mut(&keyed.key)?;
        let KeyHistory { first_use, attempts, .. } = std::mem::take(&mut note.history);
        let attempts = attempts.unwrap_or_default();
        Some(Box::new(KeyUse {
            own_key: note.own_key(sent),
            first_use,
            attempts,
            allows_retry: false,
            message: None,
        }))
    }

    /// Takes over what the row of a running request has to record. `is_open` is true if its reply isn't stored.
    pub fn set_key_use(&mut self, keyed: &Keyed, key_use: &KeyUse, is_open: bool) {
        let Some((_, note)) = self.running_notes.get_mut(&keyed.key) else { return };
        note.message = key_use.message;
        note.history.first_use = key_use.first_use;
        if is_open {
            note.history.attempts = Some(key_use.attempts.clone());
            note.is_unchanged = false;
        }
    }

    /// The decision about a request whose key is in use by a running request.
    fn running_verdict(&self, keyed: &Keyed) -> Option<RequestVerdict> {
        let identity = RequestIdentity::Keyed(*keyed);
        let running = self.running.iter().find(|running| is_same_request(running, &identity))?;
        Some(if *running == identity { RequestVerdict::Running } else { RequestVerdict::KeyReused })
    }

    /// Returns the row that records a running request, whose entry gets this position. `reply` is `None` for a step.
    /// Returns `None` if a step from before the format switch has recorded the key in `sessions`, where it then stays.
    pub fn key_row(
        &self,
        sessions: &Sessions,
        time: u64,
        position: LogPosition,
        keyed: &Keyed,
        reply: Option<&Reply>,
    ) -> Option<Row> {
        let note = self.running_notes.get(&keyed.key).map(|(_, note)| note);
        let time = key_rows::date(time, note, self.limits.key_age);
        let row = || KeyRow::encode(time, keyed, note, position, reply);
        (!sessions.keys.contains_key(&keyed.key)).then(row)
    }

    /// Records that a running request with a lasting key has changed nothing.
    pub fn set_unchanged(&mut self, keyed: &Keyed) {
        if let Some((_, note)) = self.running_notes.get_mut(&keyed.key) {
            note.is_unchanged = true;
        }
    }

    /// The running request with this key.
    fn first_use(&self, key: KeyDigest) -> Option<FirstUse> {
        if let Some((keyed, note)) = self.running_notes.get(&key) {
            return Some(FirstUse::Noted(keyed.fingerprint, note.clone()));
        }
        self.running.iter().find_map(|running| match running {
            RequestIdentity::Keyed(keyed) if keyed.key == key => {
                Some(FirstUse::WithoutNote(keyed.fingerprint))
            }
            RequestIdentity::Keyed(_) | RequestIdentity::Numbered(_) => None,
        })
    }

    /// Returns the note to log at `position`, if the next entry is the first one of this running request.
    pub fn note_before(&self, sessions: &Sessions, keyed: &Keyed, position: LogPosition) -> Option<LogEntry> {
        let (_, note) = self.running_notes.get(&keyed.key)?;
        if sessions.keys.contains_key(&keyed.key) {
            return None;
        }
        Some(note.entry(keyed.key, LogPosition::new(position.epoch, position.sequence + 1)))
    }

    /// True if `sessions` has no capacity for another key.
    pub fn are_keys_full(&self, sessions: &Sessions) -> bool {
        sessions.are_keys_full(&self.limits)
    }

    fn check_numbered(
        &mut self,
        now: MonotonicTime,
        sessions: &Sessions,
        commit_position: LogPosition,
        numbered: &NumberedRequest,
    ) -> RequestVerdict {
        if !sessions.is_open(numbered.session) {
            return RequestVerdict::Expired;
        }
        let identity = RequestIdentity::Numbered(*numbered);
        let running = self.running.iter().any(|running| is_same_request(running, &identity));
        let client = self.record_activity(now, numbered.session, numbered.lowest);
        if numbered.number < client.lowest {
            return RequestVerdict::Forgotten;
        }
        if running {
            return RequestVerdict::Running;
        }
        match client.unlogged.get(&numbered.number) {
            Some(unlogged) => unlogged.verdict(commit_position),
            None => sessions.check(&self.limits, commit_position, &identity),
        }
    }

    /// Records activity of a session's client, and the requests that it still waits for.
    fn record_activity(
        &mut self,
        now: MonotonicTime,
        session: SessionId,
        lowest: u64,
    ) -> &mut ClientActivity {
        let client = self.clients.entry(session).or_insert_with(|| ClientActivity::new(now));
        client.last_contact = client.last_contact.max(now);
        client.forget_below(lowest);
        client
    }

    /// True if the handler's reply has to be logged: the handler changed something, or the request has a key, or logged
    /// steps.
    pub fn is_logged(&self, sessions: &Sessions, identity: &RequestIdentity, committed: bool) -> bool {
        committed || matches!(identity, RequestIdentity::Keyed(_)) || self.has_steps(sessions, identity)
    }

    /// True if the log contains steps of the request. Its reply must then follow.
    fn has_steps(&self, sessions: &Sessions, identity: &RequestIdentity) -> bool {
        match identity {
            RequestIdentity::Numbered(NumberedRequest { session, number, .. }) => {
                (sessions.sessions.get(session))
                    .is_some_and(|session| session.results.get(*number) == Some(&RecordedResult::InDoubt))
            }
            RequestIdentity::Keyed(keyed) => {
                sessions.keys.get(&keyed.key).is_some_and(|key| key.result == RecordedResult::InDoubt)
            }
        }
    }

    /// The handler returned, and the log entry with its reply was applied, so that [`Sessions`] contains it.
    pub fn handle_logged(&mut self, identity: &RequestIdentity) {
        if let Some(at) = self.running.iter().position(|running| is_same_request(running, identity)) {
            self.running.swap_remove(at);
        }
        if let RequestIdentity::Keyed(keyed) = identity {
            self.running_notes.remove(&keyed.key);
        }
    }

    /// The handler will never return, and no reply was sent. Its logged steps leave the request in doubt. Without
    /// logged steps it left no trace and may run again.
    pub fn handle_abandoned(&mut self, identity: &RequestIdentity) {
        self.handle_logged(identity);
    }

    /// The handler returned and committed nothing, and its reply was not logged. `log_end` is the end of the log at that
    /// time. As every reply, this one is sent once the commit index has reached `log_end`.
    ///
    /// The reply is kept until the client has received it. If the uncommitted changes that the handler saw are lost,
    /// this primary has lost its epoch as well.
    pub fn handle_unchanged(&mut self, log_end: LogPosition, identity: &RequestIdentity, reply: &Reply) {
        self.handle_logged(identity);
        let RequestIdentity::Numbered(NumberedRequest { session, number, .. }) = identity else { return };
        let Some(client) = self.clients.get_mut(session) else { return };
        // After `NotReady` the client sends the request again, as if it had never arrived.
        if *number < client.lowest || matches!(reply, Err(CallError::NotReady)) {
            return;
        }
        let has_capacity = client.bytes < self.limits.session_bytes_max.min(UNLOGGED_LEN_MAX);
        let unlogged = UnloggedReply { log_end, reply: has_capacity.then(|| reply.clone()) };
        client.bytes += unlogged.bytes_len();
        client.unlogged.insert(*number, unlogged);
    }

    /// The client is alive and has received all replies below `lowest`.
    pub fn handle_acknowledged(
        &mut self,
        now: MonotonicTime,
        sessions: &Sessions,
        session: SessionId,
        lowest: u64,
    ) {
        if sessions.is_open(session) {
            self.record_activity(now, session, lowest);
        }
    }

    /// The client closes its session. Returns the expiry to log, if there is one. A session with a running request
    /// stays open.
    pub fn handle_end(&self, sessions: &Sessions, session: SessionId) -> Option<Expiry> {
        let may_end = sessions.is_open(session) && !self.is_busy(session);
        may_end.then(|| Expiry { sessions: vec![session], ..Expiry::default() })
    }

    /// Returns the expiry to log: sessions and keys that are too old, and acknowledged replies if memory is short. Call
    /// it about once a second.
    pub fn due_expiry(&mut self, now: MonotonicTime, sessions: &Sessions) -> Option<Expiry> {
        self.clients.retain(|id, _| sessions.is_open(*id));
        // For a session without a message to this primary, the idle time starts now.
        for session in sessions.open_sessions() {
            self.clients.entry(session).or_insert_with(|| ClientActivity::new(now));
        }

        let idle = |id: &SessionId| {
            now.since(self.clients[id].last_contact) >= self.limits.idle && !self.is_busy(*id)
        };
        let (mut resting, mut ended): (Vec<_>, Vec<_>) =
            sessions.open_sessions().filter(idle).partition(|id| sessions.is_for_casts(*id));

        // The sessions of crashed senders would rest forever, so the sessions that have been silent longest are
        // evicted.
        resting.sort_by_key(|id| self.clients[id].last_contact);
        let surplus = resting.len().saturating_sub(self.limits.sessions_max / RESTING_SHARE);
        ended.extend(resting.drain(..surplus));
        ended.truncate(EXPIRED_MAX);

        let mut answered = self.acknowledged_replies(sessions);
        answered.extend(resting.into_iter().filter_map(|id| Some((id, self.put_to_rest(sessions, id)?))));
        answered.truncate(EXPIRED_MAX);

        let expiry =
            Expiry { sessions: ended, answered, keys_through: self.expired_keys_through(now, sessions) };
        (!expiry.is_empty()).then_some(expiry)
    }

    /// Forgets the replies of a [resting](super::resting) session. Returns the number below which the log has to forget them
    /// too, if there were any.
    fn put_to_rest(&mut self, sessions: &Sessions, id: SessionId) -> Option<u64> {
        let client = self.clients.get_mut(&id)?;
        let last_unlogged = client.unlogged.keys().next_back().copied();
        let lowest = sessions.last_recorded(id).max(last_unlogged)? + 1;
        client.forget_below(lowest);
        Some(lowest)
    }

    /// Once half of the memory is used, acknowledged replies that the log still contains are removed.
    fn acknowledged_replies(&self, sessions: &Sessions) -> Vec<(SessionId, u64)> {
        if sessions.session_bytes < self.limits.bytes_max / 2 {
            return Vec::new();
        }
        let removable = |(id, client): (&SessionId, &ClientActivity)| {
            let session = sessions.sessions.get(id)?;
            let has_replies = session.results.below(client.lowest).next().is_some();
            has_replies.then_some((*id, client.lowest))
        };
        self.clients.iter().filter_map(removable).take(EXPIRED_MAX).collect()
    }

    /// Position up to which keys are old enough to be removed. [`LogPosition::ZERO`]: none.
    fn expired_keys_through(&mut self, now: MonotonicTime, sessions: &Sessions) -> LogPosition {
        let newest = sessions.keys_by_age.last_key_value().map(|(newest, _)| *newest);
        let due = self.limits.key_age / KEY_SAMPLES;
        let sampled = self.key_samples.back();
        if let Some(newest) = newest
            && sampled.is_none_or(|(at, through)| now.since(*at) >= due && *through < newest)
        {
            self.key_samples.push_back((now, newest));
        }
        let mut through = LogPosition::ZERO;
        while let Some((_, old)) =
            self.key_samples.pop_front_if(|(at, _)| now.since(*at) >= self.limits.key_age)
        {
            through = old;
        }
        let oldest = sessions.keys_by_age.first_key_value().map(|(oldest, _)| *oldest);
        if oldest.is_some_and(|oldest| oldest <= through) { through } else { LogPosition::ZERO }
    }

    fn is_busy(&self, session: SessionId) -> bool {
        let belongs_to_it = |identity: &RequestIdentity| matches!(identity, RequestIdentity::Numbered(numbered) if numbered.session == session);
        self.running.iter().any(belongs_to_it)
    }
}

/// True if both identities belong to the same request or claim to. A retry may carry a newer lowest number.
fn is_same_request(one: &RequestIdentity, other: &RequestIdentity) -> bool {
    match (one, other) {
        (RequestIdentity::Numbered(one), RequestIdentity::Numbered(other)) => {
            (one.session, one.number) == (other.session, other.number)
        }
        (RequestIdentity::Keyed(one), RequestIdentity::Keyed(other)) => one.key == other.key,
        (RequestIdentity::Numbered(_), RequestIdentity::Keyed(_))
        | (RequestIdentity::Keyed(_), RequestIdentity::Numbered(_)) => false,
    }
}
