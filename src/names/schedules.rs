//! The durable schedules of a child. A task stores their progress, so the child's mailbox never waits for its directory.
//!
//! ```text
//!  schedule ─▶ Board ◀─ driver: wait ─▶ store "begun" ─▶ offer ─▶ the child runs it as a timer ─▶ store "ended"
//! ```
//!
//! The run of a job is no message. The driver starts it as a linked task, and awaits its result.

mod driver;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tumen_actors::calls::body::Input;
use tumen_actors::supervision::ActorLimit;
use tumen_actors::{call_chain, task};
use tumen_core::Kind;
use tumen_core::encoding::Encoding;
use tumen_core::names::Name;
use tumen_core::names::children::jobs;
use tumen_core::names::children::schedules::key_of;
use tumen_core::partitions::request::Reply;
use tumen_core::schedules::Times;

pub(super) use self::driver::StartRun;
use self::driver::{Board, Driver, Offer, SCHEDULES_MAX, ScheduledRunOutcome, stored_names, stored_times};
use super::child::{Child, Receive};
use super::context::{ChildContext, RunHandler, handler_of};
use crate::error::{Error, Result};
use crate::message::{AnyHandler, Message, store};
use crate::methods::ActorMethods;
use crate::methods::delivery::{Deliver, Deliveries, deliveries};
use crate::node::Node;
pub use crate::timers::times::{Schedule, ScheduledRun};

/// The part of a context that has the schedules.
pub(super) struct Schedules {
    /// Wakes the child's actor. Set once the child has started.
    waker: Option<Waker>,
    /// Created for the first schedule. A context can be used inside `catch_unwind`.
    active: Option<Box<AssertUnwindSafe<Active>>>,
}

#[derive(Default)]
struct Active {
    messages: BTreeMap<String, ScheduledMessage>,
    board: Arc<Board>,
    driver: Option<AbortOnDropHandle<()>>,
    running: Option<ScheduledRun>,
    /// Set for a job, until the driver takes it.
    start_run: Option<StartRun>,
}

struct ScheduledMessage {
    handler: AnyHandler,
    /// See [`Message::CONCURRENCY_LIMIT`].
    limit: Option<&'static str>,
    body: Bytes,
}

/// # Schedules
impl<C: Child + ActorMethods> ChildContext<C> {
    /// Calls a method at a fixed interval, or at the times of a cron expression. The cluster stores the last run under
    /// the schedule's name, so moves, deploys and failovers neither skip a run nor reset the interval. Each instance
    /// must set the schedule again, so call this in [`Child::start`].
    ///
    /// A run is complete when the handler replies. The handler may [keep](Self::reply_later) the reply and pass it to a task. If
    /// the reply is dropped, the run has failed.
    ///
    /// A run that fails or is interrupted is retried with the same [id](ScheduledRun::id), until it has had 5 attempts
    /// and the next run is due. If several runs were missed, tumen catches up on the last one, unless
    /// [`Schedule::skip_if_later_than`] forbids that. This also applies once all dates of a cron expression have
    /// passed, which is not an error.
    ///
    /// The schedule's progress is metadata under `tumen:schedules/`. Each run writes it twice, and every node receives
    /// those writes. The progress lasts as long as the child's saved state, even if a later instance doesn't set the
    /// schedule.
    ///
    /// ```no_run
    /// # use {std::time::Duration, tumen::prelude::*};
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer {
    /// fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
    ///     cx.schedule("hourly", Duration::from_secs(3600)).import()?;
    ///     Ok(Self)
    /// }
    ///
    /// fn import(&mut self) { println!("importing") }
    /// # }
    /// ```
    ///
    /// # Errors
    /// The schedule was not set, for one of these reasons:
    ///
    /// - Its times or its name (1 to 128 letters, digits and `._-@:`) are invalid.
    ///
    /// - The parameters cannot be encoded.
    ///
    /// - The child already has 32 schedules, including those of its previous instances.
    ///
    /// - The child has not stored a schedule yet, and a member runs a version that doesn't support schedules.
    pub fn schedule<'a>(
        &'a mut self,
        name: &'a str,
        times: impl Into<Schedule>,
    ) -> Deliveries<C, Scheduled<'a, C>> {
        deliveries::<C, _>(Scheduled { cx: self, name, times: times.into() })
    }
}

