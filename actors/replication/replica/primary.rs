//! A replica that is primary: its workers handle requests and write to its log, and replies wait for the other replicas.

mod locked;

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::sync::oneshot;
use tumen_core::cluster::restore;
use tumen_core::cluster::snapshot::Mode;
use tumen_core::entities::EntityRecord;
use tumen_core::ids::{ConfigVersion, NodeName, PartitionId};
use tumen_core::partitions::entry::{Entry, KindIndex};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::{LogPosition, RequestIdentity, SessionId};
use tumen_core::partitions::replication::{AppendError, Body, Config, Effect, Phase, Primary, ReplicaLog};
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::key_rows::KeyRows;
use tumen_core::partitions::session::open_requests::OpenRequests;
use tumen_core::partitions::session::{SessionLimits, Sessions};
use tumen_core::time::Moment;

pub(crate) use self::locked::LockedPrimary;
use super::entry_buffer::EntryBuffer;
use super::logged_rows::LoggedRows;
use super::{Inner, LocalReplica, ReplicaActions, Role};
use crate::calls::delivery::Delivery;
use crate::calls::state_machine::StateMachine;
use crate::replication::leadership::kinds::ReplicatedKinds;
use crate::replication::phases::PhaseProgress;
use crate::upkeep;

/// The part of a replica that exists while it is primary.
pub(super) struct PrimaryState {
    pub(super) logic: Primary<Bytes>,
    /// The group's mode. A kind can have its own, and the log is as durable as the strictest of them demands.
    mode: Mode,
    /// Executed requests up to the end of the log. Set once the partition is open.
    sessions: Option<Sessions>,
    /// The table at the end of the log. Set once the partition is open.
    rows: Option<LoggedRows>,
    kinds: ReplicatedKinds,
    open_requests: OpenRequests,
    held_replies: HeldReplies,
    entry_buffer: EntryBuffer,
    /// The disk failed, so nothing is logged any longer.
    is_closed: bool,
    /// Progress of the entries through the phases. Set once the partition is open.
    phase_progress: Option<PhaseProgress>,
    /// Replies that don't wait for other replicas. They leave with the next `flush`.
    immediate_replies: Vec<HeldReply>,
    /// Waiters, each with the sequence that has to be committed.
    commit_waiters: Vec<(u64, oneshot::Sender<()>)>,
    /// Waiters, each with the sequence that a write quorum must have, in order.
    quorum_waiters: VecDeque<(u64, oneshot::Sender<()>)>,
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
        into.extend(self.0.drain(..count));
    }

    /// Answers all waiting replies with `Fenced`, because it is unknown whether their entries will be committed.
    fn fail_all(&mut self) {
        for held in self.0.drain(..) {
            held.delivery.reply(Err(CallError::Fenced { changed: held.changed }));
        }
    }
}

impl LocalReplica {
    /// Returns a worker with the state at the end of the log. A primary that has opened its epoch starts with it.
    pub(crate) fn fork_state_machine(
        &self,
        fence: &Fence,
        kind: KindIndex,
    ) -> Result<Box<dyn StateMachine>, CallError> {
        let inner = self.lock();
        let primary = inner.serving(fence)?;
        if let Some(why) = &inner.state_error {
            return Err(CallError::WorkerFailed(why.to_string()));
        }
        if let (Some(rows), Some(replicated)) = (&primary.rows, inner.kinds.iter().nth(kind.0.into())) {
            let mut machine = (replicated.factory)();
            if machine.attach_to_table(rows.table()).is_some() {
                return Ok(machine);
            }
        }
        let state = inner.state.lock();
        let mut machine = state.fork(kind).map_err(|why| CallError::WorkerFailed(why.to_string()))?;
        let replica_log = primary.logic.own_replica();
        let applied = state.applied().sequence;
        for sequence in applied + 1..=replica_log.last().sequence {
            let Some(Body::Data(data)) = replica_log.entry(sequence).map(|entry| &entry.body) else {
                continue;
            };
            let entry =
                Entry::decode(data.clone()).map_err(|why| CallError::WorkerFailed(why.to_string()))?;
            for changes in entry.changes().chunk_by(|one, next| one.kind == next.kind) {
                if state.is_of_kind(&changes[0], kind) {
                    machine.apply_all(changes).map_err(CallError::WorkerFailed)?;
                }
            }
        }
        Ok(machine)
    }

