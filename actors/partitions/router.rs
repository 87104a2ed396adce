//! Finds the primary that serves a key, on this node or another, and returns its reply.
//!
//! ```text
//!  call ─▶ routing table ─┬─ primary is here ─▶ worker slot ─▶ mailbox ───────────────────────┐
//!                         └─ elsewhere ─▶ data lane ─▶ worker slot of that node ─▶ mailbox ───┴─▶ reply
//!                               ▲                                       │
//!                               └── Stale, NotReady: wait for a newer snapshot, send again, within the deadline
//! ```
//!
//! A new snapshot replaces the whole table. A request carries the fence that its sender knows, and the receiver checks
//! it. So an outdated table never leads to a reply from the wrong worker.
//!
//! A message that a replicated worker must apply only once carries an identity, by which its partition recognises a
//! repetition ([`client_session`]). [`retry`] decides for all calls when they are sent again.

mod client_session;
mod keyed_call;
mod restores;
mod retry;
mod state_transfer;
mod unregistered;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use foldhash::HashMapExt;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep_until};
use tumen_core::Moment;
use tumen_core::call_chain::{CHAINED, CallChain, worker_label};
use tumen_core::cluster::restore;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::entities::events::WATCH;
use tumen_core::entities::mail::requests::DELIVER;
use tumen_core::ids::{Epoch, GroupId, Kind, NodeBoot, NodeName, PartitionId, Version};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::{KeyDigest, KeyLenError, LogPosition, RequestIdentity};
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, Header, MessageId, Reply};
use tumen_core::partitions::routing::{RouteError, RoutingTable};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::partitions::session::keys::WITH_NOTE;

use self::client_session::{ClientSessions, NumberedSlot};
use self::keyed_call::KeyDetails;
pub use self::keyed_call::KeyedMessage;
use self::retry::RetryPolicy;
pub use self::state_transfer::StateTransferReport;
use self::state_transfer::StateTransfers;
use self::unregistered::{DESCRIBE, Unregistered};
use super::call_durations::{CallDurations, Outcome};
use super::delivery::{self, AttemptOutcome, Delivery};
use super::lease_guard::LeaseGuard;
use super::request_counters::BatchCounters;
use super::worker::{DuplicateHandling, KindsByGroup};
use super::worker_table::{WorkerSlot, WorkerTable};
use crate::trace::{self, Step};
use crate::transport::{Deadline, IncomingRequest, LaneError, Serve, Service, Transport};
use crate::upkeep;
use crate::watch;
use crate::{call_chain, codec};

/// Interval at which client sessions are acknowledged and expired.
const TICK_EVERY: Duration = Duration::from_secs(1);

/// Number of workers for which the lists of one read are sized at first.
const WORKERS_USUAL: usize = 64;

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

/// Options of a call.
#[derive(Clone, Copy, Debug)]
pub struct CallOptions {
    /// Maximum wait of the caller, over all tries together. Default 5 s.
    pub within: Duration,
    /// True if the message may be handled twice without harm. Then the router also sends it again after a try that may
    /// have been handled, for example if the node died. The router always repeats messages to replicated workers,
    /// because these recognise a repetition and apply it once.
    pub idempotent: bool,
    /// Key by which a replicated worker detects duplicates, from whichever node they come. Without a key it still
    /// detects the repetitions that this node's router sends.
    pub idempotency_key: Option<IdempotencyKey>,
}

impl Default for CallOptions {
    fn default() -> Self {
        Self { within: Duration::from_secs(5), idempotent: false, idempotency_key: None }
    }
}

/// A name that the sender chooses for one message. The worker applies messages with the same key once and returns the
/// first reply to each of them. It remembers a key for at least an hour. A different message with the same key is
/// refused. A key belongs to one entity, or to one kind of worker and one key of a call: others may use it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// Stored as bytes, because the alignment of a `u128` would enlarge the future of every call.
pub struct IdempotencyKey([u8; 16]);

impl IdempotencyKey {
    /// Creates a key from 1 to 255 bytes.
    ///
    /// # Errors
    /// The key is empty or longer than 255 bytes.
    pub fn new(key: impl AsRef<[u8]>) -> Result<Self, KeyLenError> {
        Ok(Self(KeyDigest::of(key.as_ref())?.0.to_le_bytes()))
    }

    const fn digest(self) -> KeyDigest {
        KeyDigest(u128::from_le_bytes(self.0))
    }
}