/// A schedule that still needs its message.
pub struct Scheduled<'a, C> {
    cx: &'a mut ChildContext<C>,
    name: &'a str,
    times: Schedule,
}

impl<M: Message, C: Receive<M>> Deliver<M> for Scheduled<'_, C> {
    type Output = Result<()>;

    fn deliver(self, message: M) -> Result<()> {
        self.cx.set_schedule(self.name, self.times, message)
    }
}

impl<C> ChildContext<C> {
    /// Sets a schedule that delivers this message.
    pub(crate) fn set_schedule<M: Message>(
        &mut self,
        name: &str,
        times: impl Into<Schedule>,
        message: M,
    ) -> Result<()>
    where
        C: Receive<M>,
    {
        let body = store(&message).map_err(|err| format!("its message {err}"));
        drop(message);
        body.and_then(|body| {
            let message =
                ScheduledMessage { handler: handler_of::<C, M>(), limit: M::CONCURRENCY_LIMIT, body };
            self.add_schedule(name, times.into(), Some(message))
        })
        .map_err(|err| Error::runtime_rejection(format!("the schedule {name:?} was not set: {err}")))
    }

    /// Sets the only schedule of a job.
    pub(super) fn set_job_schedule(&mut self, times: Schedule, start_run: StartRun) -> Result<()> {
        self.schedules.activate().start_run = Some(start_run);
        self.add_schedule(jobs::SCHEDULE, times, None)
            .map_err(|err| Error::runtime_rejection(format!("the job's schedule was not set: {err}")))
    }

    /// Cancels a schedule and forgets its last run, even if only a previous instance had set it. Returns whether this
    /// instance had set it.
    ///
    /// If a run of the schedule has deferred its reply, that reply is [abandoned](crate::ReplyTo::abandoned).
    pub fn cancel_schedule(&mut self, name: &str) -> bool {
        let was_set =
            self.schedules.active.as_mut().is_some_and(|active| active.messages.remove(name).is_some());
        if was_set || stored_times(self.node_handle(), &key_of(self.name()), name).is_some() {
            self.schedules.activate().board.remove(name);
            self.start_driver();
        }
        self.set_schedule_gauge();
        was_set
    }

    /// Returns the scheduled run that the current handler is carrying out, or `None` if the message didn't come from a
    /// schedule.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let run = cx.scheduled_run().ok_or_else(|| Error::rejected("only the schedule reports"))?;
    /// # Ok(()) }
    /// ```
    pub fn scheduled_run(&self) -> Option<&ScheduledRun> {
        self.schedules.active.as_ref()?.running.as_ref()
    }

    fn add_schedule(
        &mut self,
        name: &str,
        times: Schedule,
        message: Option<ScheduledMessage>,
    ) -> Result<(), String> {
        Kind::new(name).map_err(|err| format!("its name is invalid: {err}"))?;
        let node = self.node_handle();
        let stored = || stored_times(node, &key_of(self.name()), name);
        let times = times.check(&stored).map_err(|err| err.to_string())?;
        // The clock has no say: a child that could start yesterday must start today, and may have a run to make up.
        if times.after(0, 0) == u64::MAX {
            return Err("it would never run".into());
        }

        let stored = stored_names(node, &key_of(self.name()));
        let active = self.schedules.activate();
        active.check_capacity(name, stored)?;

        active.messages.extend(message.map(|message| (name.to_owned(), message)));
        active.board.set(name, times);
        self.set_schedule_gauge();
        self.start_driver();
        Ok(())
    }

    fn set_schedule_gauge(&self) {
        let count = self.schedules.active.as_ref().map_or(0, |active| active.messages.len());
        self.info.tasks.set_gauge(ActorLimit::Schedules, count);
    }

