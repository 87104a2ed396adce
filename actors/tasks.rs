//! The tasks and ractor actors that are linked to one instance of a worker, a child or an entity: their *owner*.
//!
//! ```text
//!  handler ─▶ Spawner ─ the handler succeeds ─▶ Tasks ─▶ one tokio task for each, polled only under the lease
//!     ▲                                           │
//!     └──── take_news: their messages, and then the failure of one ◀┘
//!
//!  running ─ finish ─▶ signal raised, messages still handled ─ close ─▶ tasks aborted ─ stop hooks, end ─▶ actors ended
//! ```
//!
//! Each instance has its own [`Tasks`] with its own inbox, so no message can reach a successor.

mod follow_up;
mod group;
mod inbox;
mod linked_actor;
mod linked_streams;
mod members;
mod moves;
mod spawn_error;
mod spawner;
mod watchdog;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::SortedMap;
use tumen_core::call_chain::ActorLabel;
use tumen_core::supervision::{ActorName, Supervision};

pub(crate) use self::group::TaskGroup;
use self::inbox::Inbox;
pub(crate) use self::inbox::TaskMessage;
pub use self::linked_actor::LinkedActor;
pub(crate) use self::linked_actor::send_marker;
pub(crate) use self::linked_streams::{LinkedStream, STREAM_TASK};
use self::members::Member;
pub(crate) use self::moves::MoveDelay;
pub use self::spawn_error::SpawnError;
pub use self::spawner::Spawner;
pub use self::watchdog::Watchdog;
use crate::supervision::{
    ActorLimit, Count, GaugeOwner, Interrupted, LimitGauges, StopSignal, SupervisedInstance,
};

/// Number of messages that an owner takes from its tasks before it reads its mailbox again.
pub const NEWS_AT_ONCE: usize = 16;

/// The linked tasks and actors of one instance. Cheap to clone.
#[derive(Clone, Default)]
pub struct Tasks(Arc<StateAndSignals>);

#[derive(Default)]
struct StateAndSignals {
    signal: StopSignal,
    /// The owner reads this after each message, so it has no lock.
    has_news: AtomicBool,
    /// None of the application's code runs or is dropped under this lock.
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// `None` before [`Tasks::attach`] and after [`Tasks::end`].
    owner: Option<Owner>,
    members: SortedMap<Arc<str>, Member>,
    /// Number of members, plus the aborted ones that a thread may still poll.
    alive: usize,
    last_id: u64,
    inbox: Inbox,
    /// Some of these streams may already be closed.
    streams: Vec<Arc<dyn LinkedStream>>,
    exit: Option<Result<(), Interrupted>>,
    /// True once no task begins and no message is accepted.
    is_closed: bool,
    stop: Stop,
    gauges: LimitGauges,
}

/// How far the orderly stop of the owner has come.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stop {
    #[default]
    NotBegun,
    /// A new task begins with its signal raised.
    Begun,
    /// The tasks have used their time.
    Overdue,
}

/// The instance to which tasks are linked.
#[derive(Clone)]
pub struct Owner {
    /// Supervises the instance.
    pub supervised: SupervisedInstance,
    /// Its name in call chains. That of an entity is its id.
    pub label: ActorLabel,
    /// The fencing token of its instance.
    pub fence: u128,
    /// Set for an entity: the policy of its kind, which `watched` doesn't have.
    pub entity_policy: Option<Box<Supervision>>,
    /// Makes it call [`Tasks::take_news`].
    pub waker: Waker,
}

/// An event that the owner has to handle.
pub enum News {
    /// A task has sent a message to its owner.
    Message(TaskMessage),
    /// The owner has to exit, either normally or with this failure.
    Exit(Result<(), Interrupted>),
}

impl Tasks {
    /// Creates the tasks of an instance. `signal` tells them to finish.
    pub(crate) fn new(signal: StopSignal) -> Self {
        Self(Arc::new(StateAndSignals {
            signal,
            has_news: AtomicBool::new(false),
            state: Mutex::default(),
            changed: Notify::new(),
        }))
    }

    /// Names the owner. No task begins before this call.
    pub fn attach(&self, owner: Owner) {
        let mut state = self.0.state.lock();
        state.inbox.count_against(owner.supervised.actor_tracker().queue_budget());
        state.owner = Some(owner);
    }

    /// Raised when the tasks should finish, and when their owner has exited.
    pub fn signal(&self) -> &StopSignal {
        &self.0.signal
    }

    /// Completes when the signal is raised, unless the owner has never had a task. An entity without tasks doesn't count as
    /// stopping when it is only idle.
    pub fn finishing(&self) -> impl Future<Output = ()> + Send + use<> {
        let tasks = self.clone();
        async move {
            tasks.signal().stopping().await;
            tasks.wait_until(|state| state.last_id > 0).await;
        }
    }

    /// Shows how much the owner uses of a limit, until the owner exits.
    pub fn set_gauge(&self, limit: ActorLimit, used: usize) {
        self.0.state.lock().set_gauge(limit, used);
    }

