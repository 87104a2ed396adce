//! One partition's replica on this node: its log, its state, and, on the primary, what waits for the other replicas.
//!
//! ```text
//!  from the primary ─▶ ReplicaLog ─▶ commit index ─▶ State                 a secondary replica
//!  worker ─▶ Primary ─ append ─▶ ReplicaLog ─▶ commit index ─▶ State       the primary
//!               ▲ acks                            └──▶ replies that waited for it
//! ```
//!
//! One lock protects all of it, and no task awaits anything while holding that lock. Actions are collected in
//! [`ReplicaActions`] and performed after the lock is released. The state has a lock of its own, which a copy or a
//! comparison of a large state holds for a long time. So **only a blocking thread waits for the state's lock, and never while it
//! holds the replica's**. The order is state, replica, table.
//!
//! | Part | Owns |
//! |---|---|
//! | [`Role`] | the log |
//! | [`PrimaryState`] | requests, sessions and rows at the end of the log, and the replies that wait for other replicas |
//! | [`Standing`] | what primaries have reported: whether this replica is counted and has caught up |
//! | [`AppliedState`] | the state at the commit index |
//! | [`DiskState`] | the progress of disk writes, and the acknowledgements that wait for them |

mod applied_state;
mod backup;
mod catching_up;
mod comparing;
mod contents;
mod disk_state;
mod entry_buffer;
mod forking;
mod logged_rows;
mod pending_batch;
mod persistence;
mod pinning;
mod primary;
mod role;
mod sizes;
mod snapshots;
mod standing;
mod uncommitted;

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tumen_core::cluster::consensus::control::InSyncUpdate;
use tumen_core::cluster::placement::snapshot::{Mode, Snapshot};
use tumen_core::cluster::recovery::lost_majority::HeldReplica;
use tumen_core::cluster::replication::quorum_floor::GroupFloor;
use tumen_core::ids::{ConfigVersion, Epoch, Generation, GroupId, NodeBoot, NodeName, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replica_set::Record;
use tumen_core::partitions::replication::wire::{Reply as CopyReply, Request, StateSnapshotHeader};
use tumen_core::partitions::replication::{
    AckPolicy, Action, Awaited, Body, Config, DeferredReply, Phase, Primary, ReplicaId, ReplicaLog,
};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::time::MonotonicTime;

use self::applied_state::AppliedState;
pub(crate) use self::catching_up::NextBatch;
pub(crate) use self::disk_state::{DiskState, TableUsage};
use self::entry_buffer::EntryBuffer;
pub(crate) use self::logged_rows::KEYS_LEN_MAX;
pub(crate) use self::logged_rows::plan_erasure;
use self::pending_batch::PendingBatch;
pub(crate) use self::pinning::PinnedState;
use self::primary::HeldReply;
pub use self::primary::NewKeys;
pub(crate) use self::primary::{Handled, PrimaryState};
use self::role::Role;
pub(crate) use self::snapshots::{Checkpoint, CopiedRows, StateCopy};
use self::standing::Standing;
use super::leadership::in_sync_updates::RequestedUpdate;
use super::leadership::kinds::ReplicatedKinds;
use super::leadership::state::{ReplicatedState, StateError};
use super::phases::{MODES, Phases, ReplicationStats};
use super::state_parts::StateImage;
use super::store::records::{StateRecord, StoredContents};
use super::transfer::frames::SlottedReply;
use crate::overload::queue_budget::QueueBudget;
use crate::restore_pause::RestorePause;
use crate::store::Store;
use crate::watch;

/// Time for which a query waits for the state on its thread. That is enough for another query, or for the entries of one event.
const QUERY_LOCK_WITHIN: Duration = Duration::from_micros(200);

/// Actions to perform after the lock is released.
#[derive(Default)]
pub(crate) struct ReplicaActions {
    pub(crate) requests: Vec<(NodeName, Request<Bytes>)>,
    /// Requests that are sent at the end of the timers' round, and need no acknowledgement.
    pub(crate) heartbeats: Vec<(NodeName, Request<Bytes>)>,
    pub(crate) state_snapshots: Vec<(NodeName, StateSnapshotHeader)>,
    pub(crate) in_sync_updates: Vec<RequestedUpdate>,
    /// Nodes for which log entries wait.
    pub(crate) ready_nodes: SmallVec<NodeName, 2>,
    /// Replies that may leave if the lease is still valid.
    pub(crate) replies: Vec<HeldReply>,
    /// True if the journal has taken everything on which these replies depend.
    pub(crate) are_replies_written: bool,
    /// Waiters whose entries are committed.
    pub(crate) committed_waiters: Vec<oneshot::Sender<()>>,
    /// `Some` if the replica has changes for the disk. The flag is true if a response is waiting for them.
    pub(crate) disk_write: Option<bool>,
    /// The state has to be written to disk. Without a disk, it has to be checked.
    pub(crate) needs_state_write: bool,
    /// Responses whose changes are now on disk.
    pub(crate) written_replies: Vec<SlottedReply>,
    /// Set if a message came from another primary than the last one.
    pub(crate) new_primary: Option<SeenPrimary>,
    /// Duration of the first phase of one entry.
    pub(crate) prepare_duration: Option<InMode<Duration>>,
    /// Phase counts from before a change of the mode.
    pub(crate) past_phases: Option<InMode<Phases>>,
    /// Set if this replica has entries whose loss an operator has accepted. The replica starts empty, and the epoch of
    /// this fence is released.
    pub(crate) discarded: Option<Fence>,
}

/// A measurement, with the mode for which it counts.
#[derive(Debug)]
pub(crate) struct InMode<T> {
    pub(crate) mode: Mode,
    pub(crate) value: T,
}

/// The sender of a request that a replica has received, even if the replica rejected the request.
#[derive(Clone, Debug)]
pub(crate) struct SeenPrimary {
    pub(crate) fence: Fence,
    pub(crate) boot: NodeBoot,
}

/// The result of a query on the committed state at this position.
pub(crate) struct Queried {
    pub(crate) reply: Reply,
    pub(crate) position: LogPosition,
    pub(crate) freshness: Freshness,
}

/// Time at which this replica certainly had the newest committed state.
pub(crate) enum Freshness {
    /// Now, if the lease is valid: this is the primary.
    Primary,
    /// At this time the primary confirmed it.
    ConfirmedAt(MonotonicTime),
    /// Never.
    Unknown,
}

/// Fence and phase of this node as primary of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PrimaryStatus {
    pub(crate) fence: Option<Fence>,
    pub(crate) phase: Option<Phase>,
}

