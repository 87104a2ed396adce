//! One supervised instance of an actor: what it is running, and the commands that must reach it even while it doesn't
//! read its mailbox.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use slab::Slab;
use tokio::time::Instant;
use tumen_core::crashes::Work;
use tumen_core::partitions::request::Reply;
use tumen_core::supervision::{self, ActorName, HandlerKind, Role, Supervision, Trouble};

use super::actor_tracker::ActorTracker;
use super::ledger::Count;
use super::limit_gauges::{ActorLimit, LimitGauges};
use super::part::{Link, Part};
use super::reported::Reported;
use super::run::{Interrupted, Run};
use super::stop_signal::StopSignal;
use super::work::{WorkOutcome, WorkRun};
use crate::overload::backlog::Backlog;
use crate::overload::gate::{Claim, Gate};

type OnRestart = Box<dyn Fn(&ActorName) + Send + Sync>;

/// One supervised instance of an actor. The watchdog knows it until the last clone is dropped.
#[derive(Clone)]
pub struct SupervisedInstance(Arc<Registration>);

struct Registration {
    actor_tracker: ActorTracker,
    key: usize,
    instance: Arc<Instance>,
    policy: Supervision,
    signal: StopSignal,
    backlog: Arc<Backlog>,
    /// Number of callers that wait for a later reply.
    kept_calls: AtomicUsize,
    gauges: LimitGauges,
}

/// Counts a caller that waits for a later reply, until it is dropped.
#[derive(Debug)]
pub(crate) struct KeptCall(SupervisedInstance);

/// The part of a [`SupervisedInstance`] that the watchdog sees.
pub(super) struct Instance {
    pub(super) actor: ActorName,
    /// Set if this is a task or a linked actor of the actor.
    pub(super) link: Option<Box<Link>>,
    pub(super) polls: Polls,
    pub(super) waiting: Mutex<Waiting>,
    /// Lets the watchdog skip an idle actor without taking its lock.
    has_waiters: AtomicBool,
    is_replaced: AtomicBool,
    /// True if the node had a lease when the instance was replaced.
    has_kept_lease: AtomicBool,
    /// True if the instance has exited, except for code that nothing can abort.
    rejects_orders: AtomicBool,
    is_restart_wanted: AtomicBool,
    on_restart: OnceLock<OnRestart>,
    mailbox: OnceLock<Box<dyn Fn() -> usize + Send + Sync>>,
    /// Number of messages from its tasks that wait. They count as part of the mailbox.
    task_messages: AtomicUsize,
    #[cfg(feature = "testing")]
    pub(super) first_step: Mutex<Option<Box<super::run::explored::FirstStep>>>,
}

/// The poll that occupies a thread now. A poll reads no clock: the watchdog notices a number that stays the same.
#[derive(Default)]
pub(super) struct Polls {
    /// Odd during a poll.
    number: AtomicU64,
    activity: AtomicU64,
    is_of_entity: AtomicBool,
    entity: Mutex<Option<Arc<str>>>,
}

/// The handlers and hooks that did not complete at their first poll.
#[derive(Default)]
pub(super) struct Waiting {
    pub(super) waiters: Slab<Waiter>,
    pub(super) kill_at: Option<Instant>,
}

pub(super) struct Waiter {
    pub(super) activity: HandlerKind,
    pub(super) entity: Option<Arc<str>>,
    /// When it first had to wait, shifted by the time for which it was paused.
    pub(super) since: Instant,
    /// Set while it waits for the lease.
    pub(super) held_since: Option<Instant>,
    pub(super) stuck_limit: Duration,
    /// See [`Supervision::paused_limit`].
    pub(super) paused_limit: Option<Duration>,
    /// True if it is the application's code, has begun, and pauses without a lease.
    pub(super) may_hold: bool,
    pub(super) order: Option<InterruptReason>,
    pub(super) waker: Waker,
}

/// Why one waiter has to be aborted.
#[derive(Clone, Copy)]
pub(super) enum InterruptReason {
    /// An operator has restarted its entity.
    Restart,
    /// It has paused for too long.
    Drop,
}

