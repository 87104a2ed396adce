//! The task that runs the schedules of one instance. Each round begins with the stored record, which a restore may change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};
use tumen_actors::calls::kept_reply::KeptReply;
use tumen_actors::cluster::LeaseGuard;
use tumen_actors::maintenance_timer;
use tumen_actors::names::NameFailure;
use tumen_actors::names::children::child::{ChildStartInfo, actor_name};
use tumen_actors::supervision::{Reported, StopSignal, WorkOutcome, WorkRun, text_of};
use tumen_actors::transport::Deadline;
use tumen_core::NodeBoot;
use tumen_core::backoff::Backoff;
use tumen_core::names::children::job_run::{AttemptResult, RunOutcome};
use tumen_core::names::children::schedules::{JobHistory, ScheduleProgress, ScheduleRecord, key_of};
use tumen_core::names::registry::directory::Refused;
use tumen_core::names::{FencingToken, Name};
use tumen_core::partitions::request::{PublicCallError, Reply};
use tumen_core::schedules::{Times, Turn};
use tumen_core::supervision::{ActorName, Trouble, Work};

use crate::node::Node;
use crate::timers::log::ChildSchedule;
use crate::timers::times::{CheckedTimes, ScheduledRun};

/// Number of schedules of one child. Their record fits into one value of metadata.
pub(super) const SCHEDULES_MAX: usize = tumen_actors::supervision::ActorLimit::Schedules.max();
/// Interval at which a waiting driver notices a jump of the wall clock, or a restored record.
const REVIEW_EVERY: Duration = Duration::from_secs(5);
/// The same for a job, whose driver also has to notice an operator's request for a run.
const REVIEW_JOB_EVERY: Duration = Duration::from_millis(500);
/// A failure is stored together with the next attempt if that begins within this time, which saves a replicated write.
const SHARE_WRITE_WITHIN: Duration = Duration::from_secs(2);
/// Pauses while the record can't be read or written.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// Health shows a record that could not be stored this many times in a row.
const FAILURES_SHOWN: u32 = 3;
/// Health shows a missing reply once it delays the next run, but not before this time.
const MISSING_REPLY_SHOWN_AFTER_MS: u64 = 60_000;
/// Longest time for which the idempotency keys of a run are kept for its retries.
const RETRIED_FOR_MAX: Duration = Duration::from_hours(32 * 24);

/// Starts an attempt of a job. The result is lost if the attempt is aborted, which makes its instance exit.
pub(in crate::names) type StartRun =
    Box<dyn Fn(ScheduledRun) -> oneshot::Receiver<Result<(), String>> + Send + Sync>;

/// The content of a [`ScheduleRecord`].
type Record = BTreeMap<String, ScheduleProgress>;

/// Returns the text of the times with which a schedule is stored under a child's key.
pub(super) fn stored_times(node: &Node, key: &Name, schedule: &str) -> Option<String> {
    let record: Value = serde_json::from_slice(&node.names().meta(key)?.value).ok()?;
    record[schedule]["times"].as_str().map(str::to_owned)
}

/// Returns the names of the schedules under a child's key. Those of other versions of the program stay there, because a deploy
/// moves the child back and forth.
pub(super) fn stored_names(node: &Node, key: &Name) -> Vec<String> {
    let record = node.names().meta(key).and_then(|meta| ScheduleRecord::decode(&meta.value).ok());
    record.unwrap_or_default().0.into_keys().collect()
}

/// The state that a child shares with its driver.
#[derive(Default)]
pub(super) struct Board {
    state: Mutex<BoardState>,
    changed: Notify,
}

#[derive(Default)]
struct BoardState {
    declared: BTreeMap<String, Declared>,
    /// The cancelled schedules that may still be stored.
    cancelled: BTreeSet<String>,
    last_serial: u64,
    offer: Option<Offer>,
    is_finishing: bool,
}

#[derive(Clone)]
struct Declared {
    times: Arc<CheckedTimes>,
    /// Tells a schedule from a cancelled one with the same name.
    serial: u64,
}

/// A run whose beginning is stored.
pub(super) struct Offer {
    pub(super) run: ScheduledRun,
    pub(super) done: oneshot::Sender<ScheduledRunOutcome>,
    at: Instant,
}

