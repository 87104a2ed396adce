//! One partition: a log, a replica with the committed part, and a primary that runs handlers one at a time.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tumen_core::MonotonicTime;
use tumen_core::ids::Epoch;
use tumen_core::partitions::entry::{Changes, KindIndex, LogEntry};
use tumen_core::partitions::identity::{LogPosition, RequestIdentity, SessionId};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::client::Attempt;
use tumen_core::partitions::session::open_requests::{OpenDecision, OpenRequests};
use tumen_core::partitions::session::{RequestVerdict, SessionLimits, Sessions};

/// A deliberate fault in the implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    None,
    ChangesBeforeReply,
    Interleaved,
    RepliesBeforeCommit,
    UnchangedForgotten,
    UnchangedKeysUnlogged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Adds one and returns the total.
    Add,
    /// Adds one, waits until that is durable, and adds another one.
    AddSlowly,
    /// Adds one, but returns a rejection.
    AddAndRefuse,
    /// Sets the register to `to` if it is `from`. Returns "yes" or "no".
    Swap { from: u64, to: u64 },
    /// Returns the total.
    Read,
}

/// Work that a client wants to take effect once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Job {
    pub(crate) id: u64,
    pub(crate) work: Work,
}

#[derive(Clone, Debug)]
pub(crate) struct RequestAttempt {
    pub(crate) job: Job,
    pub(crate) identity: RequestIdentity,
    pub(crate) epoch: Epoch,
    pub(crate) from: usize,
    pub(crate) attempt: Attempt,
    /// True if the network delivers it twice.
    pub(crate) duplicated: bool,
}

/// State of the worker, and the number of times that each part of each job was applied to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) total: u64,
    register: u64,
    pub(crate) applied: BTreeMap<(u64, u8), u32>,
    /// A compare-and-set that was applied to another value than it had compared.
    pub(crate) torn: Option<u64>,
}

impl State {
    fn apply(&mut self, mut change: Bytes) {
        let job = change.get_u64();
        let part = change.get_u8();
        *self.applied.entry((job, part)).or_default() += 1;
        if change.has_remaining() {
            if change.get_u64() != self.register {
                self.torn = Some(job);
            }
            self.register = change.get_u64();
        } else {
            self.total += 1;
        }
    }
}

fn addition(job: u64, part: u8) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u64(job);
    bytes.put_u8(part);
    bytes.freeze()
}

fn swap(job: u64, from: u64, to: u64) -> Bytes {
    let mut bytes = BytesMut::from(&addition(job, 0)[..]);
    bytes.put_u64(from);
    bytes.put_u64(to);
    bytes.freeze()
}

/// State that a replica has applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replica {
    pub(crate) state: State,
    pub(crate) sessions: Sessions,
    applied: usize,
}

impl Replica {
    fn apply(&mut self, position: LogPosition, bytes: &Bytes) {
        let entry = LogEntry::decode(bytes.clone()).unwrap();
        entry.changes().iter().for_each(|change| self.state.apply(change.payload.bytes().to_vec().into()));
        self.sessions.apply(position, &entry);
        self.applied += 1;
    }
}

/// A handler that has decided and not returned yet.
struct Handler {
    request: RequestAttempt,
    /// Committed changes that are not logged yet.
    changes: Changes,
    /// With [`Flaw::Interleaved`], changes that are decided but not committed.
    decided: Vec<Bytes>,
    reply: Reply,
    /// Step that must be durable before the handler continues.
    step: Option<LogPosition>,
}

pub(crate) struct Primary {
    flaw: Flaw,
    limits: SessionLimits,
    epoch: Epoch,
    log: Vec<(LogPosition, Bytes)>,
    commit_index: usize,
    /// Working state: the whole log, and the committed changes of the running handler.
    working: Replica,
    pub(crate) replica: Replica,
    open_requests: OpenRequests,
    queue: VecDeque<RequestAttempt>,
    handlers: VecDeque<Handler>,
    held: Vec<(LogPosition, RequestAttempt, Reply)>,
    joined: Vec<RequestAttempt>,
    replies: Vec<(RequestAttempt, Reply)>,
    pub(crate) seen: Vec<RequestVerdict>,
}