/// The handler or hook of an instance that has run longest.
pub(super) struct Handling {
    activity: HandlerKind,
    entity: Option<Arc<str>>,
    /// Zero during its first poll.
    pub(super) age: Duration,
    /// True if it has blocked the whole actor, and not only an entity, for longer than its limit.
    pub(super) is_stuck: bool,
}

impl SupervisedInstance {
    pub(super) fn register(
        actor_tracker: ActorTracker,
        actor: ActorName,
        policy: Supervision,
        signal: StopSignal,
        link: Option<Box<Link>>,
    ) -> Self {
        let instance = Arc::new(Instance {
            actor,
            link,
            polls: Polls::default(),
            waiting: Mutex::default(),
            has_waiters: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
            has_kept_lease: AtomicBool::new(false),
            rejects_orders: AtomicBool::new(false),
            is_restart_wanted: AtomicBool::new(false),
            on_restart: OnceLock::new(),
            mailbox: OnceLock::new(),
            task_messages: AtomicUsize::new(0),
            #[cfg(feature = "testing")]
            first_step: Mutex::default(),
        });
        let key = actor_tracker.0.instances.lock().insert(Arc::clone(&instance));
        Self(Arc::new(Registration {
            actor_tracker,
            key,
            instance,
            policy,
            signal,
            backlog: Arc::default(),
            kept_calls: AtomicUsize::new(0),
            gauges: LimitGauges::new(),
        }))
    }

    /// Registers a task or a linked actor below this instance. It is replaced together with this one, and receives no
    /// orders of an operator. A task never counts as stuck.
    pub fn watch_part(&self, part: Part, signal: StopSignal) -> Self {
        let link = Box::new(Link {
            parent: Arc::clone(&self.0.instance),
            part,
            is_detached: AtomicBool::new(false),
        });
        Self::register(self.actor_tracker().clone(), self.actor().clone(), self.0.policy, signal, Some(link))
    }

    /// Lets a part continue when its parent is replaced.
    pub fn detach(&self) {
        if let Some(link) = &self.instance().link {
            link.is_detached.store(true, Ordering::SeqCst);
        }
    }