    /// Returns the owner, for gauges that are kept elsewhere.
    pub fn gauge_owner(&self) -> Option<GaugeOwner> {
        self.0.state.lock().gauge_owner()
    }

    /// Returns whether [`Self::take_news`] may return anything.
    #[inline]
    pub fn has_news(&self) -> bool {
        self.0.has_news.load(Ordering::Acquire)
    }

    /// Takes the next event. The owner must handle or reject each message before it takes the next one.
    pub fn take_news(&self) -> Option<News> {
        self.update(|state| match state.inbox.take(self) {
            Some(message) => Some(News::Message(message)),
            None if state.inbox.is_empty() => state.exit.take().map(News::Exit),
            None => None,
        })
    }

    /// Returns whether no task is running, and all messages from tasks got their responses. Linked actors don't count.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.state.lock().is_idle()
    }

    /// Completes once [`Self::has_news`] is true.
    pub(crate) async fn wait_for_news(&self) {
        self.wait_until(State::has_news).await;
    }

    /// Tells the tasks to finish, and aborts those that are still running after `limit`. The owner has to keep handling
    /// their messages during this call.
    pub(crate) async fn finish_within(&self, limit: Duration) {
        self.begin_stop();
        self.0.signal.request();
        let finished = self.wait_until(|state| state.is_idle() || state.stop == Stop::Overdue);
        if tokio::time::timeout(limit, finished).await.is_err() {
            self.update(State::abort_late_tasks);
        }
    }

    fn begin_stop(&self) {
        let mut state = self.0.state.lock();
        state.stop = state.stop.max(Stop::Begun);
        state.abort_streams();
    }

    /// Aborts the tasks and drops their messages. Linked actors stay for the owner's stop hooks.
    pub(crate) fn close(&self) {
        self.update(|state| {
            if state.stop != Stop::NotBegun {
                state.abort_late_tasks();
                state.count_dropped_casts();
            }
            state.close();
            state.inbox.close();
            state.exit = None;
        });
        self.0.signal.request();
    }

    /// Aborts the tasks for an operator. The owner receives that as their failure.
    pub fn restart(&self) {
        self.close();
        self.update(|state| state.exit = Some(Err(Interrupted::Restarted)));
    }

    /// Aborts everything, because the owner has exited.
    pub fn end(&self) {
        self.close();
        self.update(|state| {
            state.members.clear();
            state.gauges = LimitGauges::new();
            state.owner.take()
        });
    }

    /// Waits until no thread polls a task or an actor that was aborted.
    pub(crate) async fn wait_for_aborted(&self) {
        self.wait_until(|state| state.alive == state.members.len()).await;
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.state.lock();
        let result = change(&mut state);
        state.report_use();
        let has_news = state.has_news();
        let had_news = self.0.has_news.swap(has_news, Ordering::AcqRel);
        if has_news && !had_news {
            state.wake_owner();
        }
        drop(state);
        self.0.changed.notify_waiters();
        result
    }

    async fn wait_until(&self, is_reached: impl Fn(&State) -> bool) {
        loop {
            // This future exists before the state is read, so it misses no change.
            let changed = self.0.changed.notified();
            if is_reached(&self.0.state.lock()) {
                return;
            }
            changed.await;
        }
    }
}

impl fmt::Debug for Tasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tasks").finish_non_exhaustive()
    }
}

impl State {
    fn close(&mut self) {
        self.is_closed = true;
        self.abort_streams();
        self.members.retain(|_, member| member.is_actor());
    }

    fn count_dropped_casts(&self) {
        if let Some(owner) = &self.owner {
            let count = Count::DroppedCast("receiver_ended");
            owner.supervised.actor_tracker().count_many(&owner.name(), count, self.inbox.casts() as u64);
        }
    }

    fn report_use(&mut self) {
        if let Some(owner) = &self.owner {
            self.inbox.report_to(&owner.supervised);
        }
        self.set_gauge(ActorLimit::Tasks, self.members.len());
        self.set_gauge(ActorLimit::TaskMessages, self.inbox.len());
    }

    fn set_gauge(&self, limit: ActorLimit, used: usize) {
        self.gauges.set(limit, used, || self.gauge_owner());
    }

    fn gauge_owner(&self) -> Option<GaugeOwner> {
        self.owner.as_ref().map(|owner| (owner.supervised.actor_tracker().clone(), owner.name()))
    }

    fn has_news(&self) -> bool {
        self.inbox.is_ready() || (self.inbox.is_empty() && self.exit.is_some())
    }

    fn is_idle(&self) -> bool {
        self.inbox.is_idle() && self.exit.is_none() && self.members.values().all(Member::is_actor)
    }

    fn wake_owner(&self) {
        if let Some(owner) = &self.owner {
            owner.waker.wake_by_ref();
        }
    }
}

impl Owner {
    const fn is_entity(&self) -> bool {
        self.entity_policy.is_some()
    }

    fn name(&self) -> ActorName {
        if self.is_entity() { ActorName::entity(&self.label) } else { self.supervised.actor().clone() }
    }
}
