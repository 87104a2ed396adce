//! A replica that is primary: its workers handle requests and write to its log, and replies wait for the other replicas.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tumen_core::backup::KeyOrder;
use tumen_core::cluster::backup::restore;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::cluster::replication::capacity::KEYS_FULL;
use tumen_core::ids::GroupId;
use tumen_core::ids::{ConfigVersion, Epoch, NodeName};
use tumen_core::partitions::entry::{CHANGES_MAX, Changes, KindIndex, LogEntry};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::{Keyed, LogPosition, RequestIdentity, SessionId};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::replication::{
    Action, AppendError, Body, Config, LossNotAccepted, Phase, Primary, ReplicaLog, SealProgress,
};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::key_rows::{CopiedKey, KeyRows, mark_deletion, roll_back};
use tumen_core::partitions::session::nested::is_lasting;
use tumen_core::partitions::session::open_requests::{OpenDecision, OpenRequests};
use tumen_core::partitions::session::{RequestVerdict, SessionLimits, Sessions};
use tumen_core::table::{Payload, Row};
use tumen_core::time::MonotonicTime;

use super::entry_buffer::EntryBuffer;
use super::logged_rows::{LoggedRows, deletions_in};
use super::pending_batch::PendingBatch;
use super::uncommitted::UncommittedBytes;
use super::{InMode, ReplicaActions};
use crate::caller::changes::Outside;
use crate::calls::delivery::{AttemptOutcome, Delivery, PendingReply};
use crate::calls::state_machine::StateMachine;
use crate::overload::queue_budget::QueueBudget;
use crate::replication::leadership::kinds::ReplicatedKinds;
use crate::replication::leadership::state::ReplicatedState;
use crate::replication::phases::{PhaseProgress, Phases};
use crate::table::Seen;
use crate::{codec, maintenance_timer};

/// The part of a replica that exists while it is primary.
pub(crate) struct PrimaryState {
    pub(super) logic: Primary<Bytes>,
    /// The group's mode. A kind can have its own, and the log is as durable as the strictest of them demands.
    mode: Mode,
    /// The strictest of these modes. It stays the same for the whole epoch.
    log_mode: Mode,
    /// Requests are rejected once this many entries are without a write quorum.
    pending_entries_max: u64,
    /// Time for which an idempotency key is kept.
    key_retention: Duration,
    /// Time of the last event for which entries may have waited.
    now: MonotonicTime,
    /// Executed requests up to the end of the log. Set once the partition is open.
    sessions: Option<Sessions>,
    /// The table at the end of the log. Set once the partition is open.
    rows: Option<LoggedRows>,
    /// No primary between this epoch and the present one has logged data. Set once the partition is open.
    previous_epoch: Option<Epoch>,
    kinds: ReplicatedKinds,
    open_requests: OpenRequests,
    held_replies: HeldReplies,
    pub(super) pending: PendingBatch,
    entry_buffer: EntryBuffer,
    uncommitted: UncommittedBytes,
    /// The disk failed, so nothing is logged any longer.
    is_closed: bool,
    /// Progress of the entries through the phases. Set once the partition is open.
    phase_progress: Option<PhaseProgress>,
    /// Replies that don't wait for other replicas. They leave with the next `flush`.
    immediate_replies: Vec<HeldReply>,
    /// Waiters, each with the sequence that has to be committed.
    commit_waiters: Vec<Waiter>,
    /// Waiters, each with the sequence that a write quorum must have, in order.
    quorum_waiters: VecDeque<Waiter>,
}

struct Waiter {
    sequence: u64,
    done: oneshot::Sender<()>,
}

/// A reply, with the last log entry that its handler saw.
#[derive(Debug)]
pub(crate) struct HeldReply {
    pub(crate) depends_on: LogPosition,
    pub(crate) delivery: Delivery,
    pub(crate) reply: Reply,
    /// True if the handler changed something.
    pub(crate) changed: bool,
}

/// Waiting replies of one primary, in the order of their positions.
#[derive(Debug, Default)]
struct HeldReplies(VecDeque<HeldReply>);

impl HeldReplies {
    fn push(&mut self, held: HeldReply) {
        debug_assert!(
            self.0.back().is_none_or(|last| last.depends_on <= held.depends_on),
            "replies come in order"
        );
        self.0.push_back(held);
    }