    /// Runs a handler or hook. The caller checks the lease before a message or a timer.
    #[inline]
    pub fn run<F: Future + Unpin>(&self, handler_kind: HandlerKind, future: F) -> Run<'_, F> {
        Run::new(self, handler_kind, future)
    }

    /// Raises the stop signal.
    pub fn request_stop(&self) {
        self.0.signal.request();
    }

    /// Raises the stop signal, and aborts everything but stop hooks that is still waiting at `at`. If this is called
    /// several times, the earliest time counts.
    pub fn kill_at(&self, at: Instant) {
        self.request_stop();
        let mut waiting = self.instance().waiting.lock();
        waiting.kill_at = Some(waiting.kill_at.map_or(at, |previous| previous.min(at)));
        waiting.wake();
    }

    /// Returns whether [`Self::kill_at`] leaves a handler less than this time.
    pub(crate) fn kills_within(&self, time: Duration) -> bool {
        self.instance().waiting.lock().kill_at.is_some_and(|at| at < Instant::now() + time)
    }

    /// Marks the instance as replaced. Another instance may run from now on, so none of its code is polled
    /// again, except for its stop hook if the node has a lease now. Call this before the node's next lease is valid.
    pub fn replace(&self) {
        if !self.is_replaced() {
            self.instance().has_kept_lease.store(self.actor_tracker().has_lease(), Ordering::SeqCst);
        }
        self.instance().is_replaced.store(true, Ordering::SeqCst);
        self.request_stop();
        self.instance().waiting.lock().wake();
    }

    /// Declares that an operator's restart would have no effect any more.
    pub(crate) fn reject_orders(&self) {
        self.instance().rejects_orders.store(true, Ordering::Relaxed);
    }

    /// Logs and counts that the caller is about to kill the actor.
    pub fn record_kill(&self, reason: &str) {
        if self.actor_tracker().count_for_log(self.actor(), Count::Kill, 1) {
            tracing::warn!(actor = %self.actor(), running = self.running(), why = reason, "actor killed");
        }
    }

    /// Records the outcome of a run of this instance's background work.
    pub fn record_work(&self, run: WorkRun<'_>, outcome: &WorkOutcome) {
        self.actor_tracker().work().record(run.hosted_by(&self.0.signal), outcome);
    }

    /// Records the outcome of a worker's or child's timer with this name.
    pub(crate) fn record_timer(&self, name: &str, handled: &Result<Reply, Interrupted>) {
        let run = WorkRun::new(supervision::Work::Timer, self.actor(), name);
        match handled {
            Ok(reply) => self.record_work(run, &WorkOutcome::of(reply)),
            // The next instance continues this streak.
            Err(err) if err.is_fault() => {
                self.actor_tracker().work().record(run, &WorkOutcome::Failed(err.to_string()));
            }
            Err(_) => {}
        }
    }

    /// Counts a restart of this worker or child, if the instance was at fault.
    pub(crate) fn record_restart(&self, reason: &Interrupted) {
        if reason.is_fault() && !self.actor().is_built_in() {
            let run = WorkRun::new(supervision::Work::Restart, self.actor(), "").endless();
            self.actor_tracker().work().record(run, &WorkOutcome::Failed(reason.to_string()));
        }
    }

    /// See [`ActorTracker::record_overload`].
    pub fn record_overload(&self) {
        self.actor_tracker().record_overload(self.actor());
    }

    /// Sets, once, the function that wakes the actor when an operator restarts it or one of its entities. The function must
    /// not own this value.
    pub fn on_restart(&self, wake: impl Fn(&ActorName) + Send + Sync + 'static) {
        self.instance().on_restart.get_or_init(|| Box::new(wake));
    }

    /// Returns, once, that an operator has restarted the actor. A handler that waits takes the order first.
    #[inline]
    pub fn take_restart(&self) -> bool {
        let is_wanted = &self.instance().is_restart_wanted;
        is_wanted.load(Ordering::Relaxed) && is_wanted.swap(false, Ordering::Relaxed)
    }

    /// Sets, once, the function that returns the length of the mailbox. The function must not own this value.
    pub fn set_mailbox(&self, len: impl Fn() -> usize + Send + Sync + 'static) {
        self.instance().mailbox.get_or_init(|| Box::new(len));
    }

    /// Records the new length of one inbox of tasks. The worker of entities has several.
    pub(crate) fn count_task_messages(&self, before: usize, now: usize) {
        self.instance().task_messages.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns a readable name for the handler or hook that has run longest.
    pub fn running(&self) -> Option<String> {
        let handling = self.instance().handling(Instant::now())?;
        let name = handling.describe(self.actor_tracker());
        Some(if handling.age.is_zero() { name } else { format!("{name} for {:.1?}", handling.age) })
    }

    /// Returns whether this handler must not run now, because it may crash the process.
    pub fn is_suspended(&self, handler_kind: HandlerKind) -> bool {
        self.actor_tracker().crashes().must_wait(&Work::of(self.actor(), handler_kind, 0))
    }

    /// Returns whether a handler or hook runs.
    pub fn is_busy(&self) -> bool {
        self.instance().is_busy()
    }

    /// Notes that a caller waits for a later reply.
    pub(crate) fn keep_call(&self) -> KeptCall {
        let kept = self.0.kept_calls.fetch_add(1, Ordering::Relaxed) + 1;
        let owner = || Some((self.actor_tracker().clone(), self.actor().clone()));
        self.0.gauges.set(ActorLimit::LaterReplies, kept, owner);
        KeptCall(self.clone())
    }

    /// Returns whether a caller waits for a later reply, or a handler has been running for this time.
    pub(crate) fn has_work_since(&self, time: Duration) -> bool {
        self.0.kept_calls.load(Ordering::Relaxed) > 0 || self.handler_since(time).is_some()
    }

    /// Lists the work that [`Self::has_work_since`] finds as the reason why a move waits.
    pub(crate) fn report_work_since(&self, time: Duration) -> Option<Reported> {
        let (actor, detail) = match self.handler_since(time) {
            Some(it) => {
                let detail = format!("{} is running", self.actor_tracker().describe(it.activity));
                (self.instance().name_of(it.entity.as_ref()), detail)
            }
            None if self.has_work_since(time) => {
                (self.actor().clone(), "a caller waits for its later reply".into())
            }
            None => return None,
        };
        Some(self.actor_tracker().report(actor, Trouble::DelaysMove, detail))
    }

    fn handler_since(&self, time: Duration) -> Option<Handling> {
        let handling = self.instance().handling(Instant::now())?;
        let is_handler = matches!(handling.activity, HandlerKind::Message(_) | HandlerKind::Timer);
        (is_handler && handling.age >= time).then_some(handling)
    }

    /// Returns whether messages wait in its mailbox.
    pub(crate) fn has_messages(&self) -> bool {
        self.instance().mailbox_len().is_some_and(|len| len > 0)
    }

    /// Returns whether [`Self::replace`] was called.
    #[inline]
    pub fn is_replaced(&self) -> bool {
        self.instance().is_replaced()
    }

    /// The signal for the actor's context.
    pub fn stop_signal(&self) -> StopSignal {
        self.0.signal.clone()
    }

    /// Name of the actor.
    pub fn actor(&self) -> &ActorName {
        &self.instance().actor
    }

    /// The calls that wait for it.
    #[inline]
    pub fn backlog(&self) -> &Arc<Backlog> {
        &self.0.backlog
    }

    /// The key from which a limit can derive its tenant. Only a child has one, because a worker serves many keys.
    pub(crate) fn key(&self) -> Option<&str> {
        (self.actor().role != Role::Worker).then_some(self.actor().name.as_str())
    }

    /// Returns the gate for a timer whose method uses this limit.
    pub(crate) fn gate_of_timer(&self, limit: Option<&str>) -> Option<Box<Gate>> {
        let limit = self.actor_tracker().limits().named(limit?)?;
        Some(Gate::of_claim(Claim::without_caller(limit, self.key(), self.backlog())))
    }

    /// Policy of its kind.
    #[inline]
    pub fn policy(&self) -> &Supervision {
        &self.0.policy
    }

    /// The watchdog of the instance's node.
    #[inline]
    pub fn actor_tracker(&self) -> &ActorTracker {
        &self.0.actor_tracker
    }

    #[inline]
    pub(super) fn instance(&self) -> &Instance {
        &self.0.instance
    }
}

