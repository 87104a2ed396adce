//! Finds the primary that serves a key, on this node or another, and returns its reply.
//!
//! ```text
//!  call ─▶ routing table ─┬─ primary is here ─▶ worker slot ─▶ mailbox ───────────────────────┐
//!                         └─ elsewhere ─▶ data lane ─▶ worker slot of that node ─▶ mailbox ───┴─▶ reply
//!                               ▲                                       │
//!                               └── Stale, NotReady: wait for a newer snapshot, send again, within the deadline
//! ```
//!
//! A reference to a plain worker on this node skips the routing table; see [`local_worker`].
//!
//! A new snapshot replaces the whole table. A request carries the fence that its sender knows, and the receiver checks
//! it. So an outdated table never leads to a reply from the wrong worker.
//!
//! A message that a replicated worker must apply only once carries an identity, by which its partition recognises a
//! duplicate ([`client_session`]). [`retry`] decides when any call is retried.

mod actor;
mod attempt;
pub(crate) mod call;
mod casts;
mod client_session;
mod counting;
#[cfg(feature = "testing")]
mod explored;
mod keyed_call;
mod local_call;
mod local_worker;
mod options;
mod received_runs;
mod receiving;
mod released_keys;
mod restores;
mod retry;
mod state_transfer;
mod unregistered;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_core::MonotonicTime;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{Epoch, Kind, NodeBoot, PartitionId, Version};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::routing::RoutingTable;

pub use self::actor::{RouterActor, RouterMsg};
pub(crate) use self::attempt::call_error_of;
use self::call::Call;
pub use self::call::Target;
pub use self::casts::Cast;
use self::casts::Casts;
use self::client_session::ClientSessions;
pub use self::keyed_call::KeyedMessage;
pub(crate) use self::local_call::FailedLocalCall;
pub use self::local_call::{LocalCall, LocalRequest};
pub use self::local_worker::{WorkerRetry, WorkerRoute};
pub use self::options::{CallOptions, IdempotencyKey, key_of_client};
use self::received_runs::ReceivedRuns;
use self::released_keys::ReleasedKeys;
pub use self::state_transfer::StateTransferReport;
use self::state_transfer::StateTransfers;
use self::unregistered::Unregistered;
use super::worker_table::WorkerTable;
use crate::calls::call_durations::CallDurations;
use crate::calls::call_ids::CallIds;
use crate::calls::local_reply::SharedTimer;
use crate::calls::outcomes::CallOutcomes;
use crate::calls::worker::KindsByGroup;
use crate::cluster::lease_guard::LeaseGuard;
use crate::opaque::Opaque;
use crate::replication::EpochReleaser;
use crate::transport::{Service, Transport};
use crate::{codec, watch};
use std::sync::OnceLock;
use tokio::sync::Semaphore;

/// Type of the request for a partition's [`RunningWorkers`]. The value is arbitrary, but must never change.
const LIST_WORKERS: MessageId = MessageId(0x7475_6d65_6e2e_6c77);

/// The workers that serve a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunningWorkers {
    /// The primary.
    pub node: NodeBoot,
    /// Epoch under which they serve.
    pub epoch: Epoch,
    /// Their kinds.
    pub kinds: Vec<Kind>,
}

/// Sends messages to the workers of all partitions. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    shared: Arc<Opaque<RouterParts>>,
}

struct RouterParts {
    me: NodeBoot,
    routing_table: ArcSwap<RoutingTable>,
    /// Incremented after each change of the routing table. It invalidates each [`WorkerRoute`].
    table_changes: AtomicU32,
    version: watch::Sender<Version>,
    worker_table: WorkerTable,
    /// Set when the node starts.
    epoch_releaser: OnceLock<EpochReleaser>,
    /// One for each partition that copies its state for a backup. More would only take threads from the application.
    copy_turns: Arc<Semaphore>,
    kinds: KindsByGroup,
    lease_guard: LeaseGuard,
    transport: Transport,
    client_sessions: ClientSessions,
    state_transfers: StateTransfers,
    casts: Casts,
    received_runs: ReceivedRuns,
    durations: CallDurations,
    outcomes: Arc<CallOutcomes>,
    timer: SharedTimer,
    call_ids: CallIds,
    unregistered: Unregistered,
    released_keys: ReleasedKeys,
}

impl Router {
    /// Creates a router without a snapshot. It serves the calls of other nodes immediately.
    pub fn new(
        me: NodeBoot,
        worker_table: WorkerTable,
        kinds: KindsByGroup,
        lease_guard: LeaseGuard,
        transport: Transport,
    ) -> Self {
        let shared = RouterParts {
            call_ids: CallIds::new(&me, lease_guard.actor_tracker(), &transport),
            casts: Casts::new(Arc::clone(lease_guard.actor_tracker().queue_budget())),
            me,
            timer: SharedTimer::new(transport.control_runtime()),
            routing_table: ArcSwap::default(),
            table_changes: AtomicU32::new(1),
            version: watch::Sender::new(Version::ZERO),
            worker_table,
            epoch_releaser: OnceLock::new(),
            copy_turns: Arc::new(Semaphore::new(1)),
            kinds,
            lease_guard,
            transport,
            client_sessions: ClientSessions::default(),
            state_transfers: StateTransfers::default(),
            received_runs: ReceivedRuns::default(),
            durations: CallDurations::default(),
            outcomes: Arc::new(CallOutcomes::new()),
            unregistered: Unregistered::new(),
            released_keys: ReleasedKeys::default(),
        };
        let router = Self { shared: Arc::new(shared) };

        router.shared.call_ids.serve();
        router.shared.transport.serve(Service::Partition, Arc::new(router.clone()));
        router.shared.transport.serve_bulk(Service::Partition, Arc::new(router.clone()));
        router
    }