    /// Takes out the replies that depend on no entry after `commit_index`.
    fn take_up_to(&mut self, commit_index: u64, into: &mut Vec<HeldReply>) {
        let count = self.0.iter().take_while(|held| held.depends_on.sequence <= commit_index).count();
        if count > 0 {
            // Reserve exactly. Growing would allocate at least four slots, which takes the allocator's slow path.
            into.reserve_exact(count);
            into.extend(self.0.drain(..count));
        }
    }

    /// Fails all waiting replies with `Fenced`, because it is unknown whether their entries will be committed.
    fn fail_all(&mut self) {
        for held in self.0.drain(..) {
            held.delivery.reply(Err(CallError::Fenced { changed: held.changed }));
        }
    }
}

/// A request whose handler has returned.
pub(crate) struct Handled {
    pub(crate) delivery: Delivery,
    pub(crate) changes: Changes,
    pub(crate) reply: Reply,
    /// True if the log has earlier changes of this handler.
    pub(crate) has_logged_steps: bool,
}

/// The idempotency keys of a backup, and the rows of the present keys that they replace.
#[derive(Clone, Copy)]
pub struct NewKeys<'a> {
    /// The rows of the present keys.
    pub deleted: &'a [Row],
    /// The keys of the backup.
    pub keys: &'a [CopiedKey],
}

impl PrimaryState {
    pub(super) fn new(
        logic: Primary<Bytes>,
        mode: Mode,
        is_closed: bool,
        config: &Config,
        kinds: ReplicatedKinds,
        budget: Arc<QueueBudget>,
    ) -> Self {
        let limits = SessionLimits { key_age: config.key_retention, ..SessionLimits::default() };
        Self {
            logic,
            mode,
            log_mode: config.mode,
            pending_entries_max: config.pending_entries_max,
            key_retention: config.key_retention,
            now: MonotonicTime::ZERO,
            sessions: None,
            rows: None,
            previous_epoch: None,
            kinds,
            open_requests: OpenRequests::new(limits),
            held_replies: HeldReplies::default(),
            pending: PendingBatch::default(),
            entry_buffer: EntryBuffer::default(),
            uncommitted: UncommittedBytes::new(budget),
            is_closed,
            phase_progress: None,
            immediate_replies: Vec::new(),
            commit_waiters: Vec::new(),
            quorum_waiters: VecDeque::new(),
        }
    }