impl fmt::Debug for SupervisedInstance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SupervisedInstance({})", self.actor())
    }
}

impl Drop for KeptCall {
    fn drop(&mut self) {
        let Registration { kept_calls, gauges, .. } = &*self.0.0;
        gauges.update(ActorLimit::LaterReplies, kept_calls.fetch_sub(1, Ordering::Relaxed) - 1);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // Tasks that the actor has started may wait for the signal, also after a failure.
        self.signal.request();
        self.actor_tracker.0.instances.lock().remove(self.key);
    }
}

impl Instance {
    pub(super) fn add_waiter(&self, waiter: Waiter) -> usize {
        let mut waiting = self.waiting.lock();
        self.has_waiters.store(true, Ordering::Release);
        // Reserve only one slot. Most actors never have a second waiter, and a node may run 100,000 actors.
        if waiting.waiters.capacity() == 0 {
            waiting.waiters.reserve_exact(1);
        }
        waiting.waiters.insert(waiter)
    }

    pub(super) fn remove_waiter(&self, key: usize) -> Waiter {
        let mut waiting = self.waiting.lock();
        let waiter = waiting.waiters.remove(key);
        self.has_waiters.store(!waiting.waiters.is_empty(), Ordering::Release);
        waiter
    }

    /// Returns whether anything will act on the order.
    pub(super) fn restart(&self) -> bool {
        let wake = self.on_restart.get();
        if wake.is_none() && !self.is_busy() {
            return false;
        }
        self.is_restart_wanted.store(true, Ordering::Relaxed);
        self.waiting.lock().wake();
        if let Some(wake) = wake {
            wake(&self.actor);
        }
        true
    }

    pub(super) fn restart_entity(&self, entity: &ActorName) {
        let id = entity.entity_id();
        for (_, waiter) in &mut self.waiting.lock().waiters {
            if waiter.entity.as_deref() == Some(id.as_str()) {
                waiter.order = Some(InterruptReason::Restart);
                waiter.waker.wake_by_ref();
            }
        }
        if let Some(wake) = self.on_restart.get() {
            wake(entity);
        }
    }

