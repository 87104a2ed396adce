//! The timers of one worker, child or entity. Each delivers a message to one of its handlers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::supervision::{ActorLimit, GaugeOwner, LimitGauges};
use tumen_actors::transport::Deadline;
use tumen_core::call_chain::CallChain;

use crate::error::{Error, Result};
use crate::message::{AnyHandler, EncodeError, Message, store};

#[cfg(feature = "cron")]
pub(crate) mod cron;
#[cfg(feature = "entities")]
mod entities;
pub(crate) mod log;
pub(crate) mod times;

/// Maximum number of timers of one actor.
const TIMERS_MAX: usize = ActorLimit::Timers.max();

/// Timers in the order in which they are due.
pub(crate) struct Timers {
    /// Checkpoints share the list until it changes.
    list: Option<Arc<TimerList>>,
    /// Name of the timer whose handler is about to begin.
    fired: Option<Arc<str>>,
    gauges: LimitGauges,
}

/// The timers of a worker or a child when a handler began.
pub(crate) struct Checkpoint {
    list: Option<Arc<TimerList>>,
    fired: Option<Arc<str>>,
}

#[derive(Clone)]
struct TimerList(Vec<Timer>);

#[derive(Clone)]
struct Timer {
    name: Arc<str>,
    due: Instant,
    schedule: Schedule,
    handler: AnyHandler,
    /// See [`Message::CONCURRENCY_LIMIT`].
    limit: Option<&'static str>,
    /// The message with field names. As bytes it needs neither `Clone` nor `Sync`.
    body: Bytes,
    /// The trace of the handler that set it. A timer that repeats has none.
    cause: CallChain,
}

/// The times at which a timer fires.
#[derive(Clone)]
pub(crate) enum Schedule {
    After(Duration),
    Every(Duration),
    #[cfg(feature = "cron")]
    Cron(Box<cron::CronSchedule>),
}

impl Schedule {
    /// Returns the time until the timer fires next. `late` is the delay of its last firing, if there was one.
    fn next_delay(&mut self, late: Option<Duration>) -> Option<Duration> {
        match (self, late) {
            (Self::After(delay) | Self::Every(delay), None) => Some(*delay),
            (Self::After(_), Some(_)) => None,
            (Self::Every(period), Some(late)) => {
                Some(*period - Duration::from_nanos_u128(late.as_nanos() % period.as_nanos()))
            }
            #[cfg(feature = "cron")]
            (Self::Cron(cron), _) => cron.next_delay(),
        }
    }
}

impl Timers {
    pub(crate) const fn new() -> Self {
        Self::of(None)
    }

    const fn of(list: Option<Arc<TimerList>>) -> Self {
        Self { list, fired: None, gauges: LimitGauges::new() }
    }

    /// Shows the number of timers. Call it after the application has set one.
    pub(crate) fn set_gauge(&self, owner: impl FnOnce() -> Option<GaugeOwner>) {
        self.gauges.set(ActorLimit::Timers, self.all().len(), owner);
    }

    /// Sets a timer, and replaces one with the same name.
    pub(crate) fn set<M: Message>(
        &mut self,
        name: &str,
        schedule: Schedule,
        message: M,
        handler: AnyHandler,
    ) -> Result<()> {
        let body = store(&message);
        drop(message);
        self.set_encoded(name, schedule, body, handler, M::CONCURRENCY_LIMIT)
    }

    fn set_encoded(
        &mut self,
        name: &str,
        mut schedule: Schedule,
        body: Result<Bytes, EncodeError>,
        handler: AnyHandler,
        limit: Option<&'static str>,
    ) -> Result<()> {
        let rejected = |err: &str| Error::runtime_rejection(format!("the timer {name:?} was not set: {err}"));
        if matches!(schedule, Schedule::Every(Duration::ZERO)) {
            return Err(rejected("its period is zero"));
        }

        let body = body.map_err(|err| rejected(&format!("its message {err}")))?;
        let Some(delay) = schedule.next_delay(None) else {
            // All dates of its cron expression have passed.
            self.cancel(name);
            return Ok(());
        };

        if !self.cancel(name) && self.all().len() >= TIMERS_MAX {
            return Err(rejected(&format!("an actor has at most {TIMERS_MAX} timers; cancel one")));
        }
        let cause = if matches!(schedule, Schedule::After(_)) {
            call_chain::cause_of_timer()
        } else {
            CallChain::EMPTY
        };
        self.insert(Timer {
            cause,
            name: name.into(),
            due: Deadline::after(delay).instant(),
            schedule,
            handler,
            limit,
            body,
        });
        Ok(())
    }

    /// Returns whether the timer existed.
    pub(crate) fn cancel(&mut self, name: &str) -> bool {
        self.position(name).map(|at| self.remove(at)).is_some()
    }

    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.all().first().map(|timer| timer.due)
    }

    /// The concurrency limit that the method of the first timer names.
    pub(crate) fn limit_of_next(&self) -> Option<&'static str> {
        self.all().first()?.limit
    }

    pub(crate) fn name_of_next(&self) -> Option<Arc<str>> {
        Some(Arc::clone(&self.all().first()?.name))
    }

    /// Fires the first timer: returns its handler, message and cause, and sets it again if it repeats.
    pub(crate) fn fire(&mut self) -> Option<(AnyHandler, Bytes, CallChain)> {
        let mut timer = (!self.all().is_empty()).then(|| self.remove(0))?;
        let fired = (timer.handler, timer.body.clone(), timer.cause.clone());
        self.fired = Some(Arc::clone(&timer.name));
        if let Some(delay) = timer.schedule.next_delay(Some(timer.due.elapsed())) {
            self.insert(Timer { due: Deadline::after(delay).instant(), ..timer });
        }
        Some(fired)
    }

    /// A handler of a worker or a child begins.
    pub(crate) fn checkpoint(&mut self) -> Checkpoint {
        Checkpoint { list: self.list.clone(), fired: self.fired.take() }
    }

    /// Undoes the changes of a handler that failed. The state of a worker or a child isn't rolled back, so a timer that
    /// sets itself again, or cancels itself, still does.
    pub(crate) fn roll_back(&mut self, before: Checkpoint) {
        let after = Self::of(std::mem::replace(&mut self.list, before.list));
        self.update_gauge();
        let Some(name) = before.fired else { return };
        self.cancel(&name);
        if let Some(at) = after.position(&name) {
            self.insert(after.all()[at].clone());
        }
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.all().iter().position(|timer| *timer.name == *name)
    }

    fn insert(&mut self, timer: Timer) {
        let at = self.all().partition_point(|other| other.due <= timer.due);
        self.all_mut().insert(at, timer);
        self.update_gauge();
    }

    fn remove(&mut self, at: usize) -> Timer {
        let timer = self.all_mut().remove(at);
        self.update_gauge();
        timer
    }

    fn update_gauge(&self) {
        self.gauges.update(ActorLimit::Timers, self.all().len());
    }

    fn all(&self) -> &[Timer] {
        self.list.as_ref().map_or(&[], |list| &list.0)
    }

    fn all_mut(&mut self) -> &mut Vec<Timer> {
        &mut Arc::make_mut(self.list.get_or_insert_with(|| Arc::new(TimerList(Vec::new())))).0
    }
}
