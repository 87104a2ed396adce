//! The node-wide registry of supervised actors. Their supervisors report problems and count events here, and the
//! watchdog's checks read it.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use slab::Slab;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::cluster::configuration::shedding::Shedding;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::message_names::short_name;
use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::{ActorName, HandlerKind, Role, Supervision, Trouble, shortened};

use super::failure::Panic;
use super::history::{History, Past};
use super::jobs::Jobs;
use super::ledger::{Count, KindCount, Ledger};
use super::limit_gauges::Readings;
use super::observed::RuntimeActor;
use super::own_starts::OwnStarts;
use super::reported::{Reported, ReportedProblems};
use super::run::catch_panic;
use super::stop_signal::StopSignal;
use super::supervised_instance::{Instance, SupervisedInstance};
use super::tree::{TreeEntry, TreeRole};
use super::work::WorkOutcomes;
use crate::caller::Callers;
use crate::clock::Clock;
use crate::crashes::Crashes;
use crate::overload::limits::Limits;
use crate::overload::queue_budget::QueueBudget;
use crate::overload::threads::Threads;
use crate::restore_pause::RestorePause;
use crate::usage::{Limit, Rates, Receiver, Usage, UsageRow, View};

/// Chooses the fault, if any, that a test injects into a handler or hook.
pub type Injector = Arc<dyn Fn(&ActorName, HandlerKind) -> Option<Fault> + Send + Sync>;

/// A fault that a test injects before a handler or hook runs.
pub enum Fault {
    /// The code fails as if it had panicked with this text.
    Panic(String),
    /// The code fails as if it had returned this error.
    Fail(String),
    /// The code starts after this future has completed.
    Wait(BoxFuture<'static, ()>),
}

/// The mailboxes of one kind on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindMailboxes {
    /// Role of the kind.
    pub role: Role,
    /// The kind.
    pub kind: String,
    /// Number of messages in all of them.
    pub messages: u64,
    /// Number of messages in the fullest one.
    pub longest: u64,
}

/// Watches the application's code on one node. Cheap to clone.
#[derive(Clone)]
pub struct ActorTracker(pub(super) Arc<TrackerRecords>);

pub(super) struct TrackerRecords {
    /// The clock of the lease.
    lease_clock: Clock,
    restore_pause: RestorePause,
    lease_end: Arc<AtomicU64>,
    /// True if a handler may be waiting for the lease.
    is_lease_awaited: AtomicBool,
    /// Wakes the other work that waits for it.
    lease_returned: tokio::sync::Notify,
    /// True if the newest snapshot has no other node that could take over.
    is_alone: AtomicBool,
    /// True once a snapshot of this boot has had such a node.
    has_had_peers: AtomicBool,
    queue_budget: Arc<QueueBudget>,
    crashes: Crashes,
    limits: Limits,
    threads: Arc<Threads>,
    shedding: ArcSwap<Shedding>,
    own_starts: OwnStarts,
    jobs: Jobs,
    callers: Callers,
    usage: Usage,
    work: WorkOutcomes,
    message_names: Mutex<SortedMap<MessageId, &'static str>>,
    /// The clock that the application sees. It differs from the lease's in a simulation.
    pub(super) clock: Clock,
    pub(super) instances: Mutex<Slab<Arc<Instance>>>,
    pub(super) ledger: Mutex<Ledger>,
    pub(super) history: Mutex<History>,
    /// In start order.
    pub(super) runtime_actors: Mutex<Vec<RuntimeActor>>,
    pub(super) reported: ReportedProblems,
    pub(super) gauges: Mutex<Vec<Weak<Readings>>>,
    pub(super) injector: OnceLock<Injector>,
    #[cfg(feature = "testing")]
    explorer: OnceLock<Arc<dyn super::Explorer>>,
}