    /// The child has started, so its runs may begin.
    pub(super) fn start_schedules(&mut self, waker: Waker) {
        self.schedules.waker = Some(waker);
        self.start_driver();
    }

    fn start_driver(&mut self) {
        if let Schedules { waker: Some(waker), active: Some(active) } = &mut self.schedules
            && active.driver.is_none()
        {
            let board = Arc::clone(&active.board);
            let driver = Driver::new(
                self.node.get().clone(),
                &self.info,
                board,
                waker.clone(),
                active.start_run.take(),
            );
            active.driver = Some(AbortOnDropHandle::new(task::spawn(driver.run())));
        }
    }
}

impl Active {
    /// Rejects a schedule that would not fit into the record with the `stored` ones.
    fn check_capacity(&self, name: &str, mut stored: Vec<String>) -> Result<(), String> {
        stored.retain(|it| !self.board.knows(it));
        let has_place = self.messages.contains_key(name) || stored.iter().any(|it| it == name);
        if has_place || self.messages.len() + stored.len() < SCHEDULES_MAX {
            return Ok(());
        }

        let limit = format!("a child has at most {SCHEDULES_MAX} schedules; cancel one");
        if stored.is_empty() {
            return Err(limit);
        }
        Err(format!("{limit}; only former instances have set {}", stored.join(", ")))
    }
}

impl Schedules {
    pub(super) const fn new() -> Self {
        Self { waker: None, active: None }
    }

    fn activate(&mut self) -> &mut Active {
        &mut self.active.get_or_insert_default().0
    }

    /// Time since which a run waits for the child, unless this timer is due earlier.
    #[inline]
    pub(super) fn due_before(&self, timer: Option<Instant>) -> Option<Instant> {
        self.active.as_ref()?.board.offered_at().filter(|at| timer.is_none_or(|timer| *at <= timer))
    }

    /// The concurrency limit that the method of the waiting run names.
    pub(super) fn limit_of_offered(&self) -> Option<&'static str> {
        let active = self.active.as_ref()?;
        active.messages.get(&active.board.offered_schedule()?)?.limit
    }

    /// Begins no further run. The future waits until the end of the last one is stored, so that a move doesn't repeat it.
    pub(super) fn finish(&mut self, within: Duration) -> impl Future<Output = ()> + Send + use<> {
        self.waker = None;
        let driver = self.active.as_mut().and_then(|active| {
            active.board.finish();
            active.driver.take()
        });
        async move {
            if let Some(driver) = driver {
                drop(Box::pin(timeout(within, driver)).await);
            }
        }
    }
}

/// Checks the times of a job against those with which the cluster has stored it.
pub(super) fn check_job_times(node: &Node, job: &Name, times: &Schedule) -> Result<(), String> {
    let stored = || stored_times(node, &key_of(job), jobs::SCHEDULE);
    times.clone().check(&stored).map(drop).map_err(|err| err.to_string())
}

/// Carries out the run that waits. If the future is dropped, that counts as a failed attempt.
pub(super) fn run_offered<'a, C: Send + 'static>(
    child: &'a mut C,
    cx: &'a mut ChildContext<C>,
) -> BoxFuture<'a, Reply> {
    let offer = cx.schedules.active.as_ref().and_then(|active| active.board.take_offer());
    Box::pin(async move {
        if let Some(Offer { run, done, .. }) = offer
            && let Some(active) = &mut cx.schedules.active
            && let Some(message) = active.messages.get(run.schedule())
        {
            let handler: RunHandler<C> = message.handler.get();
            let body = message.body.clone();
            let key_lifetime = active.running.insert(run).key_lifetime;
            let handled = handler(child, cx, Input::Encoded(body), Encoding::Named);
            let reply = call_chain::keeping_keys(key_lifetime, handled).await;
            cx.schedules.active.iter_mut().for_each(|active| active.running = None);

            let outcome = match cx.replies.take_present() {
                Some(kept) => ScheduledRunOutcome::Kept(kept),
                None => ScheduledRunOutcome::Replied(reply),
            };
            // The driver reports a failure.
            drop(done.send(outcome));
        }
        Ok(Bytes::new())
    })
}
