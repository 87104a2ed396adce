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
//!
//! [`Router`] is the handle, and sends calls. Its other parts have their own types, with private fields:
//!
//! | Part | Task |
//! |---|---|
//! | [`Routes`] | Keeps the routing table |
//! | [`KnownKinds`] | Knows the kind of each message type, and what a duplicate would do |
//! | [`Receiver`] | Checks the fence and the lease, and delivers messages to this node's workers. It can't send calls |
//! | [`ClientSessions`] | Numbers the requests to replicated workers |
//! | [`Casts`] | Keeps the queues of casts, which a `LineSender` empties |
//! | [`StateSender`], [`StateReceiver`] | Transfer the states of a previous cluster |

mod actor;
mod attempt;
pub(crate) mod call;
mod casts;
mod client_session;
mod counting;
#[cfg(feature = "testing")]
mod explored;
mod keyed_call;
mod known_kinds;
mod local_call;
mod local_worker;
mod options;
mod received_runs;
mod receiving;
mod released_keys;
mod restores;
mod retry;
mod routes;
mod state_transfer;
mod unregistered;

use std::sync::Arc;
use std::time::Duration;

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
pub use self::casts::Cast;
use self::casts::Casts;
use self::client_session::ClientSessions;
pub use self::keyed_call::KeyedMessage;
use self::known_kinds::KnownKinds;
pub(crate) use self::local_call::FailedLocalCall;
pub use self::local_call::{LocalCall, LocalRequest};
pub use self::local_worker::{WorkerRetry, WorkerRoute};
pub use self::options::{CallOptions, IdempotencyKey, key_of_client};
use self::receiving::Receiver;
pub use self::released_keys::DerivedKeys;
use self::released_keys::ReleasedKeys;
use self::routes::Routes;
pub use self::routes::Target;
pub use self::state_transfer::StateTransferReport;
use self::state_transfer::{StateReceiver, StateSender};
use super::worker_table::WorkerTable;
use crate::calls::call_durations::CallDurations;
use crate::calls::call_ids::CallIds;
use crate::calls::local_reply::SharedTimer;
use crate::calls::outcomes::CallOutcomes;
use crate::calls::worker::KindsByGroup;
use crate::calls::{StateMachine, WorkerFactory};
use crate::cluster::lease_guard::LeaseGuard;
use crate::opaque::Opaque;
use crate::replication::EpochReleaser;
use crate::transport::{Service, Transport};
use crate::{codec, watch};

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
    worker_table: WorkerTable,
    lease_guard: LeaseGuard,
    transport: Transport,
    routes: Arc<Routes>,
    kinds: KnownKinds,
    receiver: Arc<Receiver>,
    client_sessions: ClientSessions,
    state_sender: StateSender,
    casts: Casts,
    durations: CallDurations,
    outcomes: Arc<CallOutcomes>,
    timer: SharedTimer,
    call_ids: CallIds,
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
        let routes = Arc::new(Routes::new());
        let receiver = Arc::new(Receiver::new(
            me.clone(),
            Arc::clone(&routes),
            kinds.clone(),
            worker_table.clone(),
            lease_guard.clone(),
        ));
        let shared = RouterParts {
            call_ids: CallIds::new(&me, lease_guard.actor_tracker(), &transport),
            casts: Casts::new(Arc::clone(lease_guard.actor_tracker().queue_budget())),
            timer: SharedTimer::new(transport.control_runtime()),
            state_sender: StateSender::new(
                me.clone(),
                Arc::clone(&routes),
                Arc::clone(&receiver),
                transport.clone(),
                worker_table.merge_counters().clone(),
            ),
            me,
            worker_table,
            lease_guard,
            transport,
            routes,
            kinds: KnownKinds::new(kinds),
            receiver: Arc::clone(&receiver),
            client_sessions: ClientSessions::default(),
            durations: CallDurations::default(),
            outcomes: Arc::new(CallOutcomes::new()),
            released_keys: ReleasedKeys::default(),
        };

        shared.call_ids.serve();
        shared.transport.serve(Service::Partition, Arc::<Receiver>::clone(&receiver));
        shared.transport.serve_bulk(Service::Partition, Arc::new(StateReceiver::new(receiver)));
        Self { shared: Arc::new(shared) }
    }

    /// Returns whether this node has a kind of worker with this name.
    pub fn has_worker_kind(&self, name: &str) -> bool {
        self.shared.kinds.users().iter().any(|kind| kind.name.as_str() == name)
    }

    /// The current routing table.
    pub fn routing_table(&self) -> arc_swap::Guard<Arc<RoutingTable>> {
        self.shared.routes.table()
    }

    /// Receives the version of the routing table on every change.
    pub fn versions(&self) -> watch::Receiver<Version> {
        self.shared.routes.versions()
    }

    /// The node on which it runs.
    pub fn own_node(&self) -> &NodeBoot {
        &self.shared.me
    }

    /// Replaces the routing table by that of `snapshot`, unless the current one is as new.
    fn update_table(&self, snapshot: &Snapshot) {
        if snapshot.version <= self.shared.routes.table().version() {
            return;
        }
        self.shared.kinds.handle_snapshot(snapshot);
        self.shared.lease_guard.actor_tracker().callers().forget_returned(snapshot);
        self.shared.routes.replace(RoutingTable::new(snapshot));
        self.shared.routes.announce(snapshot.version);
    }

    fn clear(&self) {
        self.shared.routes.replace(RoutingTable::default());
        // Session ids belong to one cluster, and the next cluster starts its own. Because the table is empty now, no
        // later call opens a session in the previous cluster. A session that is still opening there is closed before it
        // gets its id.
        self.shared.client_sessions.end_all();
        self.shared.routes.announce(Version::ZERO);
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
        Call { target, message, body, options, position, key_details: None, digest: None, number: None }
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

    /// Creates an empty state of a replicated kind, which belongs to no partition.
    pub fn detached_state(&self, kind: &Kind) -> Option<Box<dyn StateMachine>> {
        match &self.shared.kinds.users().iter().find(|hosted| hosted.name == *kind)?.factory {
            WorkerFactory::Replicated(create) => Some(create()),
            WorkerFactory::Unreplicated(_) => None,
        }
    }

    /// Sends these states to the primaries of their partitions in the present cluster and waits until they are merged.
    /// [`Replication::export_states`](crate::replication::Replication::export_states) wrote them in a cluster that
    /// this node left. A state counts as merged once its changes are as durable as the replication mode promises.
    ///
    /// Each state is retried until it is merged, so this may never return; drop the future when the node stops. A state
    /// that a primary rejects permanently is dropped, with an error in the log. That happens if its kind doesn't merge
    /// there, if it is unreadable, if `merge` panics, or if the partition doesn't exist. Both clusters must have the
    /// same number of partitions and the same partitioner.
    pub async fn transfer_states(&self, states: Vec<(PartitionId, Kind, Bytes)>) -> StateTransferReport {
        self.shared.state_sender.transfer_states(states).await
    }

    /// Sets the function that releases an epoch. Called once the node has started.
    pub(crate) fn set_epoch_releaser(&self, releaser: EpochReleaser) {
        self.shared.receiver.backups().set_epoch_releaser(releaser);
    }

    /// Closes the sessions without callers, so that the primaries can forget them.
    pub fn end_sessions(&self) {
        self.shared.client_sessions.close_unused(self);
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