/// The result of a run's handler.
pub(super) enum ScheduledRunOutcome {
    Replied(Reply),
    /// The run continues until this reply is sent or dropped.
    Kept(Arc<KeptReply>),
}

impl Board {
    pub(super) fn set(&self, name: &str, times: CheckedTimes) {
        let mut state = self.state.lock();
        state.cancelled.remove(name);
        state.last_serial += 1;
        let serial = state.declared.get(name).map_or(state.last_serial, |before| before.serial);
        state.declared.insert(name.to_owned(), Declared { times: Arc::new(times), serial });
        self.changed.notify_one();
    }

    pub(super) fn remove(&self, name: &str) {
        let mut state = self.state.lock();
        state.declared.remove(name);
        state.cancelled.insert(name.to_owned());
        state.offer.take_if(|offer| offer.run.schedule() == name);
        self.changed.notify_one();
    }

    /// Returns whether this instance has set or cancelled a schedule.
    pub(super) fn knows(&self, name: &str) -> bool {
        let state = self.state.lock();
        state.declared.contains_key(name) || state.cancelled.contains(name)
    }

    pub(super) fn finish(&self) {
        let mut state = self.state.lock();
        state.is_finishing = true;
        state.offer = None;
        self.changed.notify_one();
    }

    pub(super) fn take_offer(&self) -> Option<Offer> {
        self.state.lock().offer.take()
    }

    pub(super) fn offered_schedule(&self) -> Option<String> {
        self.state.lock().offer.as_ref().map(|offer| offer.run.schedule().to_owned())
    }

    pub(super) fn offered_at(&self) -> Option<Instant> {
        self.state.lock().offer.as_ref().map(|offer| offer.at)
    }

    fn offer(&self, run: ScheduledRun) -> oneshot::Receiver<ScheduledRunOutcome> {
        let (done, result) = oneshot::channel();
        let mut state = self.state.lock();
        state.offer = if state.is_finishing { None } else { Some(Offer { run, done, at: Instant::now() }) };
        result
    }
}

pub(super) struct Driver {
    node: Node,
    boot: NodeBoot,
    child: Name,
    key: Name,
    number: FencingToken,
    stop_signal: StopSignal,
    board: Arc<Board>,
    waker: Waker,
    /// The schedules of the last round that was stored.
    known: BTreeMap<String, Declared>,
    /// By schedule. These schedules begin no further run, while the others continue.
    pending: BTreeMap<String, PendingRun>,
    /// The attempts whose results are not stored yet.
    ended: Vec<(ScheduledRun, AttemptResult)>,
    /// Set for a job.
    start_run: Option<StartRun>,
    /// True once a job's attempt was aborted, so that its instance is about to exit.
    is_exiting: bool,
    /// Set while a schedule waits for a clock that has gone back.
    clock_behind: Option<Reported>,
}

/// A run whose handler has kept the reply.
struct PendingRun {
    run: ScheduledRun,
    /// No call is attached to it, so it holds a sent value until that is withdrawn.
    reply: Arc<KeptReply>,
    /// See [`Declared::serial`].
    serial: u64,
    /// Time from which health shows the run, in milliseconds since 1970.
    overdue_ms: u64,
    reported: Option<Reported>,
}

/// What follows a round.
enum Next {
    Run(ScheduledRun),
    Wait(Duration),
}

impl Driver {
    pub(super) fn new(
        node: Node,
        info: &ChildStartInfo,
        board: Arc<Board>,
        waker: Waker,
        start_run: Option<StartRun>,
    ) -> Self {
        Self {
            node,
            boot: info.node.clone(),
            child: info.name.clone(),
            key: key_of(&info.name),
            number: info.number,
            stop_signal: info.stop_signal.clone(),
            board,
            waker,
            known: BTreeMap::new(),
            pending: BTreeMap::new(),
            ended: Vec::new(),
            start_run,
            is_exiting: false,
            clock_behind: None,
        }
    }