/// Sends messages to the workers of all partitions. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    shared: Arc<Shared>,
}

struct Shared {
    me: NodeBoot,
    routing_table: ArcSwap<RoutingTable>,
    version: watch::Sender<Version>,
    worker_table: WorkerTable,
    kinds: KindsByGroup,
    lease_guard: LeaseGuard,
    transport: Transport,
    client_sessions: ClientSessions,
    state_transfers: StateTransfers,
    durations: CallDurations,
    unregistered: Unregistered,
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
        let shared = Shared {
            me,
            routing_table: ArcSwap::default(),
            version: watch::Sender::new(Version::ZERO),
            worker_table,
            kinds,
            lease_guard,
            transport,
            client_sessions: ClientSessions::default(),
            state_transfers: StateTransfers::default(),
            durations: CallDurations::default(),
            unregistered: Unregistered::new(),
        };
        let router = Self { shared: Arc::new(shared) };
        router.shared.transport.serve(Service::Partition, Arc::new(router.clone()));
        router.shared.transport.serve_bulk(Service::Partition, Arc::new(router.clone()));
        router
    }

    /// The current routing table.
    pub fn routing_table(&self) -> arc_swap::Guard<Arc<RoutingTable>> {
        self.shared.routing_table.load()
    }

    /// The current routing table, for readers that keep an [`arc_swap::Cache`] of it.
    pub fn shared_routing_table(&self) -> &ArcSwap<RoutingTable> {
        &self.shared.routing_table
    }

    /// Receives the version of the routing table on every change.
    pub fn versions(&self) -> watch::Receiver<Version> {
        self.shared.version.subscribe()
    }

    /// Replaces the routing table by that of `snapshot`, unless the current one is as new.
    fn update_table(&self, snapshot: &Snapshot) {
        if snapshot.version <= self.shared.routing_table.load().version() {
            return;
        }
        self.shared.unregistered.handle_snapshot(snapshot);
        self.shared.routing_table.store(Arc::new(RoutingTable::new(snapshot)));
        self.shared.version.send_replace(snapshot.version);
    }

    fn clear(&self) {
        self.shared.routing_table.store(Arc::default());
        // Session ids belong to one cluster, and the next cluster starts its own. Because the table is empty now, no later
        // call opens a session in the former cluster. A session that is still opening there ends before it has its id.
        self.shared.client_sessions.end_all();
        self.shared.version.send_replace(Version::ZERO);
    }

    /// Calls the worker that serves `key` in the users' group.
    ///
    /// # Errors
    /// See [`CallError`]: each variant says what to do next, and whether anything may have changed.
    #[inline]
    pub fn call<'a>(
        &'a self,
        key: &'a [u8],
        message: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        self.execute(Call {
            target: Target::Key(key),
            message,
            body,
            options,
            position: None,
            key_details: None,
            began_without_old_nodes: self.is_without_old_nodes(),
        })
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
        self.execute(Call {
            target: Target::Key(key),
            message,
            body,
            options,
            position: Some(position),
            key_details: None,
            began_without_old_nodes: self.is_without_old_nodes(),
        })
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
        self.execute(Call {
            target: Target::Partition(partition),
            message,
            body,
            options,
            position: None,
            key_details: None,
            began_without_old_nodes: self.is_without_old_nodes(),
        })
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
        self.execute(Call {
            target: Target::Partition(partition),
            message,
            body,
            options,
            position: Some(position),
            key_details: None,
            began_without_old_nodes: self.is_without_old_nodes(),
        })
    }

    /// Durations of the calls that the application has made on this node.
    pub fn durations(&self) -> &CallDurations {
        &self.shared.durations
    }

    #[inline]
    fn execute<'a>(&'a self, call: Call<'a>) -> impl Future<Output = Reply> + Send + use<'a> {
        let needs_span = trace::is_enabled() && call.is_from_application();
        self.run_call(call, needs_span)
    }

    fn run_call_in_span<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Reply> {
        let partition = self.partition_of_target(&call.target).map(|id| id.to_string()).unwrap_or_default();
        let outcome = |reply: &Reply| Outcome::of(reply.as_ref().err());
        call_chain::traced((Step::Call, &partition), None, self.run_call(call, false), outcome)
    }

    /// Sends a call until it ends. A thousand concurrent calls must fit into a core's cache, so their future is kept
    /// small: this is no `async fn`, which would store its arguments twice, and the rare paths are boxed.
    #[expect(clippy::manual_async_fn, reason = "see above: it makes the future smaller")]
    #[inline]
    fn run_call<'a>(
        &'a self,
        call: Call<'a>,
        needs_span: bool,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        async move {
            if needs_span {
                return self.run_call_in_span(call).await;
            }
            let deadline = Deadline::after(call.options.within);
            let mut progress = self.begin_call(&call, deadline);
            poll_fn(|cx| self.poll_call(&call, deadline, &mut progress, cx)).await
        }
    }

    /// Sends the first try, unless the call has to wait for something.
    fn begin_call<'a>(&'a self, call: &'a Call<'a>, deadline: Deadline) -> CallProgress<'a> {
        let rejected = |error| CallProgress::Other(Box::pin(std::future::ready(Err(error))));
        let len = call.body.len();
        if len > BODY_LEN_MAX {
            return rejected(CallError::Rejected(format!(
                "a message has at most {BODY_LEN_MAX} bytes, this one has {len}"
            )));
        }
        let Some(duplicates) = self.shared.kinds.of(call.group()).known_handling(call.message) else {
            return CallProgress::Other(self.execute_unregistered(call, deadline));
        };
        let numbered = match duplicates {
            DuplicateHandling::AppliedOnce => match self.try_acquire_slot(call) {
                None => return CallProgress::Other(self.execute_exactly_once(call, deadline, None)),
                numbered => numbered,
            },
            _ if call.options.idempotency_key.is_some() => return rejected(no_deduplication_error()),
            DuplicateHandling::AppliedTwice | DuplicateHandling::ReadOnly => None,
        };
        let identity = numbered.as_ref().map(|(_, numbered)| RequestIdentity::Numbered(*numbered));
        match self.send_attempt(call, identity, deadline) {
            (version, Ok(pending)) => CallProgress::FirstTry { version, pending, numbered },
            (version, Err(failure)) => {
                self.continue_call(call, deadline, numbered, (version, AttemptOutcome::Reply(Err(failure))))
            }
        }
    }

    fn poll_call<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
        progress: &mut CallProgress<'a>,
        cx: &mut Context<'_>,
    ) -> Poll<Reply> {
        let reply = loop {
            match progress {
                CallProgress::Other(rest) => break ready!(rest.as_mut().poll(cx)),
                CallProgress::FirstTry { version, pending, numbered } => {
                    let outcome = ready!(pending.poll(deadline, cx));
                    if let AttemptOutcome::Reply(Ok(body)) | AttemptOutcome::ReplyWithPosition { body, .. } =
                        &outcome
                        && numbered.as_mut().is_none_or(|(slot, _)| slot.try_finish(body.len()))
                    {
                        break call.finish(outcome);
                    }
                    *progress = self.continue_call(call, deadline, numbered.take(), (*version, outcome));
                }
            }
        };
        if call.is_from_application() {
            self.durations().record_ended(Outcome::of(reply.as_ref().err()), deadline);
        }
        Poll::Ready(reply)
    }

    /// The first try did not end the call.
    #[cold]
    fn continue_call<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
        numbered: Option<NumberedSlot<'a>>,
        (version, outcome): EndedAttempt,
    ) -> CallProgress<'a> {
        CallProgress::Other(match numbered {
            Some(numbered) => self.execute_exactly_once(call, deadline, Some((numbered, (version, outcome)))),
            None => Box::pin(async move {
                match call.finish(outcome) {
                    Ok(reply) => Ok(reply),
                    Err(failure) => {
                        let known = self.shared.kinds.of(call.group()).known_handling(call.message);
                        let duplicates = known.unwrap_or(DuplicateHandling::AppliedTwice);
                        self.retry(call, duplicates, deadline.instant(), version, failure).await
                    }
                }
            }),
        })
    }

    /// The first try failed: repeats the call if that is safe and may help, and otherwise returns the failure.
    async fn retry(
        &self,
        call: &Call<'_>,
        duplicates: DuplicateHandling,
        deadline: Instant,
        mut version: Version,
        mut failure: CallError,
    ) -> Reply {
        let mut retry_policy = RetryPolicy::new(duplicates, call.options.idempotent, deadline);
        loop {
            failure = retry_policy.check(&self.shared.lease_guard, version, failure)?;
            let partition = self.partition_of_target(&call.target);
            let remaining = retry_policy.wait(self.versions(), partition, version, failure).await?;
            let (known, pending) = self.send_attempt(call, None, remaining);
            version = known;
            failure = match pending {
                Ok(pending) => match call.finish(pending.wait(remaining).await) {
                    Ok(reply) => return Ok(reply),
                    Err(failure) => failure,
                },
                Err(failure) => failure,
            };
        }
    }

    /// Sends the call to the current primary of its target and returns the version of the routing table that it used.
    /// The reply is awaited without the table, because a guard of it is cheap only if it is dropped soon.
    #[inline(always)]
    fn send_attempt(
        &self,
        call: &Call<'_>,
        identity: Option<RequestIdentity>,
        deadline: Deadline,
    ) -> (Version, Result<PendingReply, CallError>) {
        let table = self.shared.routing_table.load();
        let partition = match call.target {
            Target::Key(key) => table.partition_of(GroupId::Users, key),
            Target::Partition(partition) => Ok(partition),
        };
        let (fence, primary) =
            match partition.and_then(|p| Ok((table.fence_of(p)?, table.primary_of(p)?.primary))) {
                Ok(found) => found,
                // A snapshot or a primary may still appear before the deadline.
                Err(RouteError::NoPlan | RouteError::NoPrimary(_)) => {
                    return (table.version(), Err(CallError::NotReady));
                }
                Err(error) => return (table.version(), Err(CallError::NoPartition(error.to_string()))),
            };
        if call.began_without_old_nodes && !table.reads_key_notes(primary) && call.is_from_application() {
            // The cluster goes back to an older version, which would reject the message and store that under its
            // idempotency key. The caller's next try encodes the message again.
            return (table.version(), Err(CallError::Overloaded));
        }
        let header = Header { fence, message: call.message, identity };
        let callers =
            if fence.partition.group == GroupId::Users { call_chain::current() } else { CallChain::EMPTY };
        if let Err(cycle) = self.check_cycle(&callers, &header) {
            return (table.version(), Err(cycle));
        }
        let with_note = call.key_details.filter(|_| table.reads_key_notes(primary));
        let with_note = with_note.map(|details| details.note.wrap(call.message, &call.body));
        let (header, body) = with_note
            .as_ref()
            .map_or((header, &call.body), |body| (Header { message: WITH_NOTE, ..header }, body));
        let pending = if primary.boot == self.shared.me.boot && primary.node == self.shared.me.node {
            self.send_local(header, body.clone(), callers, deadline)
        } else if callers.is_empty() || !table.all_read_call_chains() {
            self.send_remote(&primary.node, header, body, deadline)
        } else {
            let body = callers.wrap(header.message, body);
            self.send_remote(&primary.node, Header { message: CHAINED, ..header }, &body, deadline)
        };
        (table.version(), Ok(pending))
    }

    fn is_without_old_nodes(&self) -> bool {
        self.shared.routing_table.load().all_know_movable_ids()
    }

    /// Rejects a call to a worker that waits for it. The entity worker checks the calls to its entities itself.
    fn check_cycle(&self, callers: &CallChain, header: &Header) -> Result<(), CallError> {
        if callers.is_empty() || header.message == SessionControl::message() {
            return Ok(());
        }
        let kinds = &self.shared.kinds.users;
        let kind = kinds.index_for(header.message).and_then(|at| kinds.iter().nth(at));
        kind.map_or(Ok(()), |kind| callers.check(&worker_label(&kind.name, header.fence.partition)))
    }

    /// Asks a partition's primary for its running workers. Returns their epoch and kinds.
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
            codec::decode(&reply, reply.len()).map_err(|why| CallError::Rejected(why.to_string()))
        })
    }

    /// Answers a request that concerns a whole partition, and returns any other. Such a request must not wait in a mailbox,
    /// because the running handler may be the one that sent it.
    #[inline]
    fn serve_for_slot(&self, fence: Fence, mut delivery: Delivery) -> Option<Delivery> {
        if !is_for_slot(&delivery) {
            return Some(delivery);
        }
        let slot = match self.admit_slot(fence, self.now()) {
            Ok(slot) => slot,
            Err(failure) => {
                delivery.reply(Err(failure));
                return None;
            }
        };
        if delivery.message == LIST_WORKERS {
            let kinds = slot.workers().iter().map(|worker| worker.kind.clone()).collect();
            let workers = RunningWorkers { node: self.shared.me.clone(), epoch: fence.epoch, kinds };
            delivery.reply(if slot.has_started() {
                Ok(codec::encode(&workers))
            } else {
                Err(CallError::NotReady)
            });
            return None;
        }
        if delivery.message == DESCRIBE {
            let reply = self.answer_describe(&delivery.body);
            delivery.reply(reply);
            return None;
        }
        if delivery.message == restore::UNREGISTERED {
            delivery.reply(restores::list_unregistered(&slot));
            return None;
        }
        if delivery.message == restore::CONFIRM {
            let reply = self.confirm_restore(&slot, &delivery.body);
            delivery.reply(reply);
            return None;
        }
        // Until the partition is open, a request about a session waits for the first replicated worker.
        let Some(log) = slot.log() else { return Some(delivery) };
        delivery.count_with(BatchCounters::accept(Arc::clone(slot.counters()), 1).detach_request());
        log.handle_session_request(delivery);
        None
    }

    /// Returns the partition of a target, if this node has a snapshot.
    fn partition_of_target(&self, target: &Target<'_>) -> Option<PartitionId> {
        match target {
            Target::Key(key) => self.shared.routing_table.load().partition_of(GroupId::Users, key).ok(),
            Target::Partition(partition) => Some(*partition),
        }
    }

    fn send_local(
        &self,
        header: Header,
        body: Bytes,
        callers: CallChain,
        deadline: Deadline,
    ) -> PendingReply {
        let (to, reply) = oneshot::channel();
        let mut delivery = Delivery::local(header.message, body, deadline.instant(), header.identity, to);
        delivery.callers = callers;
        delivery.unwrap_key_note();
        let Some(delivery) = self.serve_for_slot(header.fence, delivery) else {
            return PendingReply::Local(reply, None);
        };
        let kind = self.kind_for(header.fence.partition.group, delivery.message);
        match kind.and_then(|kind| Ok((self.admit_slot(header.fence, self.now())?, kind))) {
            Ok((slot, kind)) => deliver(&slot, kind, vec![delivery]),
            Err(failure) => delivery.reply(Err(failure)),
        }
        PendingReply::Local(reply, None)
    }

    #[inline(always)]
    fn send_remote(&self, node: &NodeName, header: Header, body: &Bytes, deadline: Deadline) -> PendingReply {
        let encode = |buffer: &mut bytes::BytesMut| {
            header.encode(buffer);
            buffer.extend_from_slice(body);
        };
        PendingReply::Remote(self.shared.transport.send_request(node, Service::Partition, deadline, encode))
    }

    /// Index of the kind on this node that handles messages of this type.
    fn kind_for(&self, group: GroupId, message: MessageId) -> Result<usize, CallError> {
        self.shared.kinds.of(group).index_for(message).ok_or_else(|| {
            CallError::Rejected(format!("this node has no worker for messages of type {message}"))
        })
    }

    fn now(&self) -> Moment {
        self.shared.lease_guard.now()
    }

    /// Returns the worker slot for a call if its fence is current and the lease is valid.
    fn admit_slot(&self, fence: Fence, now: Moment) -> Result<Arc<WorkerSlot>, CallError> {
        let slot = self.shared.worker_table.slot(fence.partition).filter(|slot| slot.is_open());
        let Some(slot) = slot.filter(|slot| slot.fence() == fence) else {
            // The sender must update its table (`Stale`) if its fence is older than the one that this node knows, or if
            // another node is the primary of that fence. Otherwise this node has not applied the snapshot or started
            // the workers yet (`NotReady`).
            let table = self.shared.routing_table.load();
            let known = table.fence_of(fence.partition).ok();
            let is_elsewhere =
                table.primary_of(fence.partition).is_ok_and(|route| *route.primary != self.shared.me);
            let is_sender_stale =
                known.is_some_and(|known| known.supersedes(&fence) || (is_elsewhere && known == fence));
            return Err(if is_sender_stale {
                CallError::Stale { version: table.version() }
            } else {
                CallError::NotReady
            });
        };
        if !self.shared.lease_guard.is_open_at(now) {
            return Err(self.shared.lease_guard.refusal());
        }
        Ok(slot)
    }
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Router(version {})", self.routing_table().version())
    }
}

