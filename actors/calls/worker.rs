//! The runtime's view of a partition's worker: bytes in, bytes out.

mod guarded_machine;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::encoding::StateHash;
use tumen_core::entities;
use tumen_core::ids::{GroupId, Kind, NodeName, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::Supervision;

pub use self::guarded_machine::GuardedMachine;
use super::body::Input;
use super::errors::MergeError;
use super::kept_reply::KeptReply;
use super::merging;
use super::state_machine::{ChangeBuffer, StateMachineFactory, StoredState};
use crate::supervision::{Failure, StopSignal};
use crate::tasks::Tasks;

/// The node and the partition where a worker runs, with its fencing token.
#[derive(Clone, Debug)]
pub struct WorkerInfo {
    /// The fencing token of this instance of the worker, which represents its right to write.
    pub fence: Fence,
    /// The partition's readable name, such as `partition-3` or `p-00500-00999`.
    pub partition_name: Arc<str>,
    /// Node on which the worker runs.
    pub node: NodeName,
}

impl WorkerInfo {
    /// The worker's partition.
    pub const fn partition(&self) -> PartitionId {
        self.fence.partition
    }
}

/// Identifies a handler that never waits, within the handlers of its actor.
#[derive(Clone, Copy, Debug)]
pub struct FunctionIndex(pub usize);

/// One running worker of one partition.
pub trait RunningWorker: Send + 'static {
    /// Handles one message completely. The runtime never runs two handlers of a worker at the same time.
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply>;

    /// As [`Self::handle`], for a message that may be plain. The reply to a cast may have no body.
    fn handle_input<'a>(
        &'a mut self,
        message: MessageId,
        input: Input<'a>,
        is_cast: bool,
    ) -> BoxFuture<'a, Reply> {
        let _ = is_cast;
        self.handle(message, input.into_bytes())
    }

    /// Returns the handler of a message if it never waits, and so can run without a future.
    fn function_of(&self, message: MessageId) -> Option<FunctionIndex> {
        let _ = message;
        None
    }

    /// Runs a handler that [`Self::function_of`] has returned.
    fn call_function(&mut self, function: FunctionIndex, input: Input<'_>, is_cast: bool) -> Reply {
        let _ = (function, input, is_cast);
        Err(CallError::NotReady)
    }

    /// Sets the key of the message that is handled next, or removes it afterwards.
    fn set_key(&mut self, key: Option<Bytes>) {
        drop(key);
    }

    /// Returns the reply that the last handler has kept for later. If there is one, the handler's error is ignored.
    fn take_kept_reply(&mut self) -> Option<Arc<KeptReply>> {
        None
    }

    /// Returns a future that loads the rows for these messages into memory, if some of the rows are only on disk.
    fn prefetch(&mut self, batch: &[super::delivery::Delivery]) -> Option<BoxFuture<'static, ()>> {
        let _ = batch;
        None
    }

    /// Returns how much of the log the reply to the last message depends on. Called once after each handler.
    fn take_seen(&mut self) -> crate::table::Seen {
        crate::table::Seen::Logged
    }

    /// Returns whether the last message failed before the application's handler began.
    fn has_rejected(&self) -> bool {
        false
    }

    /// The buffer to which its handlers commit. `None` for a worker without replicated state.
    fn change_buffer(&mut self) -> Option<&mut ChangeBuffer> {
        None
    }

    /// Hashes the state of a replicated worker, as its replicas do.
    fn hash_state(&self) -> Option<StateHash> {
        None
    }

    /// Serialises that state for its replica, unless that would lose data.
    fn write_state(&self) -> Option<StoredState> {
        None
    }

    /// Gives the worker its stop signal and its linked tasks. Called before [`Self::promote`].
    fn connect(&mut self, signal: StopSignal, tasks: Tasks) {
        drop(signal);
        drop(tasks);
    }

    /// The worker has become primary and has handled no message yet. The runtime logs what it commits here.
    fn promote(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    /// The partition is about to move to another node as planned. This is the last opportunity to commit changes.
    fn hand_over(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Returns the changes that this worker's state needs to contain everything that `state` contains.
    /// [`StateMachine::snapshot`] of the same kind wrote `state` on another node. The changes are encoded as in the log.
    /// This method changes nothing, and it may take long if the states are large.
    ///
    /// The error explains why `state` can't be merged.
    ///
    /// [`StateMachine::snapshot`]: super::state_machine::StateMachine::snapshot
    fn changes_to_merge(&self, state: &[u8]) -> Result<Vec<Bytes>, MergeError> {
        let _ = state;
        Err(MergeError::Unsupported)
    }

    /// Applies one of these changes and commits it to the buffer. After an error nothing has changed.
    fn apply_change(&mut self, change: Bytes) -> Result<(), MergeError> {
        let _ = change;
        Err(MergeError::Unsupported)
    }

    /// Time at which the worker's first timer is due.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// The concurrency limit that is declared for the first timer's method.
    fn limit_of_next_timer(&self) -> Option<&'static str> {
        None
    }

    /// Name of the first timer.
    fn name_of_next_timer(&self) -> Option<Arc<str>> {
        None
    }

    /// Runs the handler of the first timer. The runtime logs what it commits.
    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        Box::pin(async { Ok(Bytes::new()) })
    }

    /// Called when the worker stops gracefully, because its partition has moved or its node is stopping.
    fn stop(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// Starts a worker. After an error, the runtime retries with a backoff.
pub type WorkerStarter =
    Arc<dyn Fn(WorkerInfo) -> BoxFuture<'static, Result<Box<dyn RunningWorker>, Failure>> + Send + Sync>;

/// A kind of worker that a node hosts.
#[derive(Clone)]
pub struct WorkerKind {
    /// Name of the kind.
    pub name: Kind,
    /// Types of the messages that it handles, with their readable names.
    pub messages: Vec<(MessageId, &'static str)>,
    /// Types of the messages that only read.
    pub queries: Vec<MessageId>,
    /// Replication mode of this kind, if it is replicated. `None`: the cluster's mode.
    pub mode: Option<Mode>,
    /// True if a state from another cluster can be merged into this one's ([`RunningWorker::changes_to_merge`]). Only replicated kinds
    /// can merge.
    pub can_merge: bool,
    /// True if casts from other nodes travel in runs, even if they can't be retried. Applies only to unreplicated
    /// kinds.
    pub streams_casts: bool,
    /// Types of the messages whose handlers have neither `async` nor a context. Their casts travel in numbered runs.
    pub self_contained: Vec<MessageId>,
    /// Name of the state's type, if the application's code computes it on each replica. The replicas then compare their states.
    pub state_type: Option<&'static str>,
    /// True if starting a worker may run the application's code.
    pub has_start: bool,
    /// Restart delays and time limits for the kind's workers.
    pub supervision: Supervision,
    /// Creates the workers of this kind.
    pub factory: WorkerFactory,
}

/// The two ways to create a worker.
#[derive(Clone)]
pub enum WorkerFactory {
    /// Each primary starts a new worker. The state is lost when that worker exits.
    Unreplicated(WorkerStarter),
    /// The worker starts with the state that the partition's replicas hold.
    Replicated(StateMachineFactory),
}

impl WorkerKind {
    /// Returns whether this is the built-in kind that runs entities.
    pub fn runs_entities(&self) -> bool {
        self.name.as_str() == entities::WORKER_KIND
    }

    /// Returns whether the state is kept on all replicas of a partition.
    pub const fn is_replicated(&self) -> bool {
        matches!(self.factory, WorkerFactory::Replicated(_))
    }
}

impl fmt::Debug for WorkerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hosted").field("kind", &self.name).finish_non_exhaustive()
    }
}