    /// Returns the primary if it serves under this fence. This is where writes from a previous epoch's workers are
    /// fenced.
    #[inline]
    pub(crate) fn serving<'a>(
        primary: Option<&'a mut Self>,
        fence: &Fence,
    ) -> Result<&'a mut Self, CallError> {
        match primary {
            Some(primary) if primary.logic.may_serve(fence) => Ok(primary),
            Some(primary) if primary.logic.fence() == fence && primary.logic.phase() < Phase::Serving => {
                Err(CallError::NotReady)
            }
            _ => Err(CallError::Fenced { changed: false }),
        }
    }

    /// Called once the log is complete, and so all executed requests up to its end are known.
    pub(super) fn handle_opened(&mut self, state: &ReplicatedState) {
        let replica_log = self.logic.own_replica();
        let unapplied = (state.applied().sequence + 1..=replica_log.last().sequence).filter_map(|sequence| {
            let at = replica_log.entry(sequence)?;
            let Body::Data(data) = &at.body else { return None };
            Some((LogPosition::new(at.epoch, sequence), LogEntry::decode(data.clone()).ok()?))
        });
        let mut sessions = state.sessions().clone();
        let unapplied = unapplied.collect::<Vec<_>>();
        unapplied.iter().for_each(|(position, entry)| sessions.apply(*position, entry));
        self.sessions = Some(sessions);
        self.previous_epoch = Some(last_epoch_with_data(replica_log));
        self.rows = Some(LoggedRows::begin(state, &unapplied, self.key_retention));
        self.phase_progress = Some(PhaseProgress::at(self.logic.quorum_index()));
    }

    /// Returns a worker on the rows at the end of the log, if the kind's state is a part of the table.
    pub(super) fn attach_state_machine(&self, kind: KindIndex) -> Option<Box<dyn StateMachine>> {
        let rows = self.rows.as_ref()?;
        let mut machine = (self.kinds.iter().nth(kind.0.into())?.factory)();
        machine.attach_to_table(rows.table())?;
        Some(machine)
    }

    /// Decides whether to run the handler of a request. A request whose key has a note may get another identity.
    pub(crate) fn begin_request(
        &mut self,
        now: MonotonicTime,
        delivery: Option<&mut Delivery>,
    ) -> Result<(), AttemptOutcome> {
        // A note may need an entry of its own.
        let has_note = delivery.as_ref().is_some_and(|delivery| delivery.key_note.is_some());
        let capacity = self.pending_entries_max.saturating_sub(u64::from(has_note));
        // Reject before the handler runs. A rejection afterwards would leave the worker's state ahead of the log, and
        // the worker would have to restart.
        let is_over_budget =
            self.logic.fence().partition.group == GroupId::Users && !self.uncommitted.has_capacity();
        if self.lag() >= capacity || is_over_budget {
            return Err(AttemptOutcome::Reply(Err(CallError::Overloaded)));
        }

        let Some(delivery) = delivery else { return Ok(()) };
        let Delivery { identity: Some(identity), key_note, key_use, callers, .. } = delivery else {
            return Ok(());
        };
        let Some(sessions) = &self.sessions else { return Ok(()) };
        let Some(rows) = &self.rows else { return Ok(()) };

        let commit_index = position_of(self.logic.own_replica(), self.logic.commit_index());
        let verdict = match &mut *identity {
            RequestIdentity::Keyed(keyed) => {
                let keys = rows.keys();
                let mut note = key_note.take().map(|note| *note);
                if let Some(note) = &mut note {
                    note.set_lifetime(callers.key_lifetime());
                }
                let sent = keyed.key;
                let checked = self.open_requests.check_keyed(sessions, &keys, commit_index, *keyed, note);
                let verdict;
                (*keyed, verdict) = checked.map_err(|conflict| AttemptOutcome::Final(conflict.into()))?;
                if verdict == RequestVerdict::Overloaded && has_note {
                    return Err(AttemptOutcome::Final(RejectReason::KeysFull.error(KEYS_FULL)));
                }
                if verdict == RequestVerdict::Run {
                    *key_use = self.open_requests.take_key_use(keyed, sent);
                }
                verdict
            }
            numbered => self.open_requests.check(now, sessions, commit_index, numbered),
        };

        match (AttemptOutcome::from_verdict(verdict), identity) {
            (None, _) => Ok(()),
            (Some(AttemptOutcome::SessionExpired), RequestIdentity::Numbered(request))
                if self.logic.has_replaced(request.session.0) =>
            {
                Err(AttemptOutcome::SessionLost)
            }
            (Some(outcome), _) => Err(outcome),
        }
    }

    /// Logs a finished handler's changes together with its reply, which is sent once they are committed. If nothing
    /// could be logged, returns the delivery and the reason; the worker's state is then ahead of the log.
    ///
    /// The entries and replies leave only with [`Self::flush`] or the next other event of this replica.
    pub(crate) fn finish_request(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        kind: KindIndex,
        handled: Handled,
    ) -> Result<(), Box<(Delivery, CallError)>> {
        let Handled { delivery, changes, reply, has_logged_steps } = handled;
        let changed = !changes.is_empty();
        self.now = now;

        let identity = delivery.identity;
        // After a rejection, a retry runs the handler again, unless that would make a change twice.
        let may_run_again = !changed && !has_logged_steps && delivery.outside != Outside::Unrepeatable;
        let may_be_released = may_run_again && is_lasting(delivery.callers.key_lifetime());
        let is_rejection = matches!(&reply, Err(CallError::Rejected(reason)) if !reason.maybe_changed);
        if may_be_released
            && (is_rejection || delivery.outside == Outside::Nothing)
            && let Some(RequestIdentity::Keyed(keyed)) = &identity
        {
            self.open_requests.set_unchanged(keyed);
        }

        let allows_retry =
            delivery.is_rejected || delivery.key_use.as_ref().is_some_and(|it| it.allows_retry);
        let is_logged = match (&identity, &self.sessions) {
            _ if allows_retry && may_run_again => false,
            // tumen retries the work that has made this call, which must not get the same failure for days.
            _ if may_be_released && reply.is_err() && !is_rejection => false,
            // Always log a batched cast. A retry would otherwise run again on the next primary, after the later casts
            // of its batch.
            _ if delivery.batch_position.is_some() && reply.is_ok() => true,
            (Some(identity), Some(sessions)) => self.open_requests.is_logged(sessions, identity, changed),
            _ => changed,
        };

        if let (Some(RequestIdentity::Keyed(keyed)), Some(key_use)) = (&identity, &delivery.key_use) {
            self.open_requests.set_key_use(keyed, key_use, !is_logged);
            if !is_logged
                && !key_use.attempts.is_empty()
                && let Err(err) = self.append_open_key(now, fence, keyed)
            {
                return Err(Box::new((delivery, err)));
            }
        }

        if is_logged {
            // Changes and reply share one entry, or a failover between them would let the retry run again (C1).
            let entry = match identity {
                Some(identity) => LogEntry::Completed { identity, changes, reply: reply.clone() },
                None => LogEntry::Changes(changes),
            };
            match self.append(now, fence, entry) {
                Ok(position) => self.track_phases(now, position),
                Err(err) => return Err(Box::new((delivery, err))),
            }
            if let Some(identity) = &identity {
                self.open_requests.handle_logged(identity);
            }
        } else if let Some(identity) = &identity {
            self.open_requests.handle_unchanged(self.logic.own_replica().last(), identity, &reply);
        }

        if delivery.seen == Seen::Committed && !is_logged && !has_logged_steps {
            self.finish_read(kind, PendingReply { delivery, reply });
            return Ok(());
        }

        // Even a handler that changed nothing may have read what earlier entries wrote.
        let depends_on = self.logic.own_replica().last();
        let held_reply = HeldReply { depends_on, delivery, reply, changed: is_logged || has_logged_steps };
        if self.replies_immediately(kind) {
            self.immediate_replies.push(held_reply);
        } else {
            self.held_replies.push(held_reply);
        }
        Ok(())
    }

    /// Logs the key of a running request with its failed attempts, and without a reply.
    fn append_open_key(&mut self, now: MonotonicTime, fence: &Fence, keyed: &Keyed) -> Result<(), CallError> {
        let (Some(time), Some(sessions)) = (self.key_time(now), &self.sessions) else { return Ok(()) };
        let Some(row) = self.open_requests.key_row(sessions, time, LogPosition::ZERO, keyed, None) else {
            return Ok(());
        };
        let entry = LogEntry::Rows { changes: Changes::default(), rows: [Payload::Runtime(row)].into() };
        self.append(now, fence, entry).map(drop)
    }

    /// Abandons a request whose handler will never return.
    pub(crate) fn abandon_request(&mut self, fence: &Fence, identity: &RequestIdentity) {
        if self.logic.fence() == fence {
            self.open_requests.handle_abandoned(identity);
        }
    }

    pub(crate) const fn previous_epoch(&self) -> Option<Epoch> {
        self.previous_epoch
    }

    /// Sequence of the last entry.
    pub(crate) fn log_end(&self) -> u64 {
        self.logic.own_replica().last().sequence
    }

    /// Number of entries that no write quorum has.
    pub(crate) fn lag(&self) -> u64 {
        self.log_end() - self.logic.quorum_index()
    }

    /// Returns the end of the log if replies that depend on it need not wait for other replicas.
    pub(crate) fn committed_end(&self, kind: KindIndex) -> Option<LogPosition> {
        let end = self.logic.own_replica().last();
        (end.sequence <= self.logic.commit_index() || self.replies_immediately(kind)).then_some(end)
    }

    /// Returns whether some entries are not in the journal yet, and replies of this kind wait for nothing else.
    pub(crate) fn waits_only_for_journal(&self, kind: KindIndex) -> bool {
        let needs_no_peer = self.log_mode == Mode::Async
            || self.replies_immediately(kind)
            || (self.log_mode == Mode::Sync && self.logic.record().write_quorum() == 1);
        needs_no_peer && self.logic.has_writes()
    }

    /// Returns whether a write quorum has every committed entry. In `async`, entries commit before that.
    pub(crate) fn has_quorum_for_commits(&self) -> bool {
        self.logic.commit_index() <= self.logic.quorum_index()
    }

    /// Holds a reply that changed nothing until the entries that it may have seen are committed (R9).
    pub(crate) fn finish_read(&mut self, kind: KindIndex, PendingReply { delivery, reply }: PendingReply) {
        let log = self.logic.own_replica();
        let committed = match (self.committed_end(kind), delivery.seen) {
            (Some(end), _) => Some(end),
            (None, Seen::Committed) => Some(position_of(log, self.logic.commit_index())),
            (None, Seen::Logged) => None,
        };

        let held = HeldReply { depends_on: committed.unwrap_or(log.last()), delivery, reply, changed: false };
        if committed.is_some() {
            self.immediate_replies.push(held);
        } else {
            self.held_replies.push(held);
        }
    }

    /// Sends the entries that were logged since the last call, and the replies that don't wait for other replicas.
    pub(crate) fn flush(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        actions: &mut Vec<Action<Bytes>>,
        out: &mut ReplicaActions,
    ) {
        if self.logic.fence() == fence {
            out.replies.append(&mut self.immediate_replies);
            actions.extend(self.logic.handle_appended(now));
        }
    }

    /// Logs changes that a worker made outside a request, or a step of a request. Returns the position that has to be
    /// committed.
    pub(crate) fn append_entry(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        entry: LogEntry,
        actions: &mut Vec<Action<Bytes>>,
    ) -> Result<LogPosition, CallError> {
        let position = self.append(now, fence, entry)?;
        actions.extend(self.logic.handle_appended(now));
        Ok(position)
    }

    /// Sends on `done` when all entries so far are as durable as this kind's mode promises. Drops it if that will never
    /// be known.
    pub(crate) fn notify_when_durable(
        &mut self,
        kind: KindIndex,
        done: oneshot::Sender<()>,
        out: &mut ReplicaActions,
    ) {
        if self.replies_immediately(kind) {
            out.committed_waiters.push(done);
        } else {
            self.commit_waiters.push(Waiter { sequence: self.log_end(), done });
        }
    }

    /// See [`WorkerLog::wait_for_quorum`](crate::replication::WorkerLog::wait_for_quorum).
    pub(crate) fn wait_for_quorum(&mut self, awaited: Option<u64>) -> Option<(u64, oneshot::Receiver<()>)> {
        let sequence = self.log_end();
        (Some(sequence) != awaited).then(|| {
            let (done, reached) = oneshot::channel();
            self.quorum_waiters.push_back(Waiter { sequence, done });
            (sequence, reached)
        })
    }

    /// Opens a client session, or finds the one that this nonce has opened.
    pub(crate) fn open_session(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        nonce: u128,
        delivery: Delivery,
        encode: impl FnOnce(LogPosition) -> Reply,
        actions: &mut Vec<Action<Bytes>>,
    ) {
        let Some(sessions) = &self.sessions else { return delivery.reply(Err(CallError::NotReady)) };
        let (position, changed) = match self.open_requests.check_open(now, sessions, nonce) {
            OpenDecision::Overloaded => return delivery.reply(Err(CallError::Overloaded)),
            OpenDecision::Exists(id) => (id.0, false),
            OpenDecision::Open => match self.append(now, fence, LogEntry::OpenSession { nonce }) {
                Ok(position) => (position, true),
                Err(err) => return delivery.reply(Err(err)),
            },
        };
        if changed {
            actions.extend(self.logic.handle_appended(now));
        }

        let depends_on = self.logic.own_replica().last();
        // The reply waits for an existing session too, because its entry may not be committed yet (R9).
        self.held_replies.push(HeldReply { depends_on, delivery, reply: encode(position), changed });
    }

    /// Records that a client is alive, and has received all replies below `lowest`.
    pub(crate) fn acknowledge(&mut self, now: MonotonicTime, session: SessionId, lowest: u64) {
        if let Some(sessions) = &self.sessions {
            self.open_requests.handle_acknowledged(now, sessions, session, lowest);
        }
    }

    /// Closes a session that its client no longer uses.
    pub(crate) fn end_session(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        session: SessionId,
        actions: &mut Vec<Action<Bytes>>,
    ) {
        if let Some(sessions) = &self.sessions
            && let Some(expiry) = self.open_requests.handle_end(sessions, session)
            && self.append(now, fence, LogEntry::Expire(expiry)).is_ok()
        {
            actions.extend(self.logic.handle_appended(now));
        }
    }

    /// Removes expired sessions and idempotency keys, and frees unused memory.
    pub(super) fn expire_sessions(
        &mut self,
        now: MonotonicTime,
        key_retention: Duration,
        actions: &mut Vec<Action<Bytes>>,
    ) {
        self.pending.shrink();
        let fence = *self.logic.fence();
        let Some(sessions) = &self.sessions else { return };
        if !self.logic.may_serve(&fence) {
            return;
        }

        let mut entries = Vec::from_iter(self.open_requests.due_expiry(now, sessions).map(LogEntry::Expire));
        if let Some(rows) = &mut self.rows {
            rows.clock.handle_time(now + maintenance_timer::skipped());
            entries.extend(rows.take_expiry(key_retention));
        }

        if entries.into_iter().map_while(|entry| self.append(now, &fence, entry).ok()).count() > 0 {
            actions.extend(self.logic.handle_appended(now));
        }
    }

    /// Erases the replies in these rows, and those of the sessions up to `through`. Returns the end of the log.
    pub(crate) fn erase_replies(
        &mut self,
        fence: &Fence,
        planned: &[Row],
        through: LogPosition,
    ) -> Result<LogPosition, CallError> {
        let (Some(sessions), Some(rows), false) = (&self.sessions, &self.rows, self.is_closed) else {
            return Err(CallError::NotReady);
        };
        let mut entries = sessions.erasing(through);
        entries.extend(rows.erasing(planned));

        self.append_all(fence, entries)?;
        Ok(self.logic.own_replica().last())
    }

    /// The present time of the clock by which idempotency keys expire.
    pub(super) fn key_time(&mut self, now: MonotonicTime) -> Option<u64> {
        let clock = &mut self.rows.as_mut()?.clock;
        clock.handle_time(now + maintenance_timer::skipped());
        Some(clock.time())
    }

    /// Logs a change to the idempotency keys. Most replies say whether the command has to be sent again.
    pub(crate) fn change_keys(&mut self, now: MonotonicTime, fence: &Fence, order: &KeyOrder) -> Reply {
        self.key_time(now);
        let next = LogPosition::new(fence.epoch, self.log_end() + 1);
        if self.is_closed {
            return Err(CallError::NotReady);
        }
        let rows = self.rows.as_mut().ok_or(CallError::NotReady)?;

        let entries = match order {
            KeyOrder::Clear(_) => rows.clearing_keys(),
            KeyOrder::Forget(owners) => rows.forgetting(owners),
            KeyOrder::Release { keys, only_unchanged } => rows.releasing(keys, *only_unchanged),
            KeyOrder::Write(keys) => rows.restoring(keys, next, self.key_retention)?,
            KeyOrder::Keep { keys, until_released } => {
                let found = rows.effective(keys);
                let entries = if *until_released { rows.keeping(&found) } else { Vec::new() };
                return self.append_all(fence, entries).map(|()| codec::encode(&found));
            }
        };
        let has_more = matches!(order, KeyOrder::Clear(_)) && !entries.is_empty();
        self.append_all(fence, entries).map(|()| codec::encode(&has_more))
    }

    /// Logs a restore's changes together with its keys, so that no failover keeps only one of the two.
    pub(crate) fn append_with_keys(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        mut changes: Changes,
        NewKeys { deleted, keys }: NewKeys<'_>,
    ) -> Result<(), CallError> {
        self.key_time(now);
        let next = LogPosition::new(fence.epoch, self.log_end() + 1);
        if self.is_closed {
            return Err(CallError::NotReady);
        }
        let rows = self.rows.as_mut().ok_or(CallError::NotReady)?;

        let deleted: Vec<Payload> = deleted.iter().map(roll_back).map(Payload::Runtime).collect();
        let written = rows.restoring(keys, next, self.key_retention)?;
        // The first row of each key counts, so a key of the backup stays.
        let mut seen = BTreeSet::new();
        let is_first =
            |row: &&Payload| matches!(row, Payload::Runtime(row) if seen.insert(row.key().to_vec()));
        let rows: Vec<Payload> =
            written.iter().flat_map(LogEntry::rows).chain(&deleted).filter(is_first).cloned().collect();

        // Only deletions can exceed one entry. Either all entries are appended, or none.
        let entry =
            |rows: &[Payload]| LogEntry::Rows { changes: std::mem::take(&mut changes), rows: rows.into() };
        let entries: Vec<LogEntry> = rows.chunks(CHANGES_MAX).map(entry).collect();
        if self.lag() + entries.len() as u64 > self.pending_entries_max {
            return Err(CallError::Overloaded);
        }
        self.append_all(fence, entries)
    }

    /// Number of the idempotency keys from data formats 1 and 2. They are no rows, so their replies only expire.
    pub(crate) fn keys_in_sessions(&self) -> usize {
        self.sessions.as_ref().map_or(0, Sessions::keys_len)
    }

    pub(super) fn restore_mark(&self, fence: &Fence) -> ConfigVersion {
        self.sessions
            .as_ref()
            .map_or(ConfigVersion::ZERO, |sessions| sessions.restore_mark(Some(fence.generation)))
    }

    /// See [`WorkerLog::confirm_restore`](crate::replication::WorkerLog::confirm_restore).
    pub(crate) fn confirm_restore(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        id: Option<ConfigVersion>,
        mut sequence: u64,
        actions: &mut Vec<Action<Bytes>>,
    ) -> Result<bool, CallError> {
        if let Some(nonce) = id.map(|id| restore::mark(fence.generation, id)) {
            let known = self.sessions.as_ref().ok_or(CallError::NotReady)?.session_with_nonce(nonce);
            let mark = match known {
                Some(SessionId(position)) => position,
                None => self.append(now, fence, LogEntry::OpenSession { nonce })?,
            };
            actions.extend(self.logic.handle_appended(now));
            sequence = sequence.max(mark.sequence);
        }
        Ok(self.logic.quorum_index() >= sequence)
    }

    /// Returns whether there is no capacity for another idempotency key.
    pub(crate) fn are_keys_full(&self) -> bool {
        self.rows.as_ref().is_some_and(|rows| !rows.keys().has_capacity())
    }

    /// Entries may have waited for what has happened at this time.
    pub(super) const fn note_time(&mut self, now: MonotonicTime) {
        self.now = now;
    }

    /// Counts the entries that have reached their next phase.
    pub(super) fn count_phases(&mut self, applied: u64, phases: &mut Phases, out: &mut ReplicaActions) {
        let Some(progress) = &mut self.phase_progress else { return };
        let prepared = self.logic.quorum_index();
        let pre_committed = self.logic.sent_commit_index();
        let duration =
            progress.advance(self.logic.fence(), self.now, prepared, pre_committed, applied, phases);
        out.prepare_duration = duration.map(|duration| InMode { mode: self.log_mode, value: duration });
    }

    /// Returns whether replies of this kind are sent without waiting for other replicas, although the log waits for the
    /// sake of other kinds. While a backup has paused the log, all replies wait (B7).
    fn replies_immediately(&self, kind: KindIndex) -> bool {
        self.log_mode != Mode::Async
            && !self.logic.is_held()
            && self.kinds.mode_of(kind, self.mode) == Mode::Async
    }

    /// Returns whether the partition has opened under this epoch.
    pub(super) const fn has_opened(&self) -> bool {
        self.sessions.is_some()
    }

    /// The disk failed or the replica was deleted: nothing is logged from now on.
    pub(super) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Releases the epoch if the partition is lost or stalled, and returns the surviving replicas.
    pub(crate) fn accept_loss(
        &mut self,
        epoch: Epoch,
        alive: impl Fn(&NodeName) -> bool,
        actions: &mut Vec<Action<Bytes>>,
    ) -> Result<SealProgress, LossNotAccepted> {
        if self.logic.fence().epoch != epoch {
            return Err(LossNotAccepted::NotSealing);
        }
        let (survivors, more) = self.logic.handle_loss_accepted(alive)?;
        actions.extend(more);
        Ok(survivors)
    }

    /// Gives up the role of primary. It is unknown whether the entries of waiting replies will be committed.
    pub(super) fn into_replica_log(mut self) -> ReplicaLog<Bytes> {
        self.held_replies.fail_all();
        self.logic.into_own_replica()
    }

    /// Releases what waited for entries that are committed now, and names the nodes for which entries wait.
    pub(super) fn release_committed(&mut self, out: &mut ReplicaActions) {
        let commit_index = self.logic.commit_index();
        self.uncommitted.handle_committed(commit_index);
        self.held_replies.take_up_to(commit_index, &mut out.replies);
        let is_committed = |wait: &mut Waiter| wait.sequence <= commit_index;
        out.committed_waiters.extend(self.commit_waiters.extract_if(.., is_committed).map(|wait| wait.done));
        let quorum_index = self.logic.quorum_index();
        while let Some(Waiter { done, .. }) =
            self.quorum_waiters.pop_front_if(|wait| wait.sequence <= quorum_index)
        {
            out.committed_waiters.push(done);
        }
        let own = self.logic.own_replica();
        out.are_replies_written = out.replies.iter().all(|held| own.is_in_write(held.depends_on.sequence));
        out.ready_nodes.extend(self.logic.ready_peers().cloned());
    }

    /// Requests that carry the commit index to replicas without other traffic.
    pub(super) fn take_commit_updates(&mut self, now: MonotonicTime) -> Vec<Action<Bytes>> {
        let nodes: Vec<NodeName> = self.logic.progress().map(|(node, _)| node.clone()).collect();
        let updates = nodes.into_iter().filter_map(|to| {
            let request = self.logic.take_commit_update(now, &to)?;
            Some(Action::Send { to, request })
        });
        updates.collect()
    }

    /// Starts to track the phases of an entry.
    fn track_phases(&mut self, now: MonotonicTime, position: LogPosition) {
        if let Some(progress) = &mut self.phase_progress {
            progress.handle_appended(now, position.sequence);
        }
    }

    /// Appends an entry and records the request in it as executed.
    pub(crate) fn append(
        &mut self,
        now: MonotonicTime,
        fence: &Fence,
        entry: LogEntry,
    ) -> Result<LogPosition, CallError> {
        if self.is_closed {
            // The disk would not accept the entry.
            return Err(CallError::NotReady);
        }

        if let (Some(RequestIdentity::Keyed(keyed)), Some(sessions), Some(rows)) =
            (entry.identity(), &self.sessions, &mut self.rows)
        {
            let next = LogPosition::new(fence.epoch, self.logic.own_replica().last().sequence + 1);
            rows.clock.handle_time(now + maintenance_timer::skipped());
            rows.by_owner = None;
            if let Some((changes, reply)) = entry.changes_and_reply()
                && let Some(row) = self.open_requests.key_row(sessions, rows.clock.time(), next, keyed, reply)
            {
                let is_deletion = reply.is_some() && deletions_in(&entry).next().is_some();
                let row = if is_deletion { mark_deletion(&row) } else { row };
                let entry = LogEntry::Rows { changes: changes.clone(), rows: [Payload::Runtime(row)].into() };
                return self.append(now, fence, entry);
            }

            // The note directly precedes its key, so that no failover keeps the key without it (C11).
            if let Some(note) = self.open_requests.note_before(sessions, keyed, next) {
                self.append_as_it_is(fence, note)?;
            }
        }

        if deletions_in(&entry).next().is_some() {
            return self.append_deletion(fence, entry);
        }
        self.append_as_it_is(fence, entry)
    }

    /// Appends an entry that deletes entities, and erases the replies to their earlier calls.
    #[cold]
    fn append_deletion(&mut self, fence: &Fence, entry: LogEntry) -> Result<LogPosition, CallError> {
        let erasures = self.rows.as_ref().map(|rows| rows.erasing_deleted(&entry)).unwrap_or_default();
        // The deletion comes first, because its sent messages already refer to its position.
        let position = self.append_as_it_is(fence, entry)?;
        if let Err(error) = self.append_all(fence, erasures) {
            tracing::warn!(partition = %fence.partition, %error, "replies of a deleted entity stay until their keys expire");
        }
        Ok(position)
    }

    fn append_all(&mut self, fence: &Fence, entries: Vec<LogEntry>) -> Result<(), CallError> {
        entries.into_iter().try_for_each(|entry| self.append_as_it_is(fence, entry).map(drop))
    }

    #[inline]
    fn append_as_it_is(&mut self, fence: &Fence, entry: LogEntry) -> Result<LogPosition, CallError> {
        let data = match entry {
            LogEntry::Completed { .. } | LogEntry::Rows { .. } => {
                self.entry_buffer.write(entry.len_hint(), |into| entry.encode(into))
            }
            _ => entry.to_bytes(),
        };
        let len = data.len();
        let position = self.logic.append(fence, data).map_err(|err| match err {
            AppendError::Fenced(_) => CallError::Fenced { changed: false },
            AppendError::NotServing(_) => CallError::NotReady,
            AppendError::Overloaded(_) => CallError::Overloaded,
        })?;
        self.uncommitted.handle_appended(position.sequence, len);

        if let (Some(sessions), Some(rows)) = (&mut self.sessions, &self.rows) {
            // The next request must find this one, although neither is committed yet.
            sessions.apply(position, &entry);
            rows.handle_logged(position, &entry);
        }
        self.pending.push(position, entry, len);
        Ok(position)
    }
}

/// The epoch of the last entry with data, or a later one if the log no longer has that entry.
fn last_epoch_with_data(replica_log: &ReplicaLog<Bytes>) -> Epoch {
    let mut entries =
        (1..=replica_log.last().sequence).rev().map_while(|sequence| replica_log.entry(sequence));
    entries
        .find(|entry| matches!(entry.body, Body::Data(_)))
        .map_or(replica_log.start().epoch, |entry| entry.epoch)
}

/// Position of the entry with this sequence.
fn position_of(replica_log: &ReplicaLog<Bytes>, sequence: u64) -> LogPosition {
    replica_log
        .entry(sequence)
        .map_or_else(|| replica_log.start(), |entry| LogPosition::new(entry.epoch, sequence))
}