/// One call, as its sender requested it.
struct Call<'a> {
    target: Target<'a>,
    message: MessageId,
    body: Bytes,
    options: CallOptions,
    /// Receives the position on which the reply depends, if the caller asked for it.
    position: Option<&'a Mutex<LogPosition>>,
    key_details: Option<&'a KeyDetails>,
    /// True if the message may have an id that nodes before 0.1.2 don't know.
    began_without_old_nodes: bool,
}

impl Call<'_> {
    const fn group(&self) -> GroupId {
        match self.target {
            Target::Key(_) => GroupId::Users,
            Target::Partition(partition) => partition.group,
        }
    }

    fn is_from_application(&self) -> bool {
        match self.target {
            Target::Key(_) => self.message != DESCRIBE,
            Target::Partition(partition) => {
                partition.group == GroupId::Users
                    && ![SessionControl::message(), restore::CONFIRM, DELIVER, WATCH, DESCRIBE]
                        .contains(&self.message)
            }
        }
    }

    fn record_position(&self, outcome: &AttemptOutcome) {
        if let Some((position, newest)) = self.position.zip(outcome.position()) {
            *position.lock() = newest;
        }
    }

    #[inline(always)]
    fn finish(&self, outcome: AttemptOutcome) -> Reply {
        self.record_position(&outcome);
        outcome.into_reply()
    }
}