/// Two kinds that can't run on the same node. The node doesn't start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KindsError {
    /// A kind is registered twice.
    #[error("worker kind {0} is registered twice: give one of them another KIND")]
    Twice(Kind),
    /// Two kinds handle one message type.
    #[error(
        "both {first} and {second} handle the message {message:?}: each message type needs exactly one worker kind"
    )]
    Message {
        /// The message's name.
        message: &'static str,
        /// Kind that was registered first.
        first: Kind,
        /// The other kind.
        second: Kind,
    },
    /// A message type has a name that is reserved for the runtime.
    #[error("{kind} handles the message {message:?}, whose name is reserved: give the message another name")]
    Reserved {
        /// The message's name.
        message: &'static str,
        /// Kind that handles it.
        kind: Kind,
    },
}

/// Effect of handling a message twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DuplicateHandling {
    /// It takes effect twice: the worker doesn't remember messages.
    AppliedTwice,
    /// Nothing changes, because the message only reads.
    ReadOnly,
    /// It takes effect once, because the partition recognises the duplicate and returns the first reply.
    AppliedOnce,
}

/// All kinds of workers that a node hosts. Each partition runs one worker of each kind.
#[derive(Clone, Debug, Default)]
pub struct Kinds {
    kinds: Vec<WorkerKind>,
    /// Only searched and never iterated, so its order doesn't matter.
    by_message: foldhash::HashMap<MessageId, (usize, DuplicateHandling)>,
}