    /// Locks the replica for some requests.
    pub(crate) fn lock_primary(&self) -> LockedPrimary<'_> {
        LockedPrimary(self.lock())
    }

    /// Returns the end of the log if replies that depend on it need not wait for other replicas.
    pub(crate) fn committed_end(&self, fence: &Fence, kind: KindIndex) -> Option<LogPosition> {
        let inner = self.lock();
        let logic = &inner.serving(fence).ok()?.logic;
        let end = logic.own_replica().last();
        (end.sequence <= logic.commit_index() || inner.replies_immediately(kind)).then_some(end)
    }

    /// Holds replies that changed nothing until the present end of the log is committed. See [`LockedPrimary::finish_request`].
    pub(crate) fn finish_reads(&self, (fence, kind): (&Fence, KindIndex), reads: Vec<(Delivery, Reply)>) {
        let mut inner = self.lock();
        let replies_immediately = inner.replies_immediately(kind);
        let primary = match inner.serving_mut(fence) {
            Ok(primary) => primary,
            Err(why) => return reads.into_iter().for_each(|(delivery, _)| delivery.reply(Err(why.clone()))),
        };
        let depends_on = primary.logic.own_replica().last();
        let held = reads.into_iter().map(|(delivery, reply)| HeldReply {
            depends_on,
            delivery,
            reply,
            changed: false,
        });
        if replies_immediately || depends_on.sequence <= primary.logic.commit_index() {
            primary.immediate_replies.extend(held);
        } else {
            held.for_each(|held| primary.held_replies.push(held));
        }
    }

    /// Sends the entries that were logged since the last call, and the replies that don't wait for other replicas.
    pub(crate) fn flush(&self, now: Moment, fence: &Fence, out: &mut ReplicaActions) {
        self.with(out, |inner, effects, out| {
            if let Role::Primary(primary) = &mut inner.role
                && primary.logic.fence() == fence
            {
                out.replies.append(&mut primary.immediate_replies);
                effects.extend(primary.logic.handle_appended(now));
            }
        });
    }

    /// Logs changes that a worker made outside a request, or a step of a request. Returns the position that has to be
    /// committed.
    pub(crate) fn append_entry(
        &self,
        now: Moment,
        fence: &Fence,
        entry: &Entry,
        out: &mut ReplicaActions,
    ) -> Result<LogPosition, CallError> {
        self.with(out, |inner, effects, _| {
            let primary = inner.serving_mut(fence)?;
            let position = primary.append(now, fence, entry)?;
            effects.extend(primary.logic.handle_appended(now));
            Ok(position)
        })
    }

    /// Sends on `done` when all entries so far are as durable as this kind's mode promises. Drops it if that will never
    /// be known.
    pub(crate) fn notify_when_durable(
        &self,
        (fence, kind): (&Fence, KindIndex),
        done: oneshot::Sender<()>,
        out: &mut ReplicaActions,
    ) {
        self.with(out, |inner, _, out| {
            let replies_immediately = inner.replies_immediately(kind);
            if replies_immediately && inner.serving(fence).is_ok() {
                out.committed_waiters.push(done);
            } else if let Ok(primary) = inner.serving_mut(fence) {
                primary.commit_waiters.push((primary.logic.own_replica().last().sequence, done));
            }
        });
    }

    /// See [`WorkerLog::wait_for_quorum`](crate::replication::WorkerLog::wait_for_quorum).
    pub(crate) fn wait_for_quorum(
        &self,
        fence: &Fence,
        awaited: Option<u64>,
        out: &mut ReplicaActions,
    ) -> Result<Option<(u64, oneshot::Receiver<()>)>, CallError> {
        self.with(out, |inner, _, _| {
            let primary = inner.serving_mut(fence)?;
            let end = primary.logic.own_replica().last().sequence;
            Ok((Some(end) != awaited).then(|| {
                let (done, reached) = oneshot::channel();
                primary.quorum_waiters.push_back((end, done));
                (end, reached)
            }))
        })
    }

    /// Opens a client session, or finds the one that this nonce has opened.
    pub(crate) fn open_session(
        &self,
        now: Moment,
        fence: &Fence,
        nonce: u128,
        delivery: Delivery,
        encode: impl FnOnce(LogPosition) -> Reply,
        out: &mut ReplicaActions,
    ) {
        self.with(out, |inner, effects, _| {
            use tumen_core::partitions::session::open_requests::OpenDecision;
            let primary = match inner.serving_mut(fence) {
                Ok(primary) => primary,
                Err(why) => return delivery.reply(Err(why)),
            };
            let Some(sessions) = &primary.sessions else { return delivery.reply(Err(CallError::NotReady)) };
            let (position, changed) = match primary.open_requests.check_open(now, sessions, nonce) {
                OpenDecision::Overloaded => return delivery.reply(Err(CallError::Overloaded)),
                OpenDecision::Exists(id) => (id.0, false),
                OpenDecision::Open => match primary.append(now, fence, &Entry::OpenSession { nonce }) {
                    Ok(position) => (position, true),
                    Err(why) => return delivery.reply(Err(why)),
                },
            };
            if changed {
                effects.extend(primary.logic.handle_appended(now));
            }
            let depends_on = primary.logic.own_replica().last();
            primary.held_replies.push(HeldReply { depends_on, delivery, reply: encode(position), changed });
        });
    }

    /// A client is alive and has received all replies below `lowest`.
    pub(crate) fn acknowledge(&self, now: Moment, fence: &Fence, session: SessionId, lowest: u64) {
        if let Ok(PrimaryState { open_requests, sessions: Some(sessions), .. }) =
            self.lock().serving_mut(fence)
        {
            open_requests.handle_acknowledged(now, sessions, session, lowest);
        }
    }

    /// A client no longer uses a session.
    pub(crate) fn end_session(
        &self,
        now: Moment,
        fence: &Fence,
        session: SessionId,
        out: &mut ReplicaActions,
    ) {
        self.with(out, |inner, effects, _| {
            if let Ok(primary) = inner.serving_mut(fence)
                && let Some(sessions) = &primary.sessions
                && let Some(expiry) = primary.open_requests.handle_end(sessions, session)
                && primary.append(now, fence, &Entry::Expire(expiry)).is_ok()
            {
                effects.extend(primary.logic.handle_appended(now));
            }
        });
    }

    /// Returns the version of the configuration that a node needs before it runs workers on this log.
    pub(crate) fn restore_mark(&self, fence: &Fence) -> Result<ConfigVersion, CallError> {
        let inner = self.lock();
        let sessions = inner.serving(fence)?.sessions.as_ref();
        Ok(sessions.map_or(ConfigVersion::ZERO, |sessions| sessions.restore_mark(Some(fence.generation))))
    }

    /// See [`WorkerLog::confirm_restore`](crate::replication::WorkerLog::confirm_restore).
    pub(crate) fn confirm_restore(
        &self,
        now: Moment,
        fence: &Fence,
        id: Option<ConfigVersion>,
        mut sequence: u64,
        out: &mut ReplicaActions,
    ) -> Result<bool, CallError> {
        self.with(out, |inner, effects, _| {
            let primary = inner.serving_mut(fence)?;
            if let Some(nonce) = id.map(|id| restore::mark(fence.generation, id)) {
                let known = primary.sessions.as_ref().ok_or(CallError::NotReady)?.session_with_nonce(nonce);
                let mark = match known {
                    Some(SessionId(position)) => position,
                    None => primary.append(now, fence, &Entry::OpenSession { nonce })?,
                };
                effects.extend(primary.logic.handle_appended(now));
                sequence = sequence.max(mark.sequence);
            }
            Ok(primary.logic.quorum_index() >= sequence)
        })
    }

    /// Returns whether this replica is primary and has no room for another idempotency key.
    pub(crate) fn are_keys_full(&self) -> bool {
        let Role::Primary(primary) = &self.lock().role else { return false };
        primary.rows.as_ref().is_some_and(|rows| !rows.keys(primary.room_in_sessions()).has_room())
    }

    /// Removes expired sessions and idempotency keys.
    pub(crate) fn expire_sessions(&self, now: Moment, out: &mut ReplicaActions) {
        self.with(out, |inner, effects, _| {
            let Role::Primary(primary) = &mut inner.role else { return };
            let fence = *primary.logic.fence();
            let Some(sessions) = primary.sessions.as_ref().filter(|_| primary.logic.may_serve(&fence)) else {
                return;
            };
            let mut entries =
                Vec::from_iter(primary.open_requests.due_expiry(now, sessions).map(Entry::Expire));
            if let Some(rows) = &mut primary.rows {
                rows.clock.handle_time(now + upkeep::skipped());
                entries.extend(rows.take_expiry(inner.config.key_retention));
            }
            if entries.iter().take_while(|entry| primary.append(now, &fence, entry).is_ok()).count() > 0 {
                effects.extend(primary.logic.handle_appended(now));
            }
        });
    }
}

