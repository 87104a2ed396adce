//! The runtime's view of a replicated worker: its state on every replica, and the changes that it commits in a handler.
//!
//! ```text
//!  every replica  log ─▶ StateMachine::apply                     snapshot ◀─▶ restore
//!  primary        message ─▶ RunningWorker::handle ─ commit ─▶ ChangeBuffer ─▶ log ─▶ the other replicas
//! ```

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_core::encoding::{Encoding, StateHash};
use tumen_core::ids::PartitionId;
use tumen_core::partitions::entry::{Change, Changes, KindId, TooManyChanges};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::transaction::Transaction;
use tumen_core::table::{Part, Payload};

use super::errors::MachineError;
use super::worker::{RunningWorker, WorkerInfo};
use crate::table::Table;

/// A replicated worker's state on one replica of a partition. On the primary it becomes a [`RunningWorker`].
pub trait StateMachine: Any + Send {
    /// Applies a change that another instance of the same worker committed. An error means that the bytes are
    /// unreadable: the replica is damaged, or the nodes run different programs.
    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError>;

    /// Applies all changes of one log entry. After an error none of them is applied. Only a machine that overrides this
    /// method can read changes with field names.
    fn apply_all(&mut self, changes: &[Change]) -> Result<Completeness, MachineError> {
        for change in changes {
            match change.encoding {
                Encoding::Positional => self.apply(&change.payload.bytes())?,
                Encoding::Named => return Err(MachineError::NamedEncoding),
            }
        }
        Ok(Completeness::Complete)
    }

    /// Creates another worker with the same state. Later changes of one don't affect the other.
    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError>;

    /// Serialises the whole state.
    fn snapshot(&self) -> Result<Bytes, MachineError>;

    /// Replaces the state by a snapshot of [`Self::snapshot`]. After an error nothing has changed.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError>;

    /// Serialises the whole state for the store and for other replicas.
    fn write_state(&self) -> Result<StoredState, MachineError> {
        Ok(StoredState { format: None, bytes: self.snapshot()? })
    }

    /// Hashes the state, without the data from another version that this program only preserves.
    fn hash(&self) -> Result<StateHash, MachineError> {
        Ok(StateHash::of_bytes(&self.snapshot()?))
    }

    /// Returns why the worker would reject every change, if it would.
    fn write_obstacle(&self) -> Option<String> {
        None
    }

    /// Replaces the state by what [`Self::write_state`] wrote on any node. After an error nothing has changed.
    fn read_state(&mut self, state: &StoredState) -> Result<Completeness, MachineError> {
        match state.format {
            None => self.restore(&state.bytes).map(|()| Completeness::Complete),
            Some(_) => Err(MachineError::NewerFormat),
        }
    }

    /// Returns whether [`Self::write_state`] may fail with [`MachineError::NoReadBack`], because the state has a user's type.
    fn may_become_unreadable(&self) -> bool {
        false
    }

    /// Returns an earlier state and all changes since, if [`Self::write_state`] would lose data that another version
    /// wrote. State snapshots then contain these instead.
    fn replay(&self) -> Option<(&StoredState, &[Change])> {
        None
    }

    /// Returns the changes with field names that were applied, but that the state doesn't reflect yet. State snapshots
    /// contain them after the state.
    fn pending_changes(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Offers the replica's table to the machine. A machine that keeps its state in a part of the table returns that
    /// part. The replica then applies the machine's changes to the table directly. The primary's worker is then not a
    /// fork, but a new machine that sees the table as of the end of the log.
    fn attach_to_table(&mut self, table: &Table) -> Option<Part> {
        let _ = table;
        None
    }

    /// From now on this machine holds the state of a replica up to the commit index. It is no longer a fork that runs
    /// ahead.
    fn attach_to_replica(&mut self, partition: PartitionId) {
        let _ = partition;
    }

    /// The state now contains all entries up to `position`, and all of them are committed. Called only for the machine
    /// of a replica.
    fn handle_committed(&mut self, position: LogPosition) {
        let _ = position;
    }

    /// Handles a read-only message. Rejects all other messages.
    fn query(&self, message: MessageId, body: Bytes) -> Reply;

    /// Turns this machine into the primary's worker, which handles messages and commits its changes to `changes`.
    fn into_worker(self: Box<Self>, worker_info: WorkerInfo, changes: ChangeBuffer)
    -> Box<dyn RunningWorker>;
}

/// Whether the program could read everything that another node wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    /// It read everything.
    Complete,
    /// It skipped fields that it doesn't know, because another version of the program wrote them.
    Partial,
}