/// One partition's replica on this node.
pub(crate) struct LocalReplica {
    pub(crate) partition: PartitionId,
    inner: Mutex<Inner>,
    /// The store of its state snapshots. `None` without a disk.
    store: Option<Store>,
    /// See [`Self::is_quiet`]. It changes only under the lock.
    is_quiet: AtomicBool,
    /// See [`Self::may_ack_before_disk`]. It changes only under the lock.
    may_ack_before_disk: AtomicBool,
    primary_status: watch::Sender<PrimaryStatus>,
    /// Held while a new primary [adopts](super::anti_entropy::AntiEntropy::adopt) the state of a worker.
    pub(super) adoption: tokio::sync::Mutex<()>,
}

struct Inner {
    role: Role,
    applied: AppliedState,
    /// State of this replica on disk. `None` without a disk.
    disk_state: Option<DiskState>,
    /// True while a replica without a disk checks its state, or is about to.
    is_checking_state: bool,
    config: Config,
    kinds: ReplicatedKinds,
    standing: Standing,
    /// Number of entries that went through each phase here.
    phases: Phases,
    /// Last value sent to [`LocalReplica::primary_status`].
    published_status: PrimaryStatus,
    /// Memory for received entries.
    entry_buffer: EntryBuffer,
    /// Set while the primary with this fence has opened its log, but has not yet got the lock of the state.
    unfinished_opening: Option<Fence>,
}

impl LocalReplica {
    /// Creates an empty replica under a new store id.
    pub(crate) fn new(
        partition: PartitionId,
        id: ReplicaId,
        acks: AckPolicy,
        config: Config,
        kinds: ReplicatedKinds,
    ) -> Self {
        let disk_state = (acks != AckPolicy::WithoutDisk).then(DiskState::default);
        let mut state = ReplicatedState::new(kinds.clone(), partition);
        if disk_state.is_none() {
            state.keep_histories(None);
        }
        Self::build(partition, ReplicaLog::new(partition, id, acks), state, disk_state, config, kinds)
    }

