//! Keeps a replica's state at one log position, while [anti-entropy](crate::replication::anti_entropy) compares or replaces a
//! worker's state. The log, its acknowledgements and the primary's workers continue.

use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::partitions::anti_entropy::{Agreement, Lineage, Origin, Unavailable};
use tumen_core::partitions::entry::{Changes, LogEntry};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::time::MonotonicTime;

use super::{DiskState, Inner, LocalReplica, PrimaryState, ReplicaActions, Role};
use crate::replication::leadership::state::{LoadedWorker, ReplicatedState};

/// A replica's view of one kind of worker.
pub(crate) struct WorkerStanding {
    pub(crate) agreement: Agreement,
    /// The fence that the replica has sealed.
    pub(crate) fence: Fence,
    /// Position of the state.
    pub(crate) position: LogPosition,
    /// Set while the replica serves as primary: the last previous primary that has logged data.
    pub(crate) previous_primary: Option<Fence>,
}

/// While this exists, the replica applies no entry after a certain position.
pub(crate) struct PinnedState {
    replica: Arc<LocalReplica>,
    id: u64,
    fence: Fence,
    pub(crate) position: LogPosition,
}

impl LocalReplica {
    /// `None`: the replica's state is unusable, or the kind isn't compared.
    pub(crate) fn worker_standing(&self, kind: usize) -> Option<WorkerStanding> {
        let inner = self.read();
        let agreement = *inner.applied.agreements().get(&kind).filter(|_| inner.applied.error().is_none())?;
        let fence = *inner.role.replica_log().sealed_fence();
        let previous_epoch = match &inner.role {
            Role::Primary(primary) if inner.role.is_open() => primary.previous_epoch(),
            Role::Primary(_) | Role::Secondary(_) | Role::Changing => None,
        };
        let previous_primary = previous_epoch.map(|epoch| Fence { epoch, ..fence });
        Some(WorkerStanding { agreement, fence, position: inner.applied.position(), previous_primary })
    }

    /// Changes what the replica knows about a kind, unless it has sealed another fence.
    pub(crate) fn update_agreement(&self, fence: &Fence, kind: usize, update: impl FnOnce(&mut Agreement)) {
        let mut inner = self.lock();
        if inner.role.replica_log().sealed_fence() == fence {
            inner.applied.agreement_mut(kind).map(update);
        }
    }

    /// Returns whether each worker's state has been compared since it was loaded or received, and its repair is on disk.
    pub(crate) fn are_workers_compared(&self) -> bool {
        let inner = self.read();
        // The first entry only opens the partition.
        let is_exempt = inner.applied.position().sequence <= 1 || inner.applied.error().is_some();
        let is_saved = !inner.disk_state.as_ref().is_some_and(DiskState::awaits_rewrite);
        is_exempt || (is_saved && inner.applied.agreements().values().all(Agreement::was_compared))
    }

    /// Returns why a worker would reject every change if this replica were the primary.
    pub(crate) fn write_obstacle(&self) -> Option<String> {
        self.read().applied.write_obstacle().map(str::to_owned)
    }

    /// The state, which a task may lock for a long time.
    pub(crate) fn shared_state(&self) -> Arc<Mutex<ReplicatedState>> {
        Arc::clone(self.read().applied.state())
    }

    /// Pins the state where it is. `None`: it is pinned already, or the replica has sealed another fence.
    pub(crate) fn pin(self: &Arc<Self>, now: MonotonicTime, fence: &Fence) -> Option<PinnedState> {
        self.pin_at(now, fence, |inner| inner.applied.position())
    }

    /// As [`Self::pin`], at the end of the log, which the state has yet to reach.
    pub(crate) fn pin_at_end(self: &Arc<Self>, now: MonotonicTime, fence: &Fence) -> Option<PinnedState> {
        self.pin_at(now, fence, |inner| inner.role.replica_log().last())
    }

    fn pin_at(
        self: &Arc<Self>,
        now: MonotonicTime,
        fence: &Fence,
        position: impl FnOnce(&Inner) -> LogPosition,
    ) -> Option<PinnedState> {
        let mut inner = self.lock();
        if inner.role.replica_log().sealed_fence() != fence {
            return None;
        }
        let position = position(&inner);
        let id = inner.applied.pin(now, position.sequence)?;
        Some(PinnedState { replica: Arc::clone(self), id, fence: *fence, position })
    }

    /// Logs an entry without changes, after which the other replicas compare their states again.
    pub(crate) fn prompt_comparisons(&self, now: MonotonicTime, fence: &Fence, out: &mut ReplicaActions) {
        self.with_primary(out, |primary, actions, _| {
            if let Ok(primary) = PrimaryState::serving(primary, fence) {
                // A log that is too long for this entry will prompt them anyway.
                drop(primary.append_entry(now, fence, LogEntry::Changes(Changes::default()), actions));
            }
        });
    }
}

impl PinnedState {
    /// Lets the state continue up to this position, and returns whether it is there.
    pub(crate) fn advance_to(&mut self, position: LogPosition) -> Result<bool, Unavailable> {
        let mut inner = self.replica.lock();
        if !inner.applied.move_pin(self.id, position.sequence) {
            return Err(Unavailable::NotYet);
        }
        self.position = position;

        inner.apply_committed();
        let here = inner.applied.position();
        match inner.applied.error() {
            Some(_) => Err(Unavailable::Unusable),
            // The same sequence under another epoch belongs to a different log.
            None if here != position && here.sequence >= position.sequence => Err(Unavailable::NotYet),
            None => Ok(here == position),
        }
    }

    /// Records that a worker's state has this lineage, after it was replaced by `loaded` if there is one. Returns `false`
    /// if another task has the state's lock, so that the call must be repeated.
    pub(crate) fn confirm(
        &self,
        kind: usize,
        lineage: Lineage,
        loaded: Option<&mut LoadedWorker>,
        out: &mut ReplicaActions,
    ) -> Result<bool, Unavailable> {
        self.replica.with(out, |inner, _, _| {
            // A new primary may have started its worker from the present state.
            let is_current = *inner.role.replica_log().sealed_fence() == self.fence
                && inner.applied.agreements().get(&kind).is_some_and(|it| it.lineage() <= Some(lineage));
            if !is_current || !inner.applied.move_pin(self.id, self.position.sequence) {
                return Err(Unavailable::NotYet);
            }

            if let Some(loaded) = loaded {
                if !inner.applied.replace_worker(kind, loaded) {
                    return Ok(false);
                }
                inner.disk_state.iter_mut().for_each(DiskState::request_rewrite);
            }
            if let Some(agreement) = inner.applied.agreement_mut(kind) {
                agreement.origin = Origin::Primary(lineage);
            }
            Ok(true)
        })
    }
}

impl Drop for PinnedState {
    fn drop(&mut self) {
        let mut inner = self.replica.lock();
        inner.applied.unpin(self.id);
        inner.apply_committed();
    }
}