impl ActorTracker {
    /// Creates the watchdog of the node whose lease guard maintains `lease_end`.
    pub(crate) fn new(clock: Clock, lease_end: Arc<AtomicU64>) -> Self {
        Self(Arc::new(TrackerRecords {
            lease_clock: clock,
            restore_pause: RestorePause::default(),
            lease_end,
            is_lease_awaited: AtomicBool::new(false),
            lease_returned: tokio::sync::Notify::new(),
            is_alone: AtomicBool::new(false),
            has_had_peers: AtomicBool::new(false),
            queue_budget: Arc::default(),
            crashes: Crashes::default(),
            limits: Limits::default(),
            threads: Arc::new(Threads::new()),
            shedding: ArcSwap::default(),
            own_starts: OwnStarts::default(),
            jobs: Jobs::default(),
            callers: Callers::default(),
            usage: Usage::default(),
            work: WorkOutcomes::new(clock.running()),
            message_names: Mutex::default(),
            clock: clock.running(),
            instances: Mutex::default(),
            ledger: Mutex::default(),
            history: Mutex::default(),
            runtime_actors: Mutex::default(),
            reported: ReportedProblems::default(),
            gauges: Mutex::default(),
            injector: OnceLock::new(),
            #[cfg(feature = "testing")]
            explorer: OnceLock::new(),
        }))
    }

    /// Whether the node's application is paused, for a restore or by an operator.
    #[inline]
    pub(crate) fn restore_pause(&self) -> &RestorePause {
        &self.0.restore_pause
    }

    /// What the node knows about the callers of its handlers.
    #[inline]
    pub fn callers(&self) -> &Callers {
        &self.0.callers
    }

    /// How busy the node's actors are.
    #[inline]
    pub fn usage(&self) -> &Usage {
        &self.0.usage
    }

    /// The outcomes of the node's background work.
    #[inline]
    pub fn work(&self) -> &WorkOutcomes {
        &self.0.work
    }

    /// The rates of the last 5 to 10 s, with the time of the handlers that still run.
    pub fn rates(&self, view: View) -> Vec<UsageRow<Rates>> {
        let now = Instant::now();
        let busy = self.instances(|it| view != View::Keys && it.link.is_none() && it.is_busy());
        let mut waiters = Vec::new();
        for instance in &busy {
            for (_, waiter) in &instance.waiting.lock().waiters {
                waiters.push((&instance.actor, waiter.entity.clone(), waiter.activity, waiter.age(now)));
            }
        }

        let running = waiters.iter().map(|(actor, entity, method, age)| {
            (Receiver { actor: Some(actor), entity: entity.as_deref(), method: *method }, *age)
        });
        self.usage().rates(view, &running.collect::<Vec<_>>())
    }

    /// Counts a message that was rejected, or expired before its turn, and [records the
    /// overload](Self::record_overload). For an entity, `actor` is the worker that runs it.
    #[cold]
    pub fn record_rejection(&self, actor: &ActorName, entity: Option<&str>, method: MessageId, limit: Limit) {
        self.usage().count_rejection(actor, entity, method, limit);
        self.record_overload(entity.map(ActorName::entity).as_ref().unwrap_or(actor));
    }

    /// Registers one instance of an actor.
    pub fn watch(&self, actor: ActorName, policy: Supervision) -> SupervisedInstance {
        self.watch_with(actor, policy, StopSignal::default())
    }

    /// As [`Self::watch`], with a signal that exists already.
    pub fn watch_with(
        &self,
        actor: ActorName,
        policy: Supervision,
        signal: StopSignal,
    ) -> SupervisedInstance {
        SupervisedInstance::register(self.clone(), actor, policy, signal, None)
    }

    /// Calls a function of the application that belongs to no actor. Health names it if it blocks or keeps panicking.
    ///
    /// # Errors
    /// It panicked with this text.
    pub fn call<T>(&self, name: &ActorName, function: impl FnOnce() -> T) -> Result<T, Panic> {
        let supervised = self.watch(name.clone(), Supervision::new());
        supervised.instance().polls.record(HandlerKind::Other, None, || catch_panic(function)).inspect_err(
            |err| {
                self.count(name, Count::Panic);
                self.record_failure(name, &format!("it panicked: {err}"));
            },
        )
    }

    /// Reports a problem until the result is dropped. Another report of the same problem replaces the detail, and keeps
    /// the age.
    pub fn report(&self, actor: ActorName, problem: Trouble, detail: impl Into<String>) -> Reported {
        self.0.reported.add(self.0.clock.now(), actor, problem, &detail.into())
    }

    /// Records a failure. Health reports those that repeat.
    pub fn record_failure(&self, actor: &ActorName, reason: &str) {
        self.0.ledger.lock().add_failure(self.0.clock.now(), actor, Trouble::KeepsFailing, reason);
        self.remember_error(actor, reason);
    }