    /// Creates a replica from what was read from disk. `state_error` is the reason why its state is unusable, if it is.
    pub(crate) fn restored(
        partition: PartitionId,
        replica_log: ReplicaLog<Bytes>,
        state: ReplicatedState,
        contents: StoredContents,
        config: Config,
        kinds: ReplicatedKinds,
        state_error: Option<StateError>,
    ) -> Self {
        let disk_state = DiskState::of(contents, &replica_log);
        let replica = Self::build(partition, replica_log, state, Some(disk_state), config, kinds);
        let mut inner = replica.lock();
        inner.applied.handle_loaded(state_error);
        inner.apply_committed();
        drop(inner);
        replica
    }

    fn build(
        partition: PartitionId,
        replica_log: ReplicaLog<Bytes>,
        state: ReplicatedState,
        disk_state: Option<DiskState>,
        config: Config,
        kinds: ReplicatedKinds,
    ) -> Self {
        let inner = Inner {
            role: Role::Secondary(Box::new(replica_log)),
            applied: AppliedState::new(state),
            disk_state,
            config,
            kinds,
            is_checking_state: false,
            standing: Standing::default(),
            phases: Phases::default(),
            published_status: PrimaryStatus::default(),
            entry_buffer: EntryBuffer::default(),
            unfinished_opening: None,
        };
        Self {
            partition,
            inner: Mutex::new(inner),
            store: None,
            is_quiet: AtomicBool::new(false),
            may_ack_before_disk: AtomicBool::new(true),
            primary_status: watch::Sender::default(),
            adoption: tokio::sync::Mutex::default(),
        }
    }

    /// Sets the store from which the replica can read its last state snapshot.
    pub(crate) fn stored_in(self, store: Option<Store>) -> Self {
        Self { store, ..self }
    }