    /// Returns whether this node has a kind of worker with this name.
    pub fn has_worker_kind(&self, name: &str) -> bool {
        self.shared.kinds.users.iter().any(|kind| kind.name.as_str() == name)
    }

    /// The current routing table.
    pub fn routing_table(&self) -> arc_swap::Guard<Arc<RoutingTable>> {
        self.shared.routing_table.load()
    }

    /// Receives the version of the routing table on every change.
    pub fn versions(&self) -> watch::Receiver<Version> {
        self.shared.version.subscribe()
    }

    /// The node on which it runs.
    pub fn own_node(&self) -> &NodeBoot {
        &self.shared.me
    }

    /// Replaces the routing table by that of `snapshot`, unless the current one is as new.
    fn update_table(&self, snapshot: &Snapshot) {
        if snapshot.version <= self.shared.routing_table.load().version() {
            return;
        }
        self.shared.unregistered.handle_snapshot(snapshot);
        self.shared.lease_guard.actor_tracker().callers().forget_returned(snapshot);
        self.store_table(RoutingTable::new(snapshot));
        self.shared.version.send_replace(snapshot.version);
    }

    fn store_table(&self, table: RoutingTable) {
        self.shared.routing_table.store(Arc::new(table));
        self.shared.table_changes.fetch_add(1, Ordering::Release);
    }

    fn clear(&self) {
        self.store_table(RoutingTable::default());
        // Session ids belong to one cluster, and the next cluster starts its own. Because the table is empty now, no
        // later call opens a session in the previous cluster. A session that is still opening there is closed before it
        // gets its id.
        self.shared.client_sessions.end_all();
        self.shared.version.send_replace(Version::ZERO);
    }

    /// Calls the worker that serves `key` in the users' group.
    ///
    /// # Errors
    /// See [`CallError`]: each variant states what to do next, and whether anything may have changed.
    #[inline]
    pub fn call<'a>(
        &'a self,
        key: &'a [u8],
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        self.call_target(Target::Key(key), message, body, options, None)
    }

    /// Like [`Self::call`]. If the worker is replicated, it also stores in `position` the position of the last log entry
    /// on which the reply depends.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn call_with_position<'a>(
        &'a self,
        key: &'a [u8],
        message: MessageId,
        body: Bytes,
        options: CallOptions,
        position: &'a Mutex<LogPosition>,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        self.call_target(Target::Key(key), message, body, options, Some(position))
    }

    /// Calls the worker of a partition.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn call_partition(
        &self,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> impl Future<Output = Reply> + Send + use<'_> {
        self.call_target(Target::Partition(partition), message, body, options, None)
    }

    /// Like [`Self::call_with_position`], for the worker of a partition.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub fn call_partition_with_position<'a>(
        &'a self,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
        position: &'a Mutex<LogPosition>,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        self.call_target(Target::Partition(partition), message, body, options, Some(position))
    }

    /// Like [`Self::call_with_position`], for any target.
    ///
    /// # Errors
    /// As [`Self::call`].
    #[inline(always)]
    pub fn call_target<'a>(
        &'a self,
        target: Target<'a>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
        position: Option<&'a Mutex<LogPosition>>,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        self.execute(self.new_call(target, message, body, options, position))
    }

    #[inline(always)]
    fn new_call<'a>(
        &self,
        target: Target<'a>,
        message: MessageId,
        body: Bytes,
        options: CallOptions,
        position: Option<&'a Mutex<LogPosition>>,
    ) -> Call<'a> {
        Call { target, message, body, options, position, key_details: None, number: None }
    }

    /// Durations of the calls that the application has made on this node.
    pub fn durations(&self) -> &CallDurations {
        &self.shared.durations
    }

    /// Outcomes of the calls that the application has made on this node, also those to children and hosted actors.
    pub fn outcomes(&self) -> &Arc<CallOutcomes> {
        &self.shared.outcomes
    }

    /// Requests the list of running workers from a partition's primary. Returns their epoch and kinds.
    ///
    /// # Errors
    /// [`CallError::NotReady`]: no worker ran within this time. Otherwise as [`Self::call`].
    pub fn running_workers(
        &self,
        partition: PartitionId,
        within: Duration,
    ) -> BoxFuture<'_, Result<RunningWorkers, CallError>> {
        Box::pin(async move {
            let options = CallOptions { within, idempotent: true, idempotency_key: None };
            let reply = self.call_partition(partition, LIST_WORKERS, Bytes::new(), options).await?;
            codec::decode(&reply, reply.len()).map_err(|err| CallError::Rejected(err.to_string().into()))
        })
    }

    fn now(&self) -> MonotonicTime {
        self.shared.lease_guard.now()
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Router(version {})", self.routing_table().version())
    }
}