    pub(super) async fn run(mut self) {
        let mut delay = RETRY_BACKOFF.first;
        loop {
            let is_last = self.board.state.lock().is_finishing;
            self.review_pending();

            let next = match self.own_actor() {
                Some(actor) => self.round(&actor, !is_last && self.may_begin_run()).await,
                None => None,
            };
            if is_last {
                return;
            }
            delay = if next.is_some() { RETRY_BACKOFF.first } else { RETRY_BACKOFF.next(delay) };
            match next {
                Some(Next::Run(run)) => self.carry_out(run).await,
                Some(Next::Wait(wait)) if self.is_of_job() => self.wait(wait, REVIEW_JOB_EVERY).await,
                Some(Next::Wait(wait)) => self.wait(wait, REVIEW_EVERY).await,
                None => self.wait(Duration::MAX, delay).await,
            }
        }
    }

    fn may_begin_run(&self) -> bool {
        // A stopping node moves its children a few at a time, and a job's run might not finish in the time that is left.
        let is_too_late = self.is_of_job() && self.node.runtime().is_stopping();
        !is_too_late
            && !self.is_exiting
            && !self.stop_signal.is_stopping()
            && !self.lease_guard().restore_pause().holds_work()
    }

    const fn is_of_job(&self) -> bool {
        self.start_run.is_some()
    }

    async fn wait(&self, wait: Duration, review_after: Duration) {
        let mut replies = FuturesUnordered::new();
        for pending in self.pending.values() {
            replies.push(pending.reply.ended());
        }

        tokio::select! {
            biased;
            Some(()) = replies.next() => {}
            () = self.board.changed.notified() => {}
            () = sleep_until(Deadline::after(wait).instant()) => {}
            () = maintenance_timer::sleep(review_after) => {}
        }
    }

    /// Returns the child's name for reports, if this node's table has the child here. Claim and record share a log, so
    /// a table with the current fencing token has all writes of earlier instances. The directory rejects any other
    /// token.
    fn own_actor(&mut self) -> Option<ActorName> {
        let claim =
            self.node.names().table().claim(&self.child).filter(|claim| claim.node() == Some(&self.boot))?;
        // A running child gets another number when its node joins another cluster. A replaced one must not take its successor's.
        if !self.stop_signal.is_stopping() {
            self.number = claim.number;
        }
        Some(actor_name(&self.child, &claim.child()?.spec))
    }

    /// Brings the record up to date and stores it. `None`: that is not allowed now.
    async fn round(&mut self, actor: &ActorName, may_begin: bool) -> Option<Next> {
        let lease_guard = self.lease_guard();
        if !lease_guard.allows_timers_at(lease_guard.now()) {
            return None;
        }

        let now = lease_guard.clock().unix().0;
        let declared = self.board.state.lock().declared.clone();
        let cancelled = self.board.state.lock().cancelled.clone();
        let stored = self.read();

        let mut record = stored.clone();
        record.retain(|name, _| !cancelled.contains(name));
        self.update(&mut record, &declared, now);
        self.log_new_times(&record, &declared, now);
        self.report_clock(actor, &stored, &record, &declared, now);
        let next = if may_begin { self.take_turn(&mut record, &declared, now) } else { None };

        let is_retried_soon = |(run, result): &(ScheduledRun, AttemptResult)| {
            let progress = record
                .get(run.schedule())
                .filter(|it| it.runs.attempts() > 0 && it.runs.due_ms() == run.due_ms);
            let retry_in =
                progress.map(|it| Duration::from_millis(it.runs.next_attempt_ms().saturating_sub(now)));
            // An operator may be waiting for the result of a manual attempt.
            let is_manual = progress
                .and_then(|it| it.results.manual())
                .is_some_and(|it| it.end_ms == Some(result.end_ms));
            !is_manual && retry_in.is_some_and(|wait| wait <= SHARE_WRITE_WITHIN)
        };
        if matches!(next, Some(Next::Wait(_)))
            && !self.ended.is_empty()
            && self.ended.iter().all(is_retried_soon)
        {
            return next;
        }
        if record != stored {
            self.store(actor, &record).await?;
        }

        self.board
            .state
            .lock()
            .cancelled
            .retain(|name| !cancelled.contains(name) || record.contains_key(name));
        self.ended.clear();
        self.known = declared;

        Some(match next {
            // The write has taken some of the time.
            Some(Next::Wait(wait)) => {
                let taken = self.lease_guard().clock().unix().0.saturating_sub(now);
                Next::Wait(wait.saturating_sub(Duration::from_millis(taken)))
            }
            next => next.unwrap_or(Next::Wait(Duration::MAX)),
        })
    }

