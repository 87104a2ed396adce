//! Runs the application's index functions in such a way that functions that hang can't block all of the node's threads.
//!
//! ```text
//!  a write ─┬─ the runtime has another thread, and no function hangs ─▶ here, as a part of its handler
//!           └─ otherwise ───────┐
//!  builds, checks and samples ──┴─▶ a thread of its own ─ no result for 3 s ─▶ the caller fails, and health names the entity
//! ```
//!
//! Threads belong to the process, so the state here is static. A simulation runs all functions on its one thread.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tumen_actors::supervision::ActorTracker;
use tumen_actors::supervision::{Panic, catch_panic};
use tumen_actors::{clock, task};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::{VALUE_LEN_MAX, VALUES_MAX};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{ActorName, Trouble};

use crate::kind::{EntityKind, EntityKinds};
use crate::scope::index_values::IndexValues;
use crate::scope::index_values::{HANGS_AFTER, IndexError};

/// Number of attempts to claim a thread. Together they take about as long as a round trip to another thread.
const CLAIM_TRIES: usize = 500;

/// Number of the runtime's threads that are in a function.
static CLAIMED: AtomicUsize = AtomicUsize::new(0);
/// The records on which an index function is hanging.
static HANGING: Mutex<Vec<EntityRecord>> = Mutex::new(Vec::new());
/// The length of `HANGING`. Every write reads it.
static HANGING_COUNT: AtomicUsize = AtomicUsize::new(0);
/// The threads that have no job.
static IDLE: Mutex<Vec<mpsc::Sender<Work>>> = Mutex::new(Vec::new());

type Work = Box<dyn FnOnce() + Send>;
/// For each record, its values in each index.
type Outcome = Result<Vec<Vec<IndexValues>>, RoundError>;

/// The work for which functions run.
#[derive(Clone, Copy)]
pub(crate) enum Lane {
    Writes,
    Background,
}

/// The right to run a function on the present thread.
pub(crate) struct Claim(());

struct Job {
    kind: Arc<EntityKind>,
    records: Vec<EntityRecord>,
    values: Mutex<Vec<Vec<IndexValues>>>,
}

/// Keeps a record in [`HANGING`].
struct Hang(EntityRecord);

impl Lane {
    /// The lane's concurrency limit. Background work has a limit of one, so that an entity that is in several samples
    /// hangs only one thread.
    fn turns(self) -> &'static Semaphore {
        static WRITES: Semaphore = Semaphore::const_new(16);
        static BACKGROUND: Semaphore = Semaphore::const_new(1);
        match self {
            Self::Writes => &WRITES,
            Self::Background => &BACKGROUND,
        }
    }

    /// Once this many threads hang in a kind's functions, the lane runs no further function of that kind.
    const fn hanging_max(self) -> usize {
        match self {
            Self::Writes => 16,
            Self::Background => 4,
        }
    }
}

/// Claims the current thread for an index function. With `None`, the function must [`run`] on another thread.
#[inline]
pub(crate) fn claim_thread() -> Option<Claim> {
    static SPARE_THREADS: OnceLock<usize> = OnceLock::new();
    // A single-threaded runtime takes the risk, because switching threads for each write would cost more than the write
    // itself.
    let count_spare = || Handle::current().metrics().num_workers().saturating_sub(1).max(1);
    let spare = if clock::is_seeded() { usize::MAX } else { *SPARE_THREADS.get_or_init(count_spare) };
    if HANGING_COUNT.load(Ordering::Relaxed) > 0 {
        return None;
    }

    let one_more = |claimed: usize| (claimed < spare).then_some(claimed + 1);
    for _ in 0..CLAIM_TRIES {
        if CLAIMED.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok() {
            return Some(Claim(()));
        }
        std::hint::spin_loop();
    }
    None
}

/// Returns whether a thread hangs in a function of this kind.
pub(crate) fn hangs_in(kind: &EntityKind) -> bool {
    HANGING_COUNT.load(Ordering::Relaxed) > 0 && hanging_in(kind) > 0
}