    /// Locks the replica for a change. Any change may give the timers work, so the replica is no longer quiet.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        let inner = self.inner.lock();
        self.is_quiet.store(false, Ordering::Relaxed);
        inner
    }

    /// Locks the replica for reading, which leaves it quiet.
    fn read(&self) -> impl Deref<Target = Inner> {
        self.inner.lock()
    }

    /// True if nothing has changed since the timers found no work but heartbeats.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet.load(Ordering::Relaxed)
    }

    /// False if all that the replica promises waits for an fsync, so that nothing needs an early write of the journal.
    pub(crate) fn may_ack_before_disk(&self) -> bool {
        self.may_ack_before_disk.load(Ordering::Acquire)
    }

    /// Subscribes to the phase of this node as primary.
    pub(crate) fn primary_status(&self) -> watch::Receiver<PrimaryStatus> {
        self.primary_status.subscribe()
    }

    fn publish_status(&self, inner: &mut Inner) {
        let mut status = inner.role.status();
        if inner.unfinished_opening.is_some() && status.phase == Some(Phase::Serving) {
            status.phase = Some(Phase::Opening);
        }
        if std::mem::replace(&mut inner.published_status, status) != status {
            self.primary_status.send_replace(status);
        }
    }

    /// Runs `act` under the lock, and collects all resulting actions.
    fn with<T>(
        &self,
        out: &mut ReplicaActions,
        act: impl FnOnce(&mut Inner, &mut Vec<Action<Bytes>>, &mut ReplicaActions) -> T,
    ) -> T {
        let mut inner = self.lock();
        let mut actions = Vec::new();
        let result = act(&mut inner, &mut actions, out);
        // Apply the actions first, because they can open the partition or change the role.
        inner.apply_actions(self.partition, actions, out);
        inner.finish_event(self.partition, out);
        // This also covers the appends, batches and disk writes since the last event, which take the lock themselves.
        inner.role.check_invariants();
        self.may_ack_before_disk.store(inner.may_ack_before_disk(), Ordering::Release);
        // Under the lock, so that listeners never get an older phase after a newer one.
        self.publish_status(&mut inner);
        result
    }

    /// As [`Self::with`], for an event that concerns only a primary.
    pub(crate) fn with_primary<T>(
        &self,
        out: &mut ReplicaActions,
        act: impl FnOnce(Option<&mut PrimaryState>, &mut Vec<Action<Bytes>>, &mut ReplicaActions) -> T,
    ) -> T {
        self.with(out, |inner, actions, out| act(inner.role.primary(), actions, out))
    }

    /// Passes an event to the primary's logic, if this replica is primary.
    pub(crate) fn tell_primary(
        &self,
        out: &mut ReplicaActions,
        event: impl FnOnce(&mut Primary<Bytes>) -> Vec<Action<Bytes>>,
    ) {
        self.with_primary(out, |primary, actions, _| {
            if let Some(primary) = primary {
                actions.extend(event(&mut primary.logic));
            }
        });
    }

    /// As [`Self::tell_primary`], for an event that a later epoch must not receive.
    pub(crate) fn tell_primary_of(
        &self,
        fence: &Fence,
        out: &mut ReplicaActions,
        event: impl FnOnce(&mut Primary<Bytes>) -> Vec<Action<Bytes>>,
    ) {
        self.tell_primary(out, |logic| if logic.fence() == fence { event(logic) } else { Vec::new() });
    }

    /// Reads the primary's logic under the lock, if this replica is primary.
    pub(crate) fn read_primary<T>(&self, read: impl FnOnce(&Primary<Bytes>) -> T) -> Option<T> {
        match &self.read().role {
            Role::Primary(primary) => Some(read(&primary.logic)),
            Role::Secondary(_) | Role::Changing => None,
        }
    }

    /// Returns whether this is a primary without capacity for another idempotency key.
    pub(crate) fn are_keys_full(&self) -> bool {
        matches!(&self.read().role, Role::Primary(primary) if primary.are_keys_full())
    }

    /// Reads the log under the lock.
    pub(crate) fn read_log<T>(&self, read: impl FnOnce(&ReplicaLog<Bytes>) -> T) -> T {
        read(self.read().role.replica_log())
    }

    /// Runs `act` under the lock, if the replica is on a disk.
    pub(crate) fn with_disk_state<T>(&self, act: impl FnOnce(&mut DiskState) -> T) -> Option<T> {
        self.lock().disk_state.as_mut().map(act)
    }

    /// Locks the replica if it is primary. What is logged under this lock leaves with the replica's next event.
    pub(crate) fn lock_primary(&self) -> Option<MappedMutexGuard<'_, PrimaryState>> {
        MutexGuard::try_map(self.lock(), |inner| inner.role.primary()).ok()
    }

    /// Returns the version of the configuration that a node needs before it runs workers on this log.
    pub(crate) fn restore_mark(&self, fence: &Fence) -> Result<ConfigVersion, CallError> {
        Ok(self.lock().role.serving(fence)?.restore_mark(fence))
    }

    /// Removes expired sessions and idempotency keys.
    pub(crate) fn expire_sessions(&self, now: MonotonicTime, out: &mut ReplicaActions) {
        if !matches!(self.read().role, Role::Primary(_)) {
            return;
        }
        self.with(out, |inner, actions, _| {
            if let Role::Primary(primary) = &mut inner.role {
                primary.expire_sessions(now, inner.config.key_retention, actions);
            }
        });
    }

    /// Handles a request from another node's primary.
    pub(crate) fn handle_request(
        &self,
        now: MonotonicTime,
        from: &NodeBoot,
        mut request: Request<Bytes>,
        out: &mut ReplicaActions,
    ) -> DeferredReply<Bytes> {
        self.with(out, |inner, actions, out| {
            // Copy the entries, which stay in memory for long. As slices, they would keep the whole frame in memory.
            if let Request::Append { entries, .. } = &mut request {
                for entry in entries {
                    if let Body::Data(data) = &mut entry.body {
                        *data = inner.entry_buffer.write(data.len(), |into| into.extend_from_slice(data));
                    }
                }
            }

            let announced = inner.standing.handle_request(from, &request, out);
            let mut response = inner.role.handle_request(now, &inner.config, request, actions);
            inner.standing.handle_answered(now, announced, &response.reply);

            if let CopyReply::StateSnapshot { header, .. } = &mut response.reply {
                // The present state is newer than the last saved one, and it is committed too.
                inner.apply_committed();
                header.position = inner.applied.position();
                out.state_snapshots.push((from.node.clone(), *header));
            }

            // The caller withholds the response only after this event, so `request_writes` can't see that a response is
            // waiting.
            if response.after.is_some() {
                out.disk_write = Some(true);
            }
            response
        })
    }

    /// Handles a replica's reply to this primary.
    pub(crate) fn handle_reply(&self, now: MonotonicTime, reply: CopyReply<Bytes>, out: &mut ReplicaActions) {
        self.with(out, |inner, actions, _| {
            if let Role::Primary(primary) = &mut inner.role {
                primary.note_time(now);
                actions.extend(primary.logic.handle_reply(now, reply));
                if inner.config.sends_commit_index_at_once {
                    actions.extend(primary.take_commit_updates(now));
                }
            }
        });
    }

    /// Installs a state snapshot that was received completely. Returns the response for its sender, unless this node
    /// had requested the snapshot.
    pub(crate) fn handle_state_snapshot(
        &self,
        now: MonotonicTime,
        header: StateSnapshotHeader,
        image: StateImage,
        record: Option<StateRecord>,
        out: &mut ReplicaActions,
    ) -> Result<Option<DeferredReply<Bytes>>, StateError> {
        let kinds = self.read().kinds.clone();
        // Reading a state takes long, so it happens outside the lock.
        let (mut state, state_error) =
            match ReplicatedState::restore(kinds.clone(), self.partition, image.clone()) {
                Ok(state) if state.applied() != header.position => {
                    let reason =
                        format!("it is at position {}, expected {}", state.applied(), header.position);
                    return Err(StateError::Snapshot(reason));
                }
                Ok(state) => (state, None),
                // Another version of the application wrote it. This replica keeps the bytes as safely as any other.
                Err(reason) => (
                    ReplicatedState::unreadable(kinds, self.partition, header.position, image.clone()),
                    Some(reason),
                ),
            };

        if self.read().disk_state.is_none() {
            state.keep_histories(Some(image.bytes));
        }
        if image.rows.is_some_and(|rows| rows.stored().is_none()) && !state.has_kinds_of_all_rows() {
            let reason =
                "this node has no data directory, and so cannot keep rows that its program does not read";
            return Err(StateError::Snapshot(reason.into()));
        }

        // The state that is not needed afterwards is dropped outside the lock, because that takes long too.
        let mut state = Arc::new(Mutex::new(state));
        self.with(out, |inner, actions, out| {
            let (installed, response) = match &mut inner.role {
                Role::Secondary(replica_log) => {
                    let (installed, response) = replica_log.handle_state_snapshot(header);
                    (installed, Some(response))
                }
                Role::Primary(primary) => {
                    let (installed, more) = primary.logic.handle_state_snapshot(now, header);
                    actions.extend(more);
                    (installed, None)
                }
                Role::Changing => (false, None),
            };

            if installed {
                inner.applied.swap(&mut state, state_error);
            }
            if let (Some(disk_state), Some(record)) = (&mut inner.disk_state, record) {
                if installed {
                    disk_state.begin_state_write();
                }
                disk_state.handle_state_written(header.position, record, installed);
            }

            if response.as_ref().is_some_and(|response| response.after.is_some()) {
                out.disk_write = Some(true);
            }
            Ok(response)
        })
    }

    /// Records the nodes that are stopping or leaving on purpose, or have done so.
    pub(crate) fn handle_leaving(&self, now: MonotonicTime, leaving: &[NodeName], out: &mut ReplicaActions) {
        self.tell_primary(out, |logic| logic.handle_leaving(now, leaving.to_vec()));
    }

    /// Applies the number of replicas that the operator wants, according to a snapshot.
    pub(crate) fn handle_replication(
        &self,
        now: MonotonicTime,
        snapshot: &Snapshot,
        out: &mut ReplicaActions,
    ) {
        let group = snapshot.group(self.partition.group);
        self.tell_primary(out, |logic| {
            logic.handle_replication(now, group.map(|group| group.spec.replication))
        });
    }

    /// Sets the mode of the snapshot in which the partition has this epoch.
    pub(crate) fn set_mode(
        &self,
        generation: Generation,
        epoch: Epoch,
        mode: Mode,
        out: &mut ReplicaActions,
    ) {
        // A primary keeps the mode with which it started its epoch. A node that has just started may receive snapshots
        // that are older than the epoch which its replica sealed, and the mode may have changed since then.
        self.with(out, |inner, _, out| {
            let is_old = |replica_log: &ReplicaLog<Bytes>| {
                replica_log.sealed_fence().generation == generation
                    && replica_log.sealed_fence().epoch > epoch
            };
            if matches!(&inner.role, Role::Secondary(replica_log) if !is_old(replica_log)) {
                inner.set_mode(inner.kinds.mode_of_log(mode), out);
            }
        });
    }

    /// Runs the timers. `disk_lags`: acknowledgements have to wait for the disk. For `can_arrive` see
    /// [`Primary::handle_timer_with`].
    pub(crate) fn handle_timer(
        &self,
        now: MonotonicTime,
        disk_lags: bool,
        can_arrive: impl Fn(&NodeName, Awaited) -> bool,
        out: &mut ReplicaActions,
    ) {
        self.with(out, |inner, actions, out| {
            if let Some(disk_state) = &mut inner.disk_state {
                disk_state.set_lagging(&mut inner.role, disk_lags);
            }
            inner.applied.expire_hold(now);
            if inner.applied.take_recheck(now) {
                out.needs_state_write |= inner.request_state_write();
            }
            if let Role::Primary(primary) = &mut inner.role {
                for action in primary.logic.handle_timer_with(now, can_arrive) {
                    match action {
                        Action::Send { to, request } if is_heartbeat(&primary.logic, &to, &request) => {
                            out.heartbeats.push((to, request));
                        }
                        other => actions.push(other),
                    }
                }
                actions.extend(primary.take_commit_updates(now));
            }

            // No event marks the end of a disk lag, so only the timers can notice it. Don't become quiet during one.
            self.is_quiet.store(!disk_lags && inner.is_quiet(), Ordering::Relaxed);
        });
    }

    /// Makes this boot the primary, as a snapshot specifies.
    pub(crate) fn become_primary(
        &self,
        now: MonotonicTime,
        Appointment { fence, mode, record, budget }: Appointment,
        wanted: Vec<NodeName>,
        gone: Vec<NodeName>,
        out: &mut ReplicaActions,
    ) {
        self.with(out, |inner, actions, out| {
            // A fence starts only once, because a second start would write different entries at the same positions.
            if matches!(&inner.role, Role::Primary(primary) if *primary.logic.fence() == fence) {
                return;
            }

            inner.step_down();
            // The mode comes before the primary, because it decides whether the own seal waits for the disk (R3).
            inner.set_mode(inner.kinds.mode_of_log(mode), out);

            let Role::Secondary(replica_log) = std::mem::replace(&mut inner.role, Role::Changing) else {
                return;
            };
            let (logic, more) =
                Primary::new(now, inner.config.clone(), fence, *replica_log, record, wanted, gone);
            let is_closed = inner.disk_state.as_ref().is_some_and(DiskState::is_closed);
            let primary =
                PrimaryState::new(logic, mode, is_closed, &inner.config, inner.kinds.clone(), budget);
            inner.role = Role::Primary(Box::new(primary));
            actions.extend(more);
        });
    }

    /// Steps down as the primary of this epoch, even if replies are still waiting. The replica continues as a
    /// secondary.
    pub(crate) fn step_down(&self, fence: &Fence, out: &mut ReplicaActions) {
        self.with(out, |inner, _, _| {
            if matches!(&inner.role, Role::Primary(primary) if primary.logic.fence() == fence) {
                inner.step_down();
            }
        });
    }

    /// Runs a query on the committed state. Also returns when that state was certainly the newest. Returns `None` while
    /// another thread is working on the whole state.
    pub(crate) fn query(
        &self,
        now: MonotonicTime,
        message: MessageId,
        body: Bytes,
        pause: &RestorePause,
    ) -> Option<Queried> {
        let inner = self.read();
        let freshness = inner.role.freshness(now);
        // While a comparison has frozen the state, it may lag behind.
        let freshness = match (inner.applied.held_since(), freshness) {
            (Some(since), Freshness::Primary) => Freshness::ConfirmedAt(since),
            (Some(since), Freshness::ConfirmedAt(at)) => Freshness::ConfirmedAt(at.min(since)),
            (_, freshness) => freshness,
        };

        if let Some(reason) = inner.applied.error() {
            let error = match reason {
                StateError::Unnumbered => CallError::NotReady,
                reason => CallError::WorkerFailed(reason.to_string().into()),
            };
            return Some(Queried { reply: Err(error), position: inner.applied.position(), freshness });
        }

        let state = Arc::clone(inner.applied.state());
        // A recovery may have lost the configuration that an earlier mark waits for.
        let generation = inner.role.replica_log().sealed_fence().generation;
        // The state may stay locked for a whole snapshot, and the log must continue meanwhile.
        drop(inner);

        let state = state.try_lock_for(QUERY_LOCK_WITHIN)?;
        if self.partition.group == GroupId::Users
            && (!pause.has_version(state.sessions().restore_mark(Some(generation))) || pause.blocks_calls())
        {
            return Some(Queried { reply: Err(CallError::NotReady), position: state.applied(), freshness });
        }
        Some(Queried { reply: state.query(message, body), position: state.applied(), freshness })
    }

    /// Adds this replica to the node's statistics.
    pub(crate) fn add_to_stats(&self, stats: &mut [ReplicationStats; MODES.len()]) {
        let inner = self.read();
        let stats = &mut stats[inner.config.mode as usize];
        stats.phases.add(&inner.phases);
        stats.unusable +=
            u64::from(inner.applied.error().is_some_and(|reason| *reason != StateError::Unnumbered));
        inner.role.add_to_stats(stats);
    }

    /// Takes the phase counts of a replica that is being deleted.
    pub(crate) fn take_phases(&self) -> InMode<Phases> {
        let mut inner = self.lock();
        InMode { mode: inner.config.mode, value: std::mem::take(&mut inner.phases) }
    }

    /// Contents of this replica.
    pub(crate) fn contents(&self) -> HeldReplica {
        let inner = self.read();
        let replica_log = inner.role.replica_log();
        let is_primary = inner.role.is_open();
        let is_in_sync = is_primary || inner.standing.in_sync_store_id() == Some(replica_log.id().life);
        let id = replica_log.id().clone();
        let previous = replica_log.former_store_ids().to_vec();
        let last = replica_log.last();

        HeldReplica {
            partition: self.partition,
            replica: id,
            former_store_ids: previous,
            last,
            is_in_sync,
            was_primary: is_primary,
        }
    }

    /// Returns whether this node, as primary under this fence, still has to send a state snapshot to that node.
    pub(crate) fn must_send_snapshot(&self, fence: &Fence, to: &NodeName) -> bool {
        self.lock_primary()
            .is_some_and(|primary| primary.logic.fence() == fence && primary.logic.must_send_snapshot_to(to))
    }

    /// Sets the minimum write quorum, also for later epochs.
    pub(crate) fn set_floor(&self, floor: GroupFloor) {
        let mut inner = self.lock();
        inner.config.floor = floor;
        if let Role::Primary(primary) = &mut inner.role {
            primary.logic.set_floor(floor);
        }
    }
}