impl Inner {
    /// Returns the primary under this fence if the partition is open.
    fn serving(&self, fence: &Fence) -> Result<&PrimaryState, CallError> {
        match &self.role {
            Role::Primary(primary) if primary.logic.may_serve(fence) => Ok(primary),
            Role::Primary(primary)
                if primary.logic.fence() == fence && primary.logic.phase() < Phase::Serving =>
            {
                Err(CallError::NotReady)
            }
            _ => Err(CallError::Fenced { changed: false }),
        }
    }

    fn serving_mut(&mut self, fence: &Fence) -> Result<&mut PrimaryState, CallError> {
        self.serving(fence)?;
        match &mut self.role {
            Role::Primary(primary) => Ok(primary),
            Role::Secondary(_) | Role::Changing => Err(CallError::Fenced { changed: false }),
        }
    }

    /// The log is complete, so all executed requests up to its end are known.
    pub(super) fn handle_opened(&mut self) {
        self.apply_committed();
        let Role::Primary(primary) = &mut self.role else { return };
        let state = self.state.lock();
        let replica_log = primary.logic.own_replica();
        let unapplied = (state.applied().sequence + 1..=replica_log.last().sequence).filter_map(|sequence| {
            let at = replica_log.entry(sequence)?;
            let Body::Data(data) = &at.body else { return None };
            Some((LogPosition::new(at.epoch, sequence), Entry::decode(data.clone()).ok()?))
        });
        let mut sessions = state.sessions().clone();
        let unapplied = unapplied.collect::<Vec<_>>();
        unapplied.iter().for_each(|(position, entry)| sessions.apply(*position, entry));
        (primary.sessions, primary.rows) = (Some(sessions), Some(LoggedRows::begin(&state, &unapplied)));
        primary.phase_progress = Some(PhaseProgress::at(primary.logic.quorum_index()));
    }

