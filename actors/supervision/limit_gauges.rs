//! Measures how much each actor uses of the limits that apply to one actor, and warns before it reaches one.
//!
//! ```text
//!  actor ─ set ─▶ LimitGauges ─ from an eighth of a limit ─▶ ActorTracker ─┬─▶ metrics: the fullest actor
//!                                                                          └─▶ LimitWatch ─▶ health
//! ```

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tumen_core::SortedMap;
use tumen_core::entities::{COLLECTIONS_MAX, REMINDERS_MAX, STATE_LEN_MAX};
use tumen_core::names::queue::outbox::MAILBOX_LEN_MAX;
use tumen_core::names::registry::directory::VALUE_LEN_MAX;
use tumen_core::supervision::{ActorName, ProblemReport, Trouble};

use super::supervised_instance::Instance;
use super::{ActorTracker, Reported};

/// Health warns from this share of a limit, in percent.
const NEAR_FROM_PERCENT: usize = 80;
/// Number of consecutive checks after which a full queue is no longer a burst.
const SUSTAINED_FROM_CHECKS: u32 = 20;

/// A limit that applies to each actor separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActorLimit {
    /// Tasks, monitors and linked actors.
    Tasks,
    /// Timers.
    Timers,
    /// Callers that wait for a later reply.
    LaterReplies,
    /// Schedules of a child.
    Schedules,
    /// Bytes of a child's saved state.
    SavedState,
    /// Bytes of an entity's state, without its collections.
    EntityState,
    /// Collections of an entity.
    Collections,
    /// Reminders of an entity.
    Reminders,
    /// Messages in the mailbox of a worker or a child.
    Mailbox,
    /// Calls that wait for an entity.
    EntityMailbox,
    /// Messages that an actor's tasks have sent to it.
    TaskMessages,
    /// Casts that wait on their sender's node.
    WaitingCasts,
}

impl ActorLimit {
    /// All limits.
    pub const ALL: [Self; 12] = [
        Self::Tasks,
        Self::Timers,
        Self::LaterReplies,
        Self::Schedules,
        Self::SavedState,
        Self::EntityState,
        Self::Collections,
        Self::Reminders,
        Self::Mailbox,
        Self::EntityMailbox,
        Self::TaskMessages,
        Self::WaitingCasts,
    ];

    /// The most that one actor may use.
    pub const fn max(self) -> usize {
        match self {
            Self::Tasks | Self::Timers => 1024,
            Self::LaterReplies => 8192,
            Self::Schedules => 32,
            Self::SavedState => VALUE_LEN_MAX,
            Self::EntityState => STATE_LEN_MAX,
            Self::Collections => COLLECTIONS_MAX,
            Self::Reminders => REMINDERS_MAX,
            Self::Mailbox | Self::WaitingCasts => MAILBOX_LEN_MAX,
            Self::EntityMailbox | Self::TaskMessages => 4096,
        }
    }

    /// The label of its gauge.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Tasks => "tasks",
            Self::Timers => "timers",
            Self::LaterReplies => "later_replies",
            Self::Schedules => "schedules",
            Self::SavedState => "saved_state_bytes",
            Self::EntityState => "entity_state_bytes",
            Self::Collections => "collections",
            Self::Reminders => "reminders",
            Self::Mailbox => "mailbox",
            Self::EntityMailbox => "entity_mailbox",
            Self::TaskMessages => "task_messages",
            Self::WaitingCasts => "waiting_casts",
        }
    }

    /// An actor that has never used this much isn't measured, so most actors cost nothing.
    pub(crate) const fn shown_from(self) -> usize {
        self.max() / 8
    }

    const fn is_queue(self) -> bool {
        matches!(self, Self::Mailbox | Self::EntityMailbox | Self::TaskMessages | Self::WaitingCasts)
    }
}

/// The node and the name of an actor that has gauges.
pub type GaugeOwner = (ActorTracker, ActorName);

/// Shows what one actor uses of some limits, until it is dropped.
#[derive(Debug, Default)]
pub struct LimitGauges(OnceLock<Arc<Readings>>);

#[derive(Debug)]
pub(super) struct Readings {
    actor: ActorName,
    used: [AtomicUsize; ActorLimit::ALL.len()],
}