    /// Records the failed start of a child. It may run on the next node before health reports it.
    pub(crate) fn record_failed_start(&self, actor: &ActorName, reason: &str) {
        self.remember_error(actor, reason);
        if self.count_for_log(actor, Count::FailedStart, 1) {
            tracing::warn!(%actor, error = reason, "child did not start on this node");
        }
    }

    /// The memory for the messages that wait on this node.
    #[inline]
    pub fn queue_budget(&self) -> &Arc<QueueBudget> {
        &self.0.queue_budget
    }

    /// Which children have started on this node.
    pub fn own_starts(&self) -> &OwnStarts {
        &self.0.own_starts
    }

    /// The functions of the node's jobs.
    pub fn jobs(&self) -> &Jobs {
        &self.0.jobs
    }

    /// Sets the last error that the tree shows for an actor.
    pub fn remember_error(&self, actor: &ActorName, reason: &str) {
        self.0.history.lock().entry(actor).last_error = Some(shortened(reason));
    }

    /// Adds to the restarts that the tree shows for a child.
    pub fn remember_restart(&self, child: &ActorName) {
        self.0.history.lock().entry(child).restarts += 1;
    }

    /// Forgets the restarts and the last error of a child whose name has become free.
    pub fn forget(&self, child: &ActorName) {
        self.0.history.lock().remove(child);
    }

    /// Returns an entry of the tree that has only the actor's restarts and its last error.
    pub fn past_of(&self, actor: &ActorName) -> TreeEntry {
        let Past { restarts, last_error } = self.0.history.lock().get(actor).cloned().unwrap_or_default();
        TreeEntry {
            restarts,
            last_error,
            ..TreeEntry::new(TreeRole::Actor(actor.role), &actor.kind, &actor.name)
        }
    }

    /// Records that a full mailbox has rejected a message, or that a call has expired in it. Health reports this if it
    /// recurs.
    pub fn record_overload(&self, actor: &ActorName) {
        let reason = "its mailbox is full, or calls expire in it or are refused as too late, as at a full concurrency limit or on full threads";
        self.0.ledger.lock().add_failure(self.0.clock.now(), actor, Trouble::Overloaded, reason);
    }

    /// As [`Self::record_rejection`], for a cast to a worker on another node that receives one cast at a time.
    #[cold]
    pub(crate) fn record_unstreamed_overflow(&self, worker: &ActorName, method: MessageId) {
        let reason = "too many casts wait, because they travel to its node one at a time; remove `async` and the context from the method, or declare its kind with `stream_casts`";
        self.usage().count_rejection(worker, None, method, Limit::Actor);
        self.0.ledger.lock().add_failure(self.0.clock.now(), worker, Trouble::Overloaded, reason);
    }

    /// Applies the operator's switch for load shedding.
    pub fn set_shedding(&self, shedding: Shedding) {
        self.0.shedding.store(Arc::new(shedding));
    }

    /// Returns whether a call to this kind may be shed because it would finish too late.
    pub fn sheds(&self, kind: &str) -> bool {
        self.0.shedding.load().is_on_for(kind)
    }

    /// The application's threads.
    #[inline]
    pub fn threads(&self) -> &Arc<Threads> {
        &self.0.threads
    }

    /// The node's concurrency limits.
    #[inline]
    pub fn limits(&self) -> &Limits {
        &self.0.limits
    }

    /// Returns whether the application has registered this method, and not tumen itself.
    pub(crate) fn is_application_method(&self, method: MessageId) -> bool {
        self.0.message_names.lock().get(&method).is_some_and(|name| !name.starts_with("tumen."))
    }

    /// Records that a handler outlasted the deadline of its call. Such calls fail long before the handler counts as stuck.
    #[cold]
    pub fn record_late_reply(&self, actor: &ActorName) {
        let reason = "its handlers end after the deadlines of their calls";
        self.0.ledger.lock().add_failure(self.0.clock.now(), actor, Trouble::Overloaded, reason);
    }

    /// Counts an event.
    pub fn count(&self, actor: &ActorName, count: Count) {
        self.count_many(actor, count, 1);
    }