/// Returns whether a thread hangs in a function for this state of this entity.
pub(crate) fn hangs_for(record: &EntityRecord) -> bool {
    let is_same = |hanging: &EntityRecord| hanging == record && has_same_state(Some(hanging), record);
    HANGING_COUNT.load(Ordering::Relaxed) > 0 && HANGING.lock().iter().any(is_same)
}

/// Derives the values of records on another thread.
pub(crate) fn run(
    lane: Lane,
    actor_tracker: Option<&ActorTracker>,
    kind: &Arc<EntityKind>,
    records: Vec<EntityRecord>,
) -> BoxFuture<'static, Outcome> {
    let job = Arc::new(Job { kind: Arc::clone(kind), records, values: Mutex::default() });
    let actor_tracker = actor_tracker.cloned();
    Box::pin(async move {
        if clock::is_seeded() || job.records.is_empty() {
            job.derive();
            return Ok(job.take_values());
        }

        let turn = lane.turns().acquire().await;
        job.check_hanging(lane)?;
        let (reply, outcome) = oneshot::channel();
        // Spawn a task, because a hanging thread must be counted and reported even after its caller has stopped
        // waiting.
        task::spawn(async move {
            let (ended, mut end) = oneshot::channel();
            let thread = match job.start(ended) {
                Ok(thread) => thread,
                Err(err) => return drop(reply.send(Err(no_thread(&err)))),
            };
            let Some(record) = job.watch(&mut end).await else {
                IDLE.lock().push(thread);
                return drop(reply.send(Ok(job.take_values())));
            };

            let _hang = Hang::begin(&record);
            let entity = ActorName::entity(record.id());
            let _report = actor_tracker.map(|it| it.report(entity, Trouble::Blocking, "an index function"));
            drop(turn);
            drop(reply.send(Err(hangs(&record))));
            _ = end.await;
        });
        outcome.await.unwrap_or_else(|err| Err(no_thread(&err)))
    })
}

/// Runs the functions for records of any kinds, so that [`hangs_in`] knows them.
pub(crate) async fn try_all(kinds: &EntityKinds, records: &[EntityRecord]) {
    for kind in kinds.all.iter().filter(|kind| !kind.indexes.is_empty() && !hangs_in(kind)) {
        let own = records.iter().filter(|record| record.kind_and_key().0 == kind.name).cloned().collect();
        drop(run(Lane::Writes, kinds.per_node.actor_tracker.get(), kind, own).await);
    }
}

impl Job {
    /// Rejects the job if it would only hang another thread.
    fn check_hanging(&self, lane: Lane) -> Result<(), RoundError> {
        if hanging_in(&self.kind) >= lane.hanging_max() {
            let reason = "an index function hangs in too many threads of a node; `tumen actors` names the entities; \
                change or delete them and restart that node, or deploy a version whose function returns";
            return Err(runtime_rejection(reason).into());
        }
        Ok(())
    }

    /// Starts the job, and returns the channel to its thread. The thread exits once that channel is dropped.
    fn start(self: &Arc<Self>, ended: oneshot::Sender<()>) -> std::io::Result<mpsc::Sender<Work>> {
        let idle = IDLE.lock().pop();
        let thread = idle.map_or_else(start_thread, Ok)?;
        let job = Arc::clone(self);
        let work = Box::new(move || {
            job.derive();
            drop(ended);
        });
        thread.send(work).map_err(|_| std::io::Error::other("it has ended"))?;
        Ok(thread)
    }

    fn derive(&self) {
        for record in &self.records {
            // The lock must be free while the function runs.
            let values = values_of(&self.kind, Some(record));
            self.values.lock().push(values);
        }
    }