    /// Counts the entries of a primary that have reached their next phase.
    pub(super) fn count_phases(&mut self, partition: PartitionId, out: &mut ReplicaActions) {
        let Role::Primary(primary) = &mut self.role else { return };
        let Some(progress) = &mut primary.phase_progress else { return };
        let epoch = primary.logic.fence().epoch;
        let at = (primary.logic.quorum_index(), primary.logic.sent_commit_index(), self.applied.sequence);
        let duration = progress.advance((partition, epoch, self.now), at, &mut self.phases);
        out.prepare_duration = duration.map(|duration| (self.config.mode, duration));
    }

    /// Returns whether replies of this kind don't wait for other replicas, although the log does so for the sake of
    /// other kinds.
    fn replies_immediately(&self, kind: KindIndex) -> bool {
        match &self.role {
            Role::Primary(primary) => {
                self.config.mode != Mode::Async && self.kinds.mode_of(kind, primary.mode) == Mode::Async
            }
            Role::Secondary(_) | Role::Changing => false,
        }
    }
}

impl PrimaryState {
    pub(super) fn new(
        logic: Primary<Bytes>,
        (mode, is_closed): (Mode, bool),
        config: &Config,
        kinds: ReplicatedKinds,
    ) -> Self {
        let limits = SessionLimits { key_age: config.key_retention, ..SessionLimits::default() };
        Self {
            logic,
            mode,
            sessions: None,
            rows: None,
            kinds,
            open_requests: OpenRequests::new(limits),
            held_replies: HeldReplies::default(),
            entry_buffer: EntryBuffer::default(),
            is_closed,
            phase_progress: None,
            immediate_replies: Vec::new(),
            commit_waiters: Vec::new(),
            quorum_waiters: VecDeque::new(),
        }
    }

    /// Returns whether the partition has opened under this epoch.
    pub(super) const fn has_opened(&self) -> bool {
        self.sessions.is_some()
    }

    /// The disk failed or the replica was deleted: nothing is logged from now on.
    pub(super) const fn close(&mut self) {
        self.is_closed = true;
    }

    /// Ends the role of primary. It is unknown whether the entries of waiting replies will be committed.
    pub(super) fn into_replica_log(mut self) -> ReplicaLog<Bytes> {
        self.held_replies.fail_all();
        self.logic.into_own_replica()
    }