/// What one actor uses of one limit.
#[derive(Debug)]
pub(crate) struct LimitUse {
    pub(crate) limit: ActorLimit,
    pub(crate) actor: ActorName,
    pub(crate) used: usize,
}

impl LimitGauges {
    /// Creates gauges that show nothing yet.
    pub const fn new() -> Self {
        Self(OnceLock::new())
    }

    /// Sets a gauge. `owner` is called only when the actor first uses a notable part of a limit.
    #[inline]
    pub fn set(&self, limit: ActorLimit, used: usize, owner: impl FnOnce() -> Option<GaugeOwner>) {
        if used >= limit.shown_from()
            && self.0.get().is_none()
            && let Some(owner) = owner()
        {
            self.register(owner);
        }
        self.update(limit, used);
    }

    /// As [`Self::set`], for a change that can't be the first notable one.
    #[inline]
    pub fn update(&self, limit: ActorLimit, used: usize) {
        if let Some(readings) = self.0.get() {
            readings.used[limit as usize].store(used, Ordering::Relaxed);
        }
    }

    #[cold]
    fn register(&self, (actor_tracker, actor): GaugeOwner) {
        let readings = self.0.get_or_init(|| Arc::new(Readings { actor, used: Default::default() }));
        actor_tracker.0.gauges.lock().push(Arc::downgrade(readings));
    }
}

impl ActorTracker {
    /// Returns the fullest actor of each limit, and all others that are near one.
    pub(crate) fn limits_used(&self) -> Vec<LimitUse> {
        let mut all = Vec::new();
        let mut most = [0; ActorLimit::ALL.len()];
        let mut add = |limit: ActorLimit, actor: &ActorName, used| {
            if used > most[limit as usize] || is_near(limit, used) {
                most[limit as usize] = most[limit as usize].max(used);
                all.push(LimitUse { limit, actor: actor.clone(), used });
            }
        };

        self.0.gauges.lock().retain(|readings| {
            let Some(readings) = readings.upgrade() else { return false };
            for (limit, used) in ActorLimit::ALL.into_iter().zip(&readings.used) {
                add(limit, &readings.actor, used.load(Ordering::Relaxed));
            }
            true
        });
        for instance in self.instances(Instance::is_busy) {
            add(ActorLimit::Mailbox, &instance.actor, instance.own_mailbox_len());
        }
        all
    }
}

/// Reports the actors that are near a limit.
pub(crate) struct LimitWatch {
    actor_tracker: ActorTracker,
    near: SortedMap<(ActorLimit, ActorName), Near>,
}

struct Near {
    checks: u32,
    _reported: Option<Reported>,
}

impl LimitWatch {
    pub(crate) const fn new(actor_tracker: ActorTracker) -> Self {
        Self { actor_tracker, near: SortedMap::new() }
    }

    /// Replaces the reports. A queue that already rejects messages is one of the known `problems`.
    pub(crate) fn check(&mut self, uses: Vec<LimitUse>, problems: &ProblemReport) {
        let is_overloaded = |actor: &ActorName| {
            problems
                .kinds
                .iter()
                .any(|it| it.trouble == Trouble::Overloaded && it.oldest.actor.kind == actor.kind)
        };

        // The previous reports are dropped last, so that a problem keeps its age.
        let previous = std::mem::take(&mut self.near);
        for LimitUse { limit, actor, used } in uses.into_iter().filter(|it| is_near(it.limit, it.used)) {
            let key = (limit, actor.clone());
            let checks = previous.get(&key).map_or(1, |it| it.checks.saturating_add(1));
            let is_due = !limit.is_queue() || (checks >= SUSTAINED_FROM_CHECKS && !is_overloaded(&actor));
            let detail = format!("it uses {used} of {} for the limit `{}`", limit.max(), limit.name());
            let reported = is_due.then(|| self.actor_tracker.report(actor, Trouble::NearLimit, detail));
            self.near.insert(key, Near { checks, _reported: reported });
        }
    }
}

const fn is_near(limit: ActorLimit, used: usize) -> bool {
    used * 100 >= limit.max() * NEAR_FROM_PERCENT
}