/// A snapshot's settings for a partition whose primary is this boot.
pub(crate) struct Appointment {
    pub(crate) fence: Fence,
    pub(crate) mode: Mode,
    pub(crate) record: Record,
    /// Its uncommitted entries count against this.
    pub(crate) budget: Arc<QueueBudget>,
}

impl Inner {
    /// Returns whether the timers have only heartbeats to send until the next event.
    fn is_quiet(&self) -> bool {
        let has_quiet_role = match &self.role {
            Role::Primary(primary) => primary.logic.is_quiet(),
            Role::Secondary(_) => true,
            Role::Changing => false,
        };
        has_quiet_role
            && self.unfinished_opening.is_none()
            && self.applied.error().is_none()
            && self.applied.held_since().is_none()
            && !self.applied.awaits_recheck()
            && self.applied.position().sequence >= self.role.replica_log().commit_position().sequence
    }

    /// Gives up the role of primary.
    fn step_down(&mut self) {
        match std::mem::replace(&mut self.role, Role::Changing) {
            Role::Primary(primary) => {
                if primary.has_opened() || self.unfinished_opening.is_some() {
                    self.standing.handle_served();
                }
                self.role = Role::Secondary(Box::new(primary.into_replica_log()));
            }
            role => self.role = role,
        }
    }