impl Kinds {
    /// Checks these kinds against each other and sorts them by name. The entities' kind comes last.
    pub fn new(mut kinds: Vec<WorkerKind>) -> Result<Self, KindsError> {
        kinds.shared_sort_by(|a, b| (a.runs_entities(), &a.name).cmp(&(b.runs_entities(), &b.name)));
        if let Some(pair) = kinds.windows(2).find(|pair| pair[0].name == pair[1].name) {
            return Err(KindsError::Twice(pair[0].name.clone()));
        }

        let mut by_message = foldhash::HashMap::default();
        for (at, worker_kind) in kinds.iter().enumerate() {
            for (id, message) in &worker_kind.messages {
                let handling = match &worker_kind.factory {
                    _ if worker_kind.queries.contains(id) => DuplicateHandling::ReadOnly,
                    WorkerFactory::Unreplicated(_) => DuplicateHandling::AppliedTwice,
                    WorkerFactory::Replicated(_) => DuplicateHandling::AppliedOnce,
                };
                if *id == SessionControl::message() || *id == merging::message_id() {
                    return Err(KindsError::Reserved { message, kind: worker_kind.name.clone() });
                }
                if let Some((first, _)) = by_message.insert(*id, (at, handling)).filter(|first| first.0 != at)
                {
                    let first = kinds[first].name.clone();
                    let second = worker_kind.name.clone();
                    return Err(KindsError::Message { message, first, second });
                }
            }
        }

        // A message about sessions concerns the whole partition, so any replicated worker can receive it.
        if let Some(first) = kinds.iter().position(WorkerKind::is_replicated) {
            by_message.insert(SessionControl::message(), (first, DuplicateHandling::ReadOnly));
        }
        Ok(Self { kinds, by_message })
    }

    /// The kinds, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &WorkerKind> {
        self.kinds.iter()
    }

    /// The replicated kinds, each with its own replication mode if it has one.
    pub fn modes(&self) -> Vec<(Kind, Option<Mode>)> {
        let replicated = self.kinds.iter().filter(|worker_kind| worker_kind.is_replicated());
        replicated.map(|worker_kind| (worker_kind.name.clone(), worker_kind.mode)).collect()
    }

    /// The replicated kinds that can't merge their states after a split of the cluster.
    pub fn unmergeable(&self) -> impl Iterator<Item = &Kind> {
        let kinds =
            self.kinds.iter().filter(|worker_kind| worker_kind.is_replicated() && !worker_kind.can_merge);
        kinds.map(|worker_kind| &worker_kind.name)
    }

    /// Index in [`Self::iter`] of the kind with this name, if it can merge.
    pub fn mergeable_index(&self, kind: &Kind) -> Option<usize> {
        self.kinds.iter().position(|worker_kind| {
            worker_kind.can_merge && worker_kind.is_replicated() && worker_kind.name == *kind
        })
    }

    /// Index in [`Self::iter`] of the kind that handles a message.
    #[inline]
    pub fn index_for(&self, message: MessageId) -> Option<usize> {
        self.find(message).map(|(kind, _)| *kind)
    }

    /// Returns the results of [`Self::index_for`] and [`Self::known_handling`] with one search.
    #[inline]
    pub(crate) fn lookup(&self, message: MessageId) -> Option<(usize, DuplicateHandling)> {
        self.find(message).copied()
    }

    /// Effect of handling the message twice, if a kind of this node handles it.
    pub fn known_handling(&self, message: MessageId) -> Option<DuplicateHandling> {
        self.find(message).map(|(_, handling)| *handling)
    }

    #[inline]
    fn find(&self, message: MessageId) -> Option<&(usize, DuplicateHandling)> {
        self.by_message.get(&message).or_else(|| self.find_moved(message))
    }

    #[cold]
    fn find_moved(&self, message: MessageId) -> Option<&(usize, DuplicateHandling)> {
        let moved = message.find_moved(self.kinds.iter().flat_map(|kind| &kind.messages).copied())?;
        self.by_message.get(&moved)
    }

    /// Number of kinds.
    pub fn len(&self) -> usize {
        self.kinds.len()
    }

    /// Returns whether the node hosts no kind.
    pub fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }
}

/// The kinds of workers that a node hosts, for each group of partitions.
#[derive(Clone, Debug, Default)]
pub struct KindsByGroup {
    /// Kinds of the users' partitions.
    pub users: Kinds,
    /// Kinds of the partitions that hold names.
    pub names: Kinds,
}

impl KindsByGroup {
    /// The kinds of one group.
    pub const fn of(&self, group: GroupId) -> &Kinds {
        match group {
            GroupId::Users => &self.users,
            GroupId::Names => &self.names,
        }
    }
}