/// Receiver of a call.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The worker that serves this key in the users' group.
    Key(&'a [u8]),
    /// The worker of this partition.
    Partition(PartitionId),
}

/// Progress of a call. Most calls end with their first try, which needs no future of its own.
enum CallProgress<'a> {
    FirstTry { version: Version, pending: PendingReply, numbered: Option<NumberedSlot<'a>> },
    Other(BoxFuture<'a, Reply>),
}

/// Outcome of a try, and the version of the routing table that it used.
type EndedAttempt = (Version, AttemptOutcome);

/// A call that was sent, with the channel that receives its reply.
enum PendingReply {
    /// A timer is large and would enlarge the future of every call, so it is boxed.
    Local(oneshot::Receiver<AttemptOutcome>, Option<Pin<Box<Sleep>>>),
    /// The data lane enforces the deadline for all its callers together.
    Remote(oneshot::Receiver<Result<Bytes, LaneError>>),
}

impl PendingReply {
    fn wait(mut self, deadline: Deadline) -> impl Future<Output = AttemptOutcome> {
        poll_fn(move |cx| self.poll(deadline, cx))
    }

    #[inline(always)]
    fn poll(&mut self, deadline: Deadline, cx: &mut Context<'_>) -> Poll<AttemptOutcome> {
        let failure = match self {
            Self::Local(reply, timer) => match reply.poll_unpin(cx) {
                Poll::Ready(Ok(outcome)) => return Poll::Ready(outcome),
                Poll::Ready(Err(_)) => CallError::NotReady,
                Poll::Pending => {
                    ready!(
                        timer.get_or_insert_with(|| Box::pin(sleep_until(deadline.instant()))).poll_unpin(cx)
                    );
                    CallError::Timeout { maybe_applied: true }
                }
            },
            Self::Remote(reply) => {
                match ready!(reply.poll_unpin(cx)).unwrap_or(Err(LaneError::Lost { maybe_delivered: true })) {
                    Ok(reply) => return Poll::Ready(delivery::decode(reply)),
                    Err(error) => call_error_of(&error),
                }
            }
        };
        Poll::Ready(AttemptOutcome::Reply(Err(failure)))
    }
}

/// The caller passed an idempotency key, but the worker of this message keeps no state.
fn no_deduplication_error() -> CallError {
    let why = "the worker of this message has no replicated state, so it cannot detect duplicates by an \
               idempotency key; nothing changed";
    CallError::Rejected(why.into())
}

fn is_for_slot(delivery: &Delivery) -> bool {
    matches!(delivery.message, LIST_WORKERS | DESCRIBE | restore::CONFIRM | restore::UNREGISTERED)
        || delivery.is_session_request()
}

/// Sends messages to the worker of a kind. If the slot has none, the dropped deliveries answer `NotReady`.
fn deliver(slot: &WorkerSlot, kind: usize, deliveries: Vec<Delivery>) {
    let Some(mailbox) = slot.workers().get(kind) else { return };
    for refused in mailbox.deliver(deliveries) {
        refused.reply(Err(CallError::Overloaded));
    }
}

pub(crate) fn call_error_of(error: &LaneError) -> CallError {
    match error {
        LaneError::PeerOverloaded | LaneError::NotSent(crate::transport::SendError::Overloaded) => {
            CallError::Overloaded
        }
        LaneError::NotSent(crate::transport::SendError::TooLong { .. }) => {
            CallError::Rejected(error.to_string())
        }
        error if error.maybe_delivered() => CallError::Timeout { maybe_applied: true },
        _ => CallError::NotReady,
    }
}

/// The messages of one read from the connection that go to one worker.
struct WorkerBatch {
    fence: Fence,
    kind: usize,
    slot: Result<Arc<WorkerSlot>, CallError>,
    deliveries: Vec<Delivery>,
}

impl Serve for Router {
    /// Delivers all calls of one read, those for one worker together and in order. The mailbox is the most expensive
    /// step, and the fence check has the same result for all of them. The worker checks lease and slot again after the
    /// handler.
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        let expected = batch.len().min(WORKERS_USUAL);
        let mut groups = Vec::<WorkerBatch>::with_capacity(expected);
        let share = batch.len() / WORKERS_USUAL;
        let mut positions = foldhash::HashMap::with_capacity(expected);
        let now = self.now();
        for IncomingRequest { mut body, deadline, reply } in batch.drain(..) {
            let reject = |to, failure| delivery::send_remote(to, &AttemptOutcome::Reply(Err(failure)));
            let Some(Header { fence, message, identity }) = Header::decode(&mut body) else {
                reject(reply, CallError::Rejected("the request is malformed".into()));
                continue;
            };
            let mut delivery = Delivery::remote(message, body, deadline, identity, reply);
            delivery.unwrap_chain();
            delivery.unwrap_key_note();
            if is_for_slot(&delivery) {
                let Some(for_worker) = self.serve_for_slot(fence, delivery) else { continue };
                delivery = for_worker;
            }
            let kind = match self.kind_for(fence.partition.group, delivery.message) {
                Ok(kind) => kind,
                Err(failure) => {
                    delivery.reply(Err(failure));
                    continue;
                }
            };
            // One number hashes fastest. Another fence of the same worker begins another group.
            let worker =
                u64::from(fence.partition.index) << 32 | (kind as u64) << 8 | fence.partition.group as u64;
            let at = positions.entry(worker).or_insert(groups.len());
            if groups.get(*at).is_none_or(|group| group.fence != fence) {
                *at = groups.len();
                let deliveries =
                    Vec::with_capacity(if *at < WORKERS_USUAL { 1 + share + share / 2 } else { 1 });
                groups.push(WorkerBatch { fence, kind, slot: self.admit_slot(fence, now), deliveries });
            }
            let batch_of_worker = &mut groups[*at];
            match &batch_of_worker.slot {
                Ok(_) => batch_of_worker.deliveries.push(delivery),
                Err(failure) => delivery.reply(Err(failure.clone())),
            }
        }
        for WorkerBatch { slot, kind, deliveries, .. } in groups {
            if let Ok(slot) = slot {
                deliver(&slot, kind, deliveries);
            }
        }
    }
}