    fn handle_opened(&mut self) {
        self.apply_committed();
        self.unfinished_opening = self.role.status().fence;
        self.finish_opening();
    }

    /// Gives a primary that has opened its log the sessions and the rows. If another thread has the state, a later event does so.
    #[cold]
    fn finish_opening(&mut self) {
        if let Role::Primary(primary) = &mut self.role
            && self.unfinished_opening == Some(*primary.logic.fence())
        {
            let Some(state) = self.applied.state().try_lock() else { return };
            primary.handle_opened(&state);
        }
        self.unfinished_opening = None;
    }

    fn apply_actions(
        &mut self,
        partition: PartitionId,
        actions: Vec<Action<Bytes>>,
        out: &mut ReplicaActions,
    ) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            match action {
                Action::Send { to, request } => out.requests.push((to, request)),
                Action::SendStateSnapshot { to, header } => out.state_snapshots.push((to, header)),
                Action::SaveStateSnapshot => match &mut self.disk_state {
                    // It counts as saved once its bytes are on disk.
                    Some(disk_state) => {
                        out.needs_state_write |= disk_state.request_state_write();
                    }
                    None => actions.extend(self.save_snapshot()),
                },
                Action::RequestInSyncUpdate { epoch, revision, change } => {
                    let is_urgent =
                        matches!(&self.role, Role::Primary(primary) if primary.logic.is_urgent(&change));
                    let update = InSyncUpdate { partition, epoch, revision, change };
                    out.in_sync_updates.push(RequestedUpdate { update, is_urgent });
                }
                Action::Opened { opening } => {
                    tracing::debug!(%partition, %opening, "partition opened");
                    self.handle_opened();
                }
                Action::Renewing { lost } => {
                    tracing::warn!(
                        %partition, ?lost,
                        "partition opens from the data on disk, entries that no disk has are lost"
                    );
                }
                Action::DiscardReplica => {
                    if let Role::Primary(primary) = &self.role {
                        out.discarded = Some(*primary.logic.fence());
                    }
                }
                Action::Released { last } => tracing::debug!(%partition, %last, "partition released"),
                Action::Deposed => {
                    tracing::debug!(%partition, "newer primary found, stepping down");
                    self.step_down();
                }
            }
        }
    }

    /// Records that the state has to be written, or checked if there is no disk. Returns `false` if that was already known.
    fn request_state_write(&mut self) -> bool {
        match &mut self.disk_state {
            Some(disk_state) => disk_state.request_state_write(),
            None => !std::mem::replace(&mut self.is_checking_state, true),
        }
    }

    fn save_snapshot(&mut self) -> Vec<Action<Bytes>> {
        self.apply_committed();
        let now = MonotonicTime::ZERO;
        let applied = self.applied.position();
        match &mut self.role {
            Role::Primary(primary) => {
                primary.logic.handle_state_snapshot_saved(now, applied).unwrap_or_default()
            }
            Role::Secondary(_) | Role::Changing => Vec::new(),
        }
    }

    /// Reads a state that waited for the cluster's numbering, if that is known by now. Returns whether it is usable.
    #[cold]
    fn read_unnumbered_state(&mut self) -> bool {
        if self.applied.error() != Some(&StateError::Unnumbered) || self.kinds.kind_ids().is_none() {
            return false;
        }
        if !self.applied.read_again() {
            return false;
        }
        if matches!(&self.role, Role::Primary(primary) if primary.has_opened()) {
            self.handle_opened();
        }
        self.applied.error().is_none()
    }

    /// Applies all committed entries.
    fn apply_committed(&mut self) {
        if self.applied.error().is_some() && !self.read_unnumbered_state() {
            return;
        }

        match &mut self.role {
            Role::Secondary(replica_log) => {
                let fence = self.standing.last_fence();
                self.phases.applied +=
                    self.applied.catch_up(replica_log, &mut PendingBatch::default(), fence);
            }
            Role::Primary(primary) => {
                let fence = primary.logic.fence();
                self.applied.catch_up(primary.logic.own_replica(), &mut primary.pending, Some(fence));
            }
            Role::Changing => {}
        }
    }

    /// Runs after every event: applies the log, releases replies, and trims the log.
    fn finish_event(&mut self, partition: PartitionId, out: &mut ReplicaActions) {
        self.apply_committed();
        if self.unfinished_opening.is_some() {
            self.finish_opening();
        }
        if let Some(disk_state) = &mut self.disk_state {
            disk_state.request_writes(&self.role, &self.applied, out);
        }

        if self.applied.are_histories_long() {
            out.needs_state_write |= self.request_state_write();
        }

        if self.disk_state.is_none() && self.role.replica_log().needs_snapshot(&self.config) {
            match &mut self.role {
                Role::Secondary(replica_log) => {
                    replica_log
                        .handle_state_snapshot_saved(self.applied.position(), self.config.keep_entries);
                }
                Role::Primary(_) => {
                    let actions = self.save_snapshot();
                    // After the log is trimmed, another replica may need a state snapshot.
                    self.apply_actions(partition, actions, out);
                }
                Role::Changing => {}
            }
        }

        if let Role::Primary(primary) = &mut self.role {
            primary.release_committed(out);
            primary.count_phases(self.applied.position().sequence, &mut self.phases, out);
        }
    }
}

/// Returns whether the primary would ignore the acknowledgement of a request, because it has the same one already.
fn is_heartbeat(primary: &Primary<Bytes>, to: &NodeName, request: &Request<Bytes>) -> bool {
    let Request::Append { prev, entries, .. } = request else { return false };
    entries.is_empty()
        && *prev == primary.own_replica().last()
        && primary.progress().any(|(node, acked)| node == to && acked == prev.sequence)
}

/// Returns whether a replica with a disk acknowledges entries before or after the disk has them.
pub(crate) const fn acks_of(mode: Mode) -> AckPolicy {
    match mode {
        Mode::Strong => AckPolicy::AfterDisk,
        Mode::Async | Mode::Sync => AckPolicy::BeforeDisk,
    }
}