/// The serialised state of one worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredState {
    /// Format of the bytes. `None`: the first format, from [`StateMachine::snapshot`].
    pub format: Option<StateFormat>,
    /// The bytes.
    pub bytes: Bytes,
}

/// Format of a worker's serialised state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateFormat {
    /// Version of the state's type, as the worker numbers them.
    pub version: u32,
    /// Encoding of its fields.
    pub encoding: Encoding,
}

/// Creates a replicated worker with an empty state. The result is the same on every replica.
pub type StateMachineFactory = Arc<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>;

/// Waits until changes are durable as the replication mode promises.
pub trait DurableLog: Send + Sync + 'static {
    /// Logs these changes of the current request and waits until they are durable.
    ///
    /// # Errors
    /// This replica is no longer primary, or too few other replicas are available.
    fn make_durable(&self, changes: Changes) -> BoxFuture<'_, Result<(), CallError>>;

    /// Checks that there is capacity for the partition to grow.
    ///
    /// # Errors
    ///
    /// One of the partition's replicas is on a node that has run out of capacity.
    fn check_capacity(&self) -> Result<(), CallError> {
        Ok(())
    }

    /// Returns the [floor of numbers](tumen_core::cluster::configuration::FLOOR_KEY).
    fn number_floor(&self) -> u64 {
        0
    }
}

/// Collects the changes of one worker until they are logged.
#[derive(Clone)]
pub struct ChangeBuffer {
    kind: KindId,
    changes: Changes,
    log: Arc<dyn DurableLog>,
}

impl ChangeBuffer {
    /// Creates the buffer of the worker that log entries name by this id.
    pub fn new(kind: impl Into<KindId>, log: Arc<dyn DurableLog>) -> Self {
        Self { kind: kind.into(), changes: Changes::default(), log }
    }

    /// See [`DurableLog::number_floor`].
    pub fn number_floor(&self) -> u64 {
        self.log.number_floor()
    }

    /// See [`DurableLog::check_capacity`].
    pub fn check_capacity(&self) -> Result<(), CallError> {
        self.log.check_capacity()
    }

    /// Adds one change without field names and calls `apply`.
    ///
    /// If `apply` panics, the change isn't added. In the log it would make every other replica panic too.
    pub fn commit(&mut self, change: Bytes, apply: impl FnOnce()) -> Result<(), TooManyChanges> {
        self.commit_in(Encoding::Positional, change, apply)
    }

    /// Like [`Self::commit`], with a given encoding.
    pub fn commit_in(
        &mut self,
        encoding: Encoding,
        bytes: Bytes,
        apply: impl FnOnce(),
    ) -> Result<(), TooManyChanges> {
        if !self.changes.has_capacity(bytes.len()) {
            return Err(TooManyChanges);
        }
        apply();
        self.changes.push_change(Change {
            kind: self.kind.clone(),
            encoding,
            payload: Payload::Encoded(bytes),
        })
    }

    /// Begins a transaction on the table. Its writes are deducted from the byte budget `room`.
    #[inline]
    pub fn begin<'a>(&'a self, room: &'a mut usize) -> Transaction<'a> {
        Transaction::begin(&self.kind, room)
    }

    /// Adds the changes of a transaction from `begin`.
    #[inline]
    pub fn append(&mut self, changes: Changes) -> Result<(), TooManyChanges> {
        self.changes.append(changes)
    }

    /// Removes and returns the changes since the last call.
    pub fn take(&mut self) -> Changes {
        std::mem::take(&mut self.changes)
    }

    /// Waits until all changes committed so far, earlier requests included, are durable as the replication mode
    /// promises.
    pub async fn wait_until_durable(&mut self) -> Result<(), CallError> {
        let changes = self.take();
        let log = Arc::clone(&self.log);
        log.make_durable(changes).await
    }
}

impl fmt::Debug for ChangeBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").field("kind", &self.kind).finish_non_exhaustive()
    }
}