    fn read(&self) -> Record {
        let Some(meta) = self.node.names().meta(&self.key) else { return Record::new() };
        ScheduleRecord::decode(&meta.value).map(|record| record.0).unwrap_or_else(|error| {
            tracing::warn!(key = %self.key, %error, "stored schedule progress is unreadable, the schedules start over");
            Record::new()
        })
    }

    fn update(&self, record: &mut Record, declared: &BTreeMap<String, Declared>, now: u64) {
        let serial = |all: &BTreeMap<String, Declared>, name: &str| all.get(name).map(|it| it.serial);
        record.retain(|name, _| {
            !self.known.contains_key(name) || serial(&self.known, name) == serial(declared, name)
        });
        for (name, Declared { times, .. }) in declared {
            let progress = record
                .entry(name.clone())
                .or_insert_with(|| ScheduleProgress::new(times.text(), &**times, now));
            if self.is_of_job() {
                progress.results.job.get_or_insert_with(JobHistory::default);
            }
            // The directory completes the attempts of a previous instance, unless it was restored or has an older
            // version.
            if !self.known.contains_key(name) {
                progress.finish_unreported_attempt(now);
            }
            if let Some((run, result)) = self.ended.iter().find(|(run, _)| run.schedule() == name) {
                progress.handle_result(&**times, run.due_ms, result);
            }
            progress.adjust(times.text(), &**times, now);
        }
    }

    /// Logs that the clock has gone back. Health shows it for as long as all runs that are due by that clock have finished.
    fn report_clock(
        &mut self,
        actor: &ActorName,
        stored: &Record,
        record: &Record,
        declared: &BTreeMap<String, Declared>,
        now: u64,
    ) {
        let is_behind = |record: &Record| {
            declared.iter().any(|(name, it)| {
                record
                    .get(name)
                    .is_some_and(|progress| progress.is_clock_behind(it.times.text(), &*it.times, now))
            })
        };
        if self.clock_behind.is_none() && is_behind(stored) {
            tracing::warn!(name = %self.child, "clock has gone back, scheduled runs that have finished are not repeated");
        }

        if !is_behind(record) {
            self.clock_behind = None;
        } else if self.clock_behind.is_none() {
            let detail =
                "its node's clock is behind runs that have finished, so its schedule waits; check the clocks";
            self.clock_behind = Some(self.report(actor.clone(), detail.to_owned()));
        }
    }

    /// Logs the schedules that were set since the last round. One that continues from another instance is no news.
    fn log_new_times(&self, record: &Record, declared: &BTreeMap<String, Declared>, now: u64) {
        for (schedule, Declared { times, serial }) in declared {
            let known = self.known.get(schedule);
            if known.is_some_and(|known| known.serial == *serial && known.times.text() == times.text()) {
                continue;
            }

            let log = self.node.schedule_log();
            let child = &self.child.to_string();
            let set = ChildSchedule { child, schedule, times: times.as_written(), remark: times.remark() };
            let stored = stored_times(&self.node, &self.key, schedule);
            log.warn_of_remark(&set, stored.as_deref() == Some(set.times));
            if known.is_some() || stored.as_deref() != Some(times.text()) {
                log.child_has_set(&set, &|| times.show_runs(record[schedule].runs.ready_at(&**times), now));
            }
        }
    }