/// The actor that updates the router's table with each new snapshot.
#[derive(Debug)]
pub struct RouterActor {
    router: Router,
}

/// Messages of the router's actor.
#[derive(Debug)]
pub enum RouterMsg {
    /// A snapshot was committed. The router ignores it if it knows a newer one.
    Snapshot(Arc<Snapshot>),
    /// This node left its cluster.
    LeftCluster,
    /// Sent once a second.
    Tick,
}

impl ractor::Message for RouterMsg {}

impl RouterActor {
    /// Creates the actor of this router.
    pub const fn new(router: Router) -> Self {
        Self { router }
    }
}

impl Actor for RouterActor {
    type Msg = RouterMsg;
    type State = ();
    type Arguments = ();

    async fn pre_start(&self, myself: ActorRef<Self::Msg>, (): ()) -> Result<(), ActorProcessingErr> {
        // The timer ends with this actor.
        upkeep::send_every(myself, TICK_EVERY, || RouterMsg::Tick);
        Ok(())
    }

    async fn handle(
        &self,
        _: ActorRef<Self::Msg>,
        message: Self::Msg,
        (): &mut (),
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RouterMsg::Snapshot(snapshot) => self.router.update_table(&snapshot),
            RouterMsg::LeftCluster => self.router.clear(),
            RouterMsg::Tick => self.router.tick(),
        }
        Ok(())
    }
}
