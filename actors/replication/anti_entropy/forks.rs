//! Compares the primary's committed state with its *fork*, the state on which its worker runs handlers. Clients read the fork,
//! so the fork is the truth.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tumen_core::encoding::StateHash;
use tumen_core::partitions::anti_entropy::{Sample, Unavailable, Wanted};
use tumen_core::partitions::entry::KindIndex;
use tumen_core::partitions::fence::Fence;
use tumen_core::time::MonotonicTime;

use super::following::{Reading, Source};
use super::{AntiEntropy, Subject};
use crate::calls::state_machine::StoredState;
use crate::maintenance_timer;
use crate::replication::leadership::state::WorkerData;
use crate::replication::replica::{LocalReplica, PinnedState};

/// Maximum wait until a worker has finished its handler and begins to read its state.
const BEGIN_WITHIN: Duration = Duration::from_secs(2);
/// A worker handles no message while it hashes its state. So above this many bytes, it does that only while it is idle.
const BUSY_LEN_MAX: u64 = 16 << 20;

/// The way to a running worker.
pub(crate) struct Fork {
    fence: Fence,
    inspect: Box<dyn Fn(Inspection) + Send + Sync>,
    /// True if the application's code has run since a comparison was last due.
    has_run: AtomicBool,
    /// True if that comparison didn't complete.
    is_postponed: AtomicBool,
    /// Size of the state at the last comparison, in bytes.
    len: AtomicU64,
}

/// A request to a worker to read its state between two handlers.
pub struct Inspection {
    wants_state: bool,
    /// A closure keeps the replica's type out of every worker's messages. See [`Erased`](crate::opaque::Erased).
    begin: Box<dyn FnOnce(MonotonicTime) -> Option<oneshot::Sender<Inspected>> + Send + Sync>,
}

struct Begun {
    pinned: PinnedState,
    result: oneshot::Receiver<Inspected>,
}

/// The worker's hash, and its state if that was requested and can be written.
type Inspected = (StateHash, Option<StoredState>);

impl Fork {
    /// Records that a handler or a hook may have changed the state.
    #[inline]
    pub(crate) fn handle_run(&self) {
        self.has_run.store(true, Ordering::Relaxed);
    }

    pub(super) fn may_have_changed(&self) -> bool {
        self.has_run.load(Ordering::Relaxed) || self.is_postponed.load(Ordering::Relaxed)
    }
}

impl Inspection {
    fn new(subject: Subject, wants_state: bool, begun: oneshot::Sender<Begun>) -> Self {
        let begin = move |now| {
            let pinned = subject.replica.pin_at_end(now, &subject.fence)?;
            let (sender, result) = oneshot::channel();
            begun.send(Begun { pinned, result }).ok().map(|()| sender)
        };
        Self { wants_state, begin: Box::new(begin) }
    }

    pub(crate) const fn wants_state(&self) -> bool {
        self.wants_state
    }

    /// Pins the replica at the end of the log, which must have all of the worker's changes. Returns the channel for the result,
    /// or `None` if nobody waits for it.
    pub(crate) fn begin(self, now: MonotonicTime) -> Option<oneshot::Sender<Inspected>> {
        (self.begin)(now)
    }
}

impl fmt::Debug for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inspection").finish_non_exhaustive()
    }
}

impl AntiEntropy {
    /// Makes a worker known for as long as the result exists.
    pub(crate) fn register_fork(
        &self,
        fence: Fence,
        kind: KindIndex,
        inspect: impl Fn(Inspection) + Send + Sync + 'static,
    ) -> Arc<Fork> {
        let fork = Arc::new(Fork {
            fence,
            inspect: Box::new(inspect),
            has_run: AtomicBool::new(false),
            is_postponed: AtomicBool::new(false),
            len: AtomicU64::new(0),
        });
        self.forks.lock().insert((fence.partition, kind.0.into()), Arc::downgrade(&fork));
        fork
    }

    /// Compares the forks of a primary now, however large they are.
    pub(in crate::replication) async fn follow_forks(&self, replica: &Arc<LocalReplica>) {
        for (kind, _) in self.kinds().compared() {
            let subject = Subject { replica: Arc::clone(replica), kind, fence: replica.sealed_fence() };
            // A worker that is busy or doesn't run is compared later.
            let _ = self.follow_fork(&subject, true).await;
        }
    }

    pub(super) fn fork_of(&self, subject: &Subject) -> Option<Arc<Fork>> {
        let fork = self.forks.lock().get(&(subject.fence.partition, subject.kind))?.upgrade()?;
        (fork.fence == subject.fence).then_some(fork)
    }

    pub(super) async fn follow_fork(
        &self,
        subject: &Subject,
        may_delay_calls: bool,
    ) -> Result<u64, Unavailable> {
        let fork = self.fork_of(subject).ok_or(Unavailable::Unusable)?;
        let is_busy = fork.has_run.swap(false, Ordering::Relaxed);
        let len = fork.len.load(Ordering::Relaxed).max(subject.replica.serialised_len());
        if is_busy && len > BUSY_LEN_MAX && !may_delay_calls {
            fork.is_postponed.store(true, Ordering::Relaxed);
            return Ok(0);
        }

        let followed = self.follow(subject, &Source::Fork(Arc::clone(&fork))).await;
        fork.is_postponed.store(followed == Err(Unavailable::NotYet), Ordering::Relaxed);
        // A worker that is stuck waits for its next turn like any other.
        Ok(followed.unwrap_or(0))
    }

    pub(super) async fn read_fork(
        &self,
        subject: &Subject,
        fork: &Fork,
        wanted: Wanted,
    ) -> Result<Reading, Unavailable> {
        let standing = subject.replica.worker_standing(subject.kind).ok_or(Unavailable::Unusable)?;
        let lineage = standing.agreement.lineage().ok_or(Unavailable::NotYet)?;

        let (begun, beginning) = oneshot::channel();
        (fork.inspect)(Inspection::new(subject.clone(), wanted == Wanted::State, begun));
        let Some(Ok(Begun { pinned, result })) = maintenance_timer::timeout(BEGIN_WITHIN, beginning).await
        else {
            return Err(Unavailable::NotYet);
        };

        let (hash, state) = result.await.map_err(|_| Unavailable::Unusable)?;
        fork.len.store(hash.len, Ordering::Relaxed);
        let sample = Sample { lineage, position: pinned.position, hash };
        Ok(Reading { pinned, sample, data: state.map(WorkerData::of) })
    }
}