    /// Counts several events.
    pub fn count_many(&self, actor: &ActorName, count: Count, events: u64) {
        // A child's restarts are counted by its directory's primary, and each node records them in its history
        // separately.
        if count == Count::Restart && !matches!(actor.role, Role::Child | Role::Singleton) {
            self.0.history.lock().entry(actor).restarts += events;
        }
        if events > 0
            && self.count_for_log(actor, count, events)
            && let Count::DroppedCast(reason) = count
        {
            tracing::warn!(%actor, reason, casts = events, "accepted casts dropped");
        }
    }

    /// Counts events, and returns whether they may be logged.
    pub(crate) fn count_for_log(&self, actor: &ActorName, count: Count, events: u64) -> bool {
        self.0.ledger.lock().count(self.0.clock.now(), actor, count, events)
    }

    /// The totals, sorted by role, kind and event.
    pub fn counts(&self) -> Vec<KindCount> {
        self.0.ledger.lock().counts()
    }

    /// The mailboxes, sorted by role and kind.
    pub fn mailboxes(&self) -> Vec<KindMailboxes> {
        let instances = self.instances(|_| true);
        let mut kinds = SortedMap::new();
        for instance in &instances {
            let Some(len) = instance.mailbox_len() else { continue };
            let ActorName { role, kind, .. } = &instance.actor;
            let empty = || KindMailboxes { role: *role, kind: kind.clone(), messages: 0, longest: 0 };
            let mailboxes = kinds.entry((role, kind)).or_insert_with(empty);
            mailboxes.messages = mailboxes.messages.saturating_add(len as u64);
            mailboxes.longest = mailboxes.longest.max(len as u64);
        }
        kinds.into_values().collect()
    }

    /// Restarts a worker or child for an operator. Returns whether this node runs it, or is the one to start it.
    pub fn restart(&self, is_meant: impl Fn(&ActorName) -> bool) -> bool {
        let running = self.instances(|it| is_meant(&it.actor) && it.takes_orders());
        let mut is_found = false;
        for instance in running {
            is_found |= instance.restart();
        }
        self.start_waiting(is_meant) || is_found
    }

    /// Drops an entity's handler and object for an operator. Returns whether this node runs the entities of its partition.
    pub fn restart_entity(&self, entity: &ActorName, partition: PartitionId) -> bool {
        let worker = ActorName::entities(partition);
        let running = self.instances(|it| it.actor == worker && it.takes_orders());
        running.iter().for_each(|it| it.restart_entity(entity));
        !running.is_empty()
    }

    /// Immediately starts actors that are in backoff, suspended or permanently failed, for an operator. Returns whether
    /// this node reports any such actor.
    pub fn start_waiting(&self, is_meant: impl Fn(&ActorName) -> bool) -> bool {
        self.0.reported.start_now(is_meant)
    }

    /// Adds the names by which reports call these types of messages.
    pub fn name_messages(&self, names: impl IntoIterator<Item = &'static str>) {
        let mut known = self.0.message_names.lock();
        for name in names {
            if !known.contains_key(&MessageId::of(name)) {
                known.extend(MessageId::all_of(name).map(|(id, _)| (id, name)));
            }
        }
    }

    /// The name of a type of message without its modules, or its id if it is unknown.
    pub fn message_name(&self, message: MessageId) -> String {
        let known = self.0.message_names.lock();
        let moved = || known.get(&message.find_moved(known.iter().map(|(id, name)| (*id, *name)))?);
        known.get(&message).or_else(moved).map_or_else(|| message.to_string(), |name| short_name(name))
    }

    /// Names a method in lists and metrics.
    pub fn method_name(&self, method: HandlerKind) -> String {
        match method {
            HandlerKind::Message(message) => self.message_name(message),
            HandlerKind::Timer => "(timer)".to_owned(),
            HandlerKind::Start | HandlerKind::HandOver | HandlerKind::Stop | HandlerKind::Other => {
                "(other)".to_owned()
            }
        }
    }

    /// Returns a readable name for a handler or hook.
    pub fn describe(&self, handler_kind: HandlerKind) -> String {
        match handler_kind {
            HandlerKind::Message(message) => format!("message {}", self.message_name(message)),
            HandlerKind::Timer => "a timer".to_owned(),
            HandlerKind::Start => "its start".to_owned(),
            HandlerKind::HandOver => "its handover hook".to_owned(),
            HandlerKind::Stop => "its stop hook".to_owned(),
            HandlerKind::Other => "a function of the application".to_owned(),
        }
    }