    /// Decides about the schedule that is ready first. `None`: there is none.
    fn take_turn(
        &self,
        record: &mut Record,
        declared: &BTreeMap<String, Declared>,
        now: u64,
    ) -> Option<Next> {
        let all = record
            .iter_mut()
            .filter(|(name, _)| !self.pending.contains_key(name.as_str()))
            .filter_map(|(name, progress)| Some((name, progress, &*declared.get(name)?.times)));
        let (schedule, progress, times) =
            all.min_by_key(|(_, progress, times)| progress.runs.ready_at(*times))?;

        let wait = Duration::from_millis(progress.runs.ready_at(times).saturating_sub(now));
        let request = if self.is_of_job() { self.pending_request() } else { None };
        let turn = match request {
            _ if wait.is_zero() => progress.take_turn(times, now),
            Some(_) => progress.take_manual_turn(now),
            None => return Some(Next::Wait(wait)),
        };

        match turn {
            Turn::Begun { due_ms, attempt } => {
                progress.start_attempt(due_ms, attempt, self.boot.node.as_str(), request, now);
                let retried_for = Duration::from_millis(times.after(due_ms, now) - now).min(RETRIED_FOR_MAX);
                let key_lifetime = retried_for.saturating_add(self.node.config().idempotency_retention);
                return Some(Next::Run(ScheduledRun::new(
                    &self.child,
                    schedule,
                    due_ms,
                    attempt,
                    key_lifetime,
                )));
            }
            Turn::Skipped => {
                tracing::info!(name = %self.child, %schedule, "scheduled run is too late, skipped");
            }
            Turn::Abandoned => {
                tracing::warn!(name = %self.child, %schedule, "scheduled run abandoned, none of its attempts succeeded");
            }
        }
        Some(Next::Wait(Duration::ZERO))
    }

    /// Returns the id of an operator's request for a run of this job.
    fn pending_request(&self) -> Option<u64> {
        let job = self.node.names().table().job(&self.child)?;
        job.is_run_requested.then_some(job.last_request)
    }

    /// Retries the same write until its outcome is known, so that an attempt counts once. Returns `None` if the fencing
    /// token is outdated, or a restore has begun.
    async fn store(&self, actor: &ActorName, record: &Record) -> Option<()> {
        let value = ScheduleRecord(record.clone()).encode();
        let within = self.node.config().call_deadline;
        let mut failures = 0_u32;
        let mut reported = None;

        while !self.lease_guard().restore_pause().blocks_calls() {
            let reason = match self
                .node
                .names()
                .put_schedules(&self.child, self.number, value.clone(), within)
                .await
            {
                Ok(()) => return Some(()),
                Err(NameFailure::Refused(Refused::NotFound(_))) => break,
                Err(NameFailure::Call(reason @ PublicCallError::Rejected(_))) => {
                    format!("all nodes need tumen 0.1.6 ({reason})")
                }
                Err(reason) => reason.to_string(),
            };

            failures = failures.saturating_add(1);
            if failures == FAILURES_SHOWN {
                tracing::warn!(name = %self.child, error = reason, "schedule progress cannot be stored, runs are delayed");
                reported.replace(
                    self.report(
                        actor.clone(),
                        format!("its schedules wait until they can be stored: {reason}"),
                    ),
                );
            }
            maintenance_timer::sleep(RETRY_BACKOFF.after(failures)).await;
        }
        None
    }

    async fn carry_out(&mut self, run: ScheduledRun) {
        if let Some(start_run) = &self.start_run {
            let result = start_run(run.clone());
            return self.await_attempt(run, result).await;
        }

        let result = self.board.offer(run.clone());
        self.waker.wake_by_ref();
        match result.await {
            Ok(ScheduledRunOutcome::Replied(reply)) => self.handle_result(run, error_of(&reply).as_deref()),
            Ok(ScheduledRunOutcome::Kept(reply)) => self.add_pending(run, reply),
            // The handler did not begin, or the watchdog has reported its interruption.
            Err(_) => {}
        }
    }