    /// Releases what waited for entries that are committed now, and names the nodes for which entries wait.
    pub(super) fn release_committed(&mut self, out: &mut ReplicaActions) {
        let commit_index = self.logic.commit_index();
        self.held_replies.take_up_to(commit_index, &mut out.replies);
        let is_committed = |wait: &mut (u64, oneshot::Sender<()>)| wait.0 <= commit_index;
        out.committed_waiters.extend(self.commit_waiters.extract_if(.., is_committed).map(|(_, done)| done));
        let quorum_index = self.logic.quorum_index();
        while let Some((_, done)) = self.quorum_waiters.pop_front_if(|wait| wait.0 <= quorum_index) {
            out.committed_waiters.push(done);
        }
        let own = self.logic.own_replica();
        out.are_replies_written = out.replies.iter().all(|held| own.is_in_write(held.depends_on.sequence));
        out.ready_nodes.extend(self.logic.ready_peers().cloned());
    }

    /// Requests that carry the commit index to replicas without other traffic.
    pub(super) fn take_commit_updates(&mut self, now: Moment) -> Vec<Effect<Bytes>> {
        let nodes: Vec<NodeName> = self.logic.progress().map(|(node, _)| node.clone()).collect();
        let updates = nodes.into_iter().filter_map(|to| {
            let request = self.logic.take_commit_update(now, &to)?;
            Some(Effect::Send { to, request })
        });
        updates.collect()
    }

    /// Starts to track the phases of an entry.
    fn track_phases(&mut self, now: Moment, position: LogPosition) {
        if let Some(progress) = &mut self.phase_progress {
            progress.handle_appended(now, position.sequence);
        }
    }

    /// Before the switch of formats: whether the sessions have room for another idempotency key.
    fn room_in_sessions(&self) -> Option<bool> {
        let sessions = self.sessions.as_ref().filter(|_| !self.kinds.has_tables())?;
        Some(!self.open_requests.are_keys_full(sessions))
    }

    /// Appends an entry and records the request in it as executed.
    fn append(&mut self, now: Moment, fence: &Fence, entry: &Entry) -> Result<LogPosition, CallError> {
        self.append_sharing(now, fence, entry, None)
    }

    /// As [`Self::append`]. The table shares the bytes of `record` if they are a change of the entry.
    fn append_sharing(
        &mut self,
        now: Moment,
        fence: &Fence,
        entry: &Entry,
        record: Option<&EntityRecord>,
    ) -> Result<LogPosition, CallError> {
        if self.is_closed {
            // The disk would not accept the entry.
            return Err(CallError::NotReady);
        }
        if let (Some(RequestIdentity::Keyed(keyed)), Some(sessions), Some(rows)) =
            (entry.identity(), &self.sessions, &mut self.rows)
        {
            let next = LogPosition::new(fence.epoch, self.logic.own_replica().last().sequence + 1);
            rows.clock.handle_time(now + upkeep::skipped());
            if self.kinds.has_tables()
                && let Some((changes, reply)) = entry.changes_and_reply()
                && let Some(row) =
                    self.open_requests.key_row(sessions, (rows.clock.time(), next), keyed, reply)
            {
                let entry = Entry::Rows { changes: changes.clone(), rows: [Bytes::from_owner(row)].into() };
                return self.append_sharing(now, fence, &entry, record);
            }
            if let Some(note) = self.open_requests.note_before(sessions, keyed, next) {
                self.append_as_it_is(fence, &note, None)?;
            }
        }
        self.append_as_it_is(fence, entry, record)
    }

    #[inline]
    fn append_as_it_is(
        &mut self,
        fence: &Fence,
        entry: &Entry,
        record: Option<&EntityRecord>,
    ) -> Result<LogPosition, CallError> {
        let data = match entry {
            Entry::Completed { .. } | Entry::Rows { .. } => {
                self.entry_buffer.write(entry.len_hint(), |into| entry.encode(into))
            }
            _ => entry.to_bytes(),
        };
        let position = self.logic.append(fence, data).map_err(|why| match why {
            AppendError::Fenced(_) => CallError::Fenced { changed: false },
            AppendError::NotServing(_) => CallError::NotReady,
            AppendError::Overloaded(_) => CallError::Overloaded,
        })?;
        if let (Some(sessions), Some(rows)) = (&mut self.sessions, &self.rows) {
            sessions.apply(position, entry);
            rows.handle_logged(position, entry, record);
        }
        Ok(position)
    }
}