impl Primary {
    /// Creates a primary with an adopted log, of which `replica` has applied a part. The opening entry is committed
    /// before the primary serves.
    pub(crate) fn adopt(
        flaw: Flaw,
        limits: SessionLimits,
        epoch: Epoch,
        replica: Replica,
        log: Vec<(LogPosition, Bytes)>,
    ) -> Self {
        let mut working = replica.clone();
        // The state of a new primary comes from a state snapshot, in either format.
        let json = serde_json::to_string(&working.sessions).unwrap();
        working.sessions = serde_json::from_str(&json).unwrap();
        let binary = bincode::serialize(&working.sessions).unwrap();
        working.sessions = bincode::deserialize(&binary).unwrap();
        assert_eq!(working.sessions, replica.sessions);
        log[working.applied..].iter().for_each(|(position, bytes)| working.apply(*position, bytes));
        let mut primary = Self {
            flaw,
            limits: limits.clone(),
            epoch,
            commit_index: replica.applied,
            log,
            working,
            replica,
            open_requests: OpenRequests::new(limits),
            queue: VecDeque::new(),
            handlers: VecDeque::new(),
            held: Vec::new(),
            joined: Vec::new(),
            replies: Vec::new(),
            seen: Vec::new(),
        };
        primary.append(&LogEntry::Changes(Changes::default()), true);
        primary.advance_commit_index(usize::MAX);
        primary
    }