    /// Names one of its entities, or else the actor itself.
    pub(super) fn name_of(&self, entity: Option<&Arc<str>>) -> ActorName {
        entity.map_or_else(|| self.actor.clone(), |id| ActorName::entity(id))
    }

    /// Returns whether an operator's orders for its actor are meant for this instance.
    pub(super) fn takes_orders(&self) -> bool {
        self.link.is_none() && !self.is_replaced() && !self.rejects_orders.load(Ordering::Relaxed)
    }

    /// Returns whether the instance, or its parent, was replaced while the node had a lease.
    pub(super) fn has_kept_lease(&self) -> bool {
        self.has_kept_lease.load(Ordering::SeqCst)
            || self.link.as_ref().is_some_and(|it| it.parent.has_kept_lease())
    }

    pub(super) fn handling(&self, now: Instant) -> Option<Handling> {
        if !self.is_busy() {
            return None;
        }
        if let Some((_, oldest)) = self.waiting.lock().waiters.iter().min_by_key(|(_, it)| it.since) {
            let age = oldest.age(now);
            let is_stuck = oldest.entity.is_none() && age >= oldest.stuck_limit;
            return Some(Handling {
                activity: oldest.activity,
                entity: oldest.entity.clone(),
                age,
                is_stuck,
            });
        }
        let handler_kind = self.polls.activity();
        Some(Handling {
            activity: handler_kind,
            entity: self.polls.entity(),
            age: Duration::ZERO,
            is_stuck: false,
        })
    }

    pub(super) fn mailbox_len(&self) -> Option<usize> {
        self.mailbox.get().map(|len| len().saturating_add(self.task_messages.load(Ordering::Relaxed)))
    }

    /// Length of the mailbox without the messages of tasks, which have their own limit.
    pub(super) fn own_mailbox_len(&self) -> usize {
        self.mailbox.get().map_or(0, |len| len())
    }

    pub(super) fn is_busy(&self) -> bool {
        self.polls.present().is_some() || self.has_waiters.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::SeqCst)
            || self
                .link
                .as_ref()
                .is_some_and(|it| it.parent.is_replaced() && !it.is_detached.load(Ordering::SeqCst))
    }
}

impl Polls {
    /// Records a poll while it runs. `poll` must not unwind.
    #[inline]
    pub(super) fn record<T>(
        &self,
        handler_kind: HandlerKind,
        entity: Option<&Arc<str>>,
        poll: impl FnOnce() -> T,
    ) -> T {
        if let Some(entity) = entity {
            *self.entity.lock() = Some(Arc::clone(entity));
        }
        self.is_of_entity.store(entity.is_some(), Ordering::Relaxed);
        self.activity.store(handler_kind.to_bits(), Ordering::Relaxed);
        // Plain stores are enough. If polls overlap, the last one still leaves an even number.
        let number = self.number.load(Ordering::Relaxed) | 1;
        self.number.store(number, Ordering::Release);
        let output = poll();
        self.number.store(number + 1, Ordering::Release);
        output
    }

    /// Number of the poll that runs now.
    pub(super) fn present(&self) -> Option<u64> {
        Some(self.number.load(Ordering::Acquire)).filter(|number| number & 1 == 1)
    }

    pub(super) fn activity(&self) -> HandlerKind {
        HandlerKind::from_bits(self.activity.load(Ordering::Relaxed))
    }

    pub(super) fn entity(&self) -> Option<Arc<str>> {
        let entity = self.entity.lock();
        if self.is_of_entity.load(Ordering::Relaxed) { entity.clone() } else { None }
    }
}

impl Handling {
    pub(super) fn describe(&self, actor_tracker: &ActorTracker) -> String {
        let of = self.entity.as_ref().map(|id| format!(" of {}", ActorName::entity(id))).unwrap_or_default();
        format!("{}{of}", actor_tracker.describe(self.activity))
    }
}

impl Waiter {
    /// Time for which it has waited while the node had a lease.
    pub(super) fn age(&self, now: Instant) -> Duration {
        self.held_since.unwrap_or(now).saturating_duration_since(self.since)
    }
}

impl Waiting {
    pub(super) fn wake(&self) {
        self.waiters.iter().for_each(|(_, waiter)| waiter.waker.wake_by_ref());
    }
}