    /// Waits for the job to finish, or returns the record on which it is stuck.
    async fn watch(&self, end: &mut oneshot::Receiver<()>) -> Option<EntityRecord> {
        const TICKS: u32 = 6;
        let mut derived = 0;
        // Counted in ticks, so that a frozen process blames no function.
        let mut ticks = 0;
        while tokio::time::timeout(HANGS_AFTER / TICKS, &mut *end).await.is_err() {
            let now = self.values.lock().len();
            ticks = if now == derived { ticks + 1 } else { 1 };
            derived = now;
            if ticks >= TICKS {
                return self.records.get(derived).cloned();
            }
        }
        None
    }

    fn take_values(&self) -> Vec<Vec<IndexValues>> {
        std::mem::take(&mut self.values.lock())
    }
}

impl Hang {
    fn begin(record: &EntityRecord) -> Self {
        HANGING.lock().push(record.clone());
        HANGING_COUNT.fetch_add(1, Ordering::Relaxed);
        Self(record.clone())
    }
}

impl Drop for Hang {
    fn drop(&mut self) {
        let mut all = HANGING.lock();
        if let Some(at) = all.iter().position(|record| record.as_bytes() == self.0.as_bytes()) {
            all.swap_remove(at);
        }
        HANGING_COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Claim {
    #[inline]
    fn drop(&mut self) {
        CLAIMED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Starts a plain thread. The runtime waits for its own blocking threads at shutdown, so a hang on one of those would
/// keep the process alive.
fn start_thread() -> std::io::Result<mpsc::Sender<Work>> {
    let (thread, jobs) = mpsc::channel::<Work>();
    let builder = std::thread::Builder::new().name("tumen-index".into());
    builder.spawn(move || jobs.into_iter().for_each(|work| work()))?;
    Ok(thread)
}

fn hanging_in(kind: &EntityKind) -> usize {
    HANGING.lock().iter().filter(|record| record.kind_and_key().0 == kind.name).count()
}

fn hangs(record: &EntityRecord) -> RoundError {
    RoundError::Hangs { key: record.kind_and_key().1.into() }
}

fn no_thread(reason: &dyn std::fmt::Display) -> RoundError {
    runtime_rejection(format!("an index function has no thread: {reason}")).into()
}

/// Reason why a build or a comparison can't continue.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RoundError {
    /// The function hangs in an entity.
    #[error("the entity {key:?} cannot be indexed: {}", IndexError::Hangs)]
    Hangs {
        /// The entity's key.
        key: String,
    },
    /// A read or a write has failed.
    #[error(transparent)]
    Failed(#[from] CallError),
}

/// The sorted values of an entity in each index of its kind. It runs the application's code.
pub(crate) fn values_of(kind: &EntityKind, record: Option<&EntityRecord>) -> Vec<IndexValues> {
    let Some(record) = record.filter(|record| !record.is_deletion()) else {
        return vec![Ok(Vec::new()); kind.indexes.len()];
    };
    if hangs_for(record) {
        return vec![Err(IndexError::Hangs); kind.indexes.len()];
    }
    let reason = match catch_panic(|| kind.code.index_values(record)) {
        Ok(Ok(all)) => return all.into_iter().map(|values| within_limits(values?)).collect(),
        Ok(Err(reason)) => reason.to_string(),
        Err(Panic(reason)) => reason,
    };
    vec![Err(IndexError::Unreadable(reason)); kind.indexes.len()]
}

fn within_limits(mut values: Vec<Vec<u8>>) -> IndexValues {
    values.sort_unstable();
    values.dedup();
    match values.iter().map(Vec::len).max() {
        Some(len) if len > VALUE_LEN_MAX => Err(IndexError::TooLong(len)),
        _ if values.len() > VALUES_MAX => Err(IndexError::TooMany(values.len())),
        _ => Ok(values),
    }
}

pub(crate) fn has_same_state(previous: Option<&EntityRecord>, record: &EntityRecord) -> bool {
    let is_same = |previous: &EntityRecord| {
        previous.version() == record.version() && previous.state() == record.state()
    };
    !record.is_deletion() && previous.is_some_and(is_same)
}