    /// What the node knows about code that crashes the process.
    #[inline]
    pub fn crashes(&self) -> &Crashes {
        &self.0.crashes
    }

    /// Lets a test inject faults. Only the first call has an effect.
    pub fn set_injector(&self, injector: Injector) {
        self.0.injector.get_or_init(|| injector);
    }

    /// The injector, for code that runs without a [`SupervisedInstance`].
    pub fn injector(&self) -> Option<&Injector> {
        self.0.injector.get()
    }

    /// Returns whether a test may inject faults.
    #[inline]
    pub fn has_injector(&self) -> bool {
        self.0.injector.get().is_some()
    }

    /// Lets a test explore. Only the first call has an effect.
    #[cfg(feature = "testing")]
    pub fn set_explorer(&self, explorer: Arc<dyn super::Explorer>) {
        self.0.explorer.get_or_init(|| explorer);
    }

    /// The explorer, if a test has set one.
    #[cfg(feature = "testing")]
    pub fn explorer(&self) -> Option<&dyn super::Explorer> {
        self.0.explorer.get().map(|explorer| &**explorer)
    }

    /// Wakes the handlers that wait for the lease, if it is valid now.
    pub(crate) fn handle_lease_changed(&self) {
        if self.has_lease() && self.0.is_lease_awaited.swap(false, Ordering::SeqCst) {
            self.instances(Instance::is_busy).iter().for_each(|it| it.waiting.lock().wake());
            self.0.lease_returned.notify_waiters();
        }
    }

    /// Waits until the node has a lease. The lease may have expired again by the time the caller continues.
    pub(crate) async fn wait_for_lease(&self) {
        // This future exists before the lease is read, so it misses no return.
        let returned = self.0.lease_returned.notified();
        if !self.has_or_awaits_lease() {
            returned.await;
        }
    }

    /// Returns whether the lease is valid. If not, the next lease wakes all waiting handlers.
    pub(super) fn has_or_awaits_lease(&self) -> bool {
        if self.has_lease() {
            return true;
        }
        self.0.is_lease_awaited.store(true, Ordering::SeqCst);
        // Check again, because a lease that has just arrived has not seen the flag.
        self.has_lease()
    }

    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.0.has_had_peers.fetch_or(!is_alone, Ordering::SeqCst);
        self.0.is_alone.store(is_alone, Ordering::SeqCst);
    }

    /// Returns whether this node has been alone in each snapshot since its start, so that no other node runs any of its actors.
    pub fn has_always_been_alone(&self) -> bool {
        self.is_alone() && !self.0.has_had_peers.load(Ordering::SeqCst)
    }

    /// Returns whether no other node can take over when the lease expires.
    pub(crate) fn is_alone(&self) -> bool {
        self.0.is_alone.load(Ordering::SeqCst)
    }

    /// Time until the lease expires. Zero if there is no lease.
    pub(crate) fn lease_left(&self) -> Duration {
        let end = self.0.lease_end.load(Ordering::SeqCst);
        Duration::from_nanos(end.saturating_sub(self.0.lease_clock.now().as_nanos()))
    }

    /// Time since the end of the lease. Zero while it is valid.
    pub(super) fn time_without_lease(&self) -> Duration {
        let now = self.0.lease_clock.now().as_nanos();
        Duration::from_nanos(now.saturating_sub(self.0.lease_end.load(Ordering::SeqCst)))
    }

    pub(super) fn has_lease(&self) -> bool {
        self.0.lease_clock.now().as_nanos() < self.0.lease_end.load(Ordering::SeqCst)
    }

    /// Copies some instances, so that their locks and functions are used without the lock of the list.
    pub(super) fn instances(&self, is_wanted: impl Fn(&Instance) -> bool) -> Vec<Arc<Instance>> {
        self.0.instances.lock().iter().map(|(_, it)| it).filter(|it| is_wanted(it)).cloned().collect()
    }
}

impl fmt::Debug for ActorTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActorTracker").finish_non_exhaustive()
    }
}