    /// Waits for the attempt of a job.
    async fn await_attempt(&mut self, run: ScheduledRun, mut result: oneshot::Receiver<Result<(), String>>) {
        let overdue_ms = self.overdue_ms(&run);
        let mut reported = None;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut result => break result,
                () = maintenance_timer::sleep(REVIEW_EVERY) => self.report_if_overdue(&run, overdue_ms, &mut reported),
            }
        };

        match result {
            Ok(result) => self.handle_result(run, result.err().as_deref()),
            // A panic, a time limit or a stop has dropped the function. The directory stores the reason of the exit.
            Err(_) => self.is_exiting = true,
        }
    }

    fn add_pending(&mut self, run: ScheduledRun, reply: Arc<KeptReply>) {
        let Some(declared) = self.known.get(run.schedule()) else { return };
        let overdue_ms = self.overdue_ms(&run);
        let pending = PendingRun { run, reply, serial: declared.serial, overdue_ms, reported: None };
        self.pending.insert(pending.run.schedule().to_owned(), pending);
    }

    /// Returns the time from which health shows a run that begins now.
    fn overdue_ms(&self, run: &ScheduledRun) -> u64 {
        let now = self.lease_guard().clock().unix().0;
        let next_ms = self.known.get(run.schedule()).map_or(u64::MAX, |it| it.times.after(run.due_ms, now));
        next_ms.max(now.saturating_add(MISSING_REPLY_SHOWN_AFTER_MS))
    }

    /// Completes each run whose schedule was cancelled, or whose reply was sent or dropped.
    fn review_pending(&mut self) {
        for (name, mut pending) in std::mem::take(&mut self.pending) {
            let serial = self.board.state.lock().declared.get(&name).map(|declared| declared.serial);
            if serial != Some(pending.serial) {
                pending.reply.close();
            } else if !pending.reply.is_abandoned() {
                self.report_if_overdue(&pending.run, pending.overdue_ms, &mut pending.reported);
                self.pending.insert(name, pending);
            } else if let Some(reply) = pending.reply.withdraw() {
                self.handle_result(pending.run, error_of(&reply).as_deref());
            } else if !self.stop_signal.is_stopping() {
                let reason = "the run dropped its reply; send it when the work is done";
                self.handle_result(pending.run, Some(reason));
            }
        }
    }

    fn report_if_overdue(&mut self, run: &ScheduledRun, overdue_ms: u64, reported: &mut Option<Reported>) {
        if reported.is_some() || self.lease_guard().clock().unix().0 < overdue_ms {
            return;
        }
        let Some(actor) = self.own_actor() else { return };

        tracing::warn!(name = %self.child, run = run.id(), "scheduled run has not replied, the next run is delayed");
        let detail = format!(
            "its schedule {} waits for the reply of its last run, which may hang. `tumen actors restart child {}` aborts \
             and retries that run, and a watchdog would do so automatically",
            run.schedule(),
            self.child
        );
        *reported = Some(self.report(actor, detail));
    }

    fn handle_result(&mut self, run: ScheduledRun, error: Option<&str>) {
        let outcome = match error {
            None => RunOutcome::Succeeded,
            Some(_) if self.stop_signal.is_stopping() => RunOutcome::Interrupted,
            Some(_) => RunOutcome::Failed,
        };

        if outcome == RunOutcome::Failed {
            tracing::warn!(name = %self.child, run = run.id(), attempt = run.attempt(), error, "scheduled run failed");
        }
        if outcome != RunOutcome::Interrupted
            && let Some(actor) = self.own_actor()
        {
            let counted = error.map(str::to_owned).map_or(WorkOutcome::Succeeded, WorkOutcome::Failed);
            self.lease_guard()
                .actor_tracker()
                .work()
                .record(WorkRun::new(Work::Schedule, &actor, run.schedule()), &counted);
        }

        #[cfg(feature = "testing")]
        if error.is_none() && self.loses_success(&run) {
            return;
        }
        let now = self.lease_guard().clock().unix().0;
        self.ended.push((run, AttemptResult::new(outcome, error, now)));
    }

    /// Lets a test end the instance before the end of a run's first attempt is stored, as a crash does.
    #[cfg(feature = "testing")]
    fn loses_success(&mut self, run: &ScheduledRun) -> bool {
        let actor_tracker = self.lease_guard().actor_tracker().clone();
        let Some(explorer) = actor_tracker.explorer() else { return false };
        let Some(actor) = self.own_actor() else { return false };

        let work = format!("schedule {}", run.schedule());
        let is_lost = run.attempt() == 1
            && explorer.loses(tumen_actors::supervision::Loss::Success, &actor.to_string(), &work);
        if is_lost {
            actor_tracker.restart(|running| *running == actor);
        }
        is_lost
    }

    fn report(&self, actor: ActorName, detail: String) -> Reported {
        self.lease_guard().actor_tracker().report(actor, Trouble::KeepsFailing, detail)
    }

    fn lease_guard(&self) -> &LeaseGuard {
        self.node.runtime().lease_guard()
    }
}

/// A run is retried whatever its error, so a rejection is a failure too.
fn error_of(reply: &Reply) -> Option<String> {
    reply.as_ref().err().map(text_of)
}