    /// The primary fails and loses everything that was not in the log. The next one finds `kept` of the uncommitted
    /// entries.
    pub(crate) fn crash(self, kept: usize) -> Self {
        let mut log = self.log;
        log.truncate(self.commit_index.saturating_add(kept));
        Self::adopt(self.flaw, self.limits, self.epoch.next(), self.replica, log)
    }

    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) const fn total(&self) -> u64 {
        self.working.state.total
    }

    pub(crate) const fn state(&self) -> &State {
        &self.working.state
    }

    pub(crate) const fn sessions(&self) -> &Sessions {
        &self.working.sessions
    }

    /// True if a handler has begun. The log may not have its changes, which the working state has.
    pub(crate) fn is_handling(&self) -> bool {
        !self.handlers.is_empty()
    }

    pub(crate) fn uncommitted_len(&self) -> usize {
        self.log.len() - self.commit_index
    }

    fn end(&self) -> LogPosition {
        self.log.last().map_or(LogPosition::ZERO, |(position, _)| *position)
    }

    pub(crate) fn commit_position(&self) -> LogPosition {
        self.commit_index.checked_sub(1).map_or(LogPosition::ZERO, |last| self.log[last].0)
    }

    /// Appends an entry. The working state may already contain its changes.
    fn append(&mut self, entry: &LogEntry, with_changes: bool) -> LogPosition {
        let position = LogPosition::new(self.epoch, self.log.len() as u64 + 1);
        let bytes = entry.to_bytes();
        if with_changes {
            self.working.apply(position, &bytes);
        } else {
            self.working.sessions.apply(position, entry);
            self.working.applied += 1;
        }
        self.log.push((position, bytes));
        position
    }

    /// Opens a session. Its id must not leave the primary before it is committed.
    pub(crate) fn open(&mut self, now: MonotonicTime, nonce: u128) -> Option<SessionId> {
        match self.open_requests.check_open(now, &self.working.sessions, nonce) {
            OpenDecision::Open => Some(SessionId(self.append(&LogEntry::OpenSession { nonce }, true))),
            OpenDecision::Exists(session) => Some(session),
            OpenDecision::Overloaded => None,
        }
    }

    pub(crate) fn end_session(&mut self, session: SessionId) {
        if let Some(expiry) = self.open_requests.handle_end(&self.working.sessions, session) {
            self.append(&LogEntry::Expire(expiry), true);
        }
    }

    pub(crate) fn acknowledge(&mut self, now: MonotonicTime, session: SessionId, lowest: u64) {
        self.open_requests.handle_acknowledged(now, &self.working.sessions, session, lowest);
    }

    pub(crate) fn tick(&mut self, now: MonotonicTime) {
        if let Some(expiry) = self.open_requests.due_expiry(now, &self.working.sessions) {
            self.append(&LogEntry::Expire(expiry), true);
        }
    }

    /// An attempt arrives. It is rejected if it was sent to the primary of another epoch.
    pub(crate) fn enqueue(&mut self, request: RequestAttempt) {
        if request.epoch == self.epoch {
            self.queue.push_back(request);
        } else {
            let stale = CallError::Stale { version: Default::default() };
            self.replies.push((request, Err(stale)));
        }
    }

    /// Takes one step: a handler returns, or the next request starts.
    pub(crate) fn work(&mut self, now: MonotonicTime) {
        let at_once = if self.flaw == Flaw::Interleaved { 2 } else { 1 };
        let may_begin = self.handlers.len() < at_once && !self.queue.is_empty();
        if !may_begin {
            return self.finish();
        }
        let Some(request) = self.queue.pop_front() else { return };
        let commit_position = self.commit_position();
        let verdict =
            self.open_requests.check(now, &self.working.sessions, commit_position, &request.identity);
        self.seen.push(verdict.clone());
        match verdict {
            RequestVerdict::Run => self.begin(request),
            RequestVerdict::Running => self.joined.push(request),
            other => {
                let reply = other.into_reply().unwrap();
                self.hold(request, reply);
            }
        }
    }

    fn begin(&mut self, request: RequestAttempt) {
        let Job { id, work } = request.job;
        let state = &self.working.state;
        let total = |more: u64| Ok(Bytes::from((state.total + more).to_string()));
        let (decided, reply) = match work {
            Work::Add | Work::AddSlowly => (vec![addition(id, 0)], total(1)),
            Work::AddAndRefuse => (vec![addition(id, 0)], Err(CallError::Rejected("no".into()))),
            Work::Swap { from, to } if state.register == from => {
                (vec![swap(id, from, to)], Ok(Bytes::from_static(b"yes")))
            }
            Work::Swap { .. } => (vec![], Ok(Bytes::from_static(b"no"))),
            Work::Read => (vec![], total(0)),
        };
        let mut handler = Handler { request, changes: Changes::default(), decided, reply, step: None };
        if self.flaw != Flaw::Interleaved {
            self.commit(&mut handler);
        }
        if work == Work::AddSlowly {
            self.commit(&mut handler);
            let changes = std::mem::take(&mut handler.changes);
            let identity = handler.request.identity;
            handler.step = Some(self.append(&LogEntry::Step { identity, changes }, false));
            handler.decided = vec![addition(id, 1)];
        }
        self.handlers.push_back(handler);
    }

    /// `cx.commit`: the change applies to the working state immediately, and is logged when the handler returns.
    fn commit(&mut self, handler: &mut Handler) {
        for change in handler.decided.drain(..) {
            self.working.state.apply(change.clone());
            handler.changes.push(KindIndex(0), change).unwrap();
        }
        if self.flaw == Flaw::ChangesBeforeReply && !handler.changes.is_empty() {
            let changes = std::mem::take(&mut handler.changes);
            self.append(&LogEntry::Changes(changes), false);
        }
    }

    /// The oldest handler returns, unless it waits for its step.
    fn finish(&mut self) {
        let commit_position = self.commit_position();
        let waits = |handler: &Handler| handler.step.is_some_and(|step| step > commit_position);
        let Some(mut handler) = self.handlers.pop_front_if(|handler| !waits(handler)) else { return };
        self.commit(&mut handler);
        let Handler { request, changes, reply, .. } = handler;
        let identity = request.identity;
        let mut logged = self.open_requests.is_logged(&self.working.sessions, &identity, !changes.is_empty());
        logged |= self.flaw == Flaw::ChangesBeforeReply;
        let unchanged = changes.is_empty() && self.flaw == Flaw::UnchangedKeysUnlogged;
        if logged && !unchanged {
            self.append(&LogEntry::Completed { identity, changes, reply: reply.clone() }, false);
            self.open_requests.handle_logged(&identity);
        } else if self.flaw == Flaw::UnchangedForgotten {
            self.open_requests.handle_logged(&identity);
        } else {
            self.open_requests.handle_unchanged(self.end(), &identity, &reply);
        }
        self.hold(request, reply);
    }

    /// Holds back a reply until everything that the handler saw is committed.
    fn hold(&mut self, request: RequestAttempt, reply: Reply) {
        self.held.push((self.end(), request, reply));
        if self.flaw == Flaw::RepliesBeforeCommit {
            self.release(LogPosition::new(Epoch(u64::MAX), u64::MAX));
        } else {
            self.release(self.commit_position());
        }
    }

    fn release(&mut self, commit_position: LogPosition) {
        for (_, request, reply) in self.held.extract_if(.., |(position, ..)| *position <= commit_position) {
            let joins = |other: &mut RequestAttempt| same(&other.identity, &request.identity);
            let joined: Vec<_> = self.joined.extract_if(.., joins).collect();
            self.replies.extend(joined.into_iter().map(|other| (other, reply.clone())));
            self.replies.push((request, reply));
        }
    }

    /// Commits up to `more` further entries. Replicas apply them, and replies are sent.
    pub(crate) fn advance_commit_index(&mut self, more: usize) {
        self.commit_index = self.commit_index.saturating_add(more).min(self.log.len());
        for at in self.replica.applied..self.commit_index {
            let (position, bytes) = self.log[at].clone();
            self.replica.apply(position, &bytes);
        }
        self.release(self.commit_position());
    }

    pub(crate) fn take_replies(&mut self) -> Vec<(RequestAttempt, Reply)> {
        std::mem::take(&mut self.replies)
    }
}

fn same(one: &RequestIdentity, other: &RequestIdentity) -> bool {
    match (one, other) {
        (RequestIdentity::Numbered(one), RequestIdentity::Numbered(other)) => {
            (one.session, one.number) == (other.session, other.number)
        }
        (one, other) => one == other,
    }
}
