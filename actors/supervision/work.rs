//! Counts the outcomes of one node's background work by type, kind and method, and passes the failures to the
//! [`streaks`].
//!
//! The number of counters is limited, because they are metrics. A success takes no lock, unless its kind has failed before.

mod streaks;

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use arc_swap::ArcSwap;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use tumen_core::partitions::failure::with_details;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::CallError;
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::{ActorName, FailingWork, Recovery, Role, Work, WorkStreak, shortened};
use tumen_core::{MonotonicTime, SortedMap, UnixMillis};

use self::streaks::KindStreaks;
pub(crate) use self::streaks::{KindUpdate, Streaks};
use super::stop_signal::StopSignal;
use crate::clock::Clock;

/// Number of methods of one sort and kind that are kept apart. Timers and tasks can have any number of names.
const METHODS_MAX: usize = 32;
/// Number of counters from which all further methods share [`OTHER`].
const COUNTERS_MAX: usize = 1024;
const OTHER: &str = "(other)";
/// Time for which the last failure is shown.
const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(300);
/// Each counter logs at most one rejection in this time.
const LOG_REJECTION_EVERY: Duration = Duration::from_secs(60);

/// One run of background work.
#[derive(Clone, Copy)]
pub struct WorkRun<'a> {
    work: Work,
    kind: &'a str,
    method: &'a str,
    key: &'a str,
    is_of_entity: bool,
    recovery: Recovery,
    host: Option<&'a StopSignal>,
}

/// The outcome of a run.
#[derive(Clone, Debug)]
pub enum WorkOutcome {
    /// It has succeeded.
    Succeeded,
    /// The application has rejected it, with this text.
    Rejected(String),
    /// It has failed with this error.
    Failed(String),
}

/// The totals for one type of work, kind and method, since the node's start.
#[derive(Clone, Debug)]
pub struct WorkTotals {
    /// The sort.
    pub work: Work,
    /// Kind of its actors.
    pub kind: String,
    /// Name of its method, schedule, timer or task.
    pub method: String,
    /// Number of runs that succeeded.
    pub successes: u64,
    /// Number of runs that failed.
    pub failures: u64,
    /// Number of runs that the application rejected.
    pub rejections: u64,
    /// Time of the last success.
    pub succeeded_at: Option<UnixMillis>,
    /// Set while nothing but rejections occur.
    pub rejected: Option<FailingWork>,
    /// The key and the error of its last failure, if that was in the last 5 minutes.
    pub last_failure: Option<(String, String)>,
}

/// The outcomes of one node's background work.
pub struct WorkOutcomes {
    clock: Clock,
    /// By the hash of their names. The map changes only under `adding`.
    counters: ArcSwap<SortedMap<u64, Arc<Counter>>>,
    adding: Mutex<()>,
    streaks: Streaks,
}

struct Counter {
    work: Work,
    kind: String,
    method: String,
    successes: AtomicU64,
    /// In milliseconds since 1970.
    succeeded_at: AtomicU64,
    streaks: Arc<KindStreaks>,
    has_rejections: AtomicBool,
    problems: Mutex<Problems>,
}

#[derive(Default)]
struct Problems {
    failures: u64,
    rejections: u64,
    rejected: Option<WorkStreak>,
    logged_at: Option<MonotonicTime>,
    last_failure: Option<LastFailure>,
}

struct LastFailure {
    at: MonotonicTime,
    key: String,
    error: String,
}

impl<'a> WorkRun<'a> {
    /// Names a run of any actor.
    pub fn new(work: Work, actor: &'a ActorName, method: &'a str) -> Self {
        let is_of_entity = actor.role == Role::Entity;
        Self {
            work,
            kind: &actor.kind,
            method,
            key: &actor.name,
            is_of_entity,
            recovery: Recovery::Success,
            host: None,
        }
    }

    /// Names a run of the entity with the id `kind/key`. The name of its method may begin with `kind.`.
    pub fn of_entity(work: Work, id: &'a str, name: &'a str) -> Self {
        let (kind, key) = id.split_once('/').unwrap_or((id, ""));
        let method = name.strip_prefix(kind).and_then(|rest| rest.strip_prefix('.')).unwrap_or(name);
        Self { work, kind, method, key, is_of_entity: true, recovery: Recovery::Success, host: None }
    }

    /// Marks work that can run forever without a success. Only the absence of further failures shows that it has
    /// recovered.
    pub(crate) const fn endless(self) -> Self {
        Self { recovery: Recovery::Silence, ..self }
    }

    /// Its failure is forgotten once this signal is raised, because the next instance may not do this work at all.
    pub(crate) const fn hosted_by(self, host: &'a StopSignal) -> Self {
        Self { host: Some(host), ..self }
    }

    /// The actors whose success clears this work's failures. Among a million entities, one always has a bad record, so
    /// entities count together. Each worker or child counts separately, because no other one does its work.
    const fn unit(&self) -> &'a str {
        if self.is_of_entity { "" } else { self.key }
    }
}

impl WorkOutcome {
    /// Returns the outcome of a handler with this result.
    pub fn of<T>(result: &Result<T, CallError>) -> Self {
        match result {
            Ok(_) => Self::Succeeded,
            Err(error @ CallError::Rejected(_)) if RejectReason::of(error).is_none() => {
                Self::Rejected(text_of(error))
            }
            Err(error) => Self::Failed(text_of(error)),
        }
    }
}

/// Returns the application's own words. The rest of an error's text is advice for a caller, and this work has none.
pub fn text_of(error: &CallError) -> String {
    error.failure().map_or_else(|| error.to_string(), |it| with_details(it.reason(), it.details.as_deref()))
}

impl WorkOutcomes {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, counters: ArcSwap::default(), adding: Mutex::new(()), streaks: Streaks::new(clock) }
    }

    /// Records the outcome of a run.
    pub fn record(&self, run: WorkRun<'_>, outcome: &WorkOutcome) {
        let counters = self.counters.load();
        let find = |method| counters.get(&hash_of(run, method));
        // A kind has the counter `OTHER` only once it gets no further counters.
        match find(run.method).or_else(|| find(OTHER)) {
            Some(counter) => counter.record(self.clock, run, outcome),
            None => self.add_counter(run).record(self.clock, run, outcome),
        }
    }

    /// The totals, sorted by type of work, kind and method.
    pub fn totals(&self) -> Vec<WorkTotals> {
        let now = self.clock.now();
        let mut totals: Vec<_> = self.counters.load().values().map(|it| it.totals(now)).collect();
        totals.shared_sort_by(|a, b| (a.work, &a.kind, &a.method).cmp(&(b.work, &b.kind, &b.method)));

        totals
    }

    /// The failures that health judges.
    pub(crate) const fn streaks(&self) -> &Streaks {
        &self.streaks
    }

    #[cold]
    fn add_counter(&self, run: WorkRun<'_>) -> Arc<Counter> {
        let _adding = self.adding.lock();
        let mut counters = SortedMap::clone(&self.counters.load());
        let methods = counters.values().filter(|it| it.work == run.work && it.kind == run.kind).count();
        let has_capacity = methods < METHODS_MAX && counters.len() < COUNTERS_MAX;
        let method = if has_capacity { run.method } else { OTHER };

        let new = || {
            Arc::new(Counter {
                work: run.work,
                kind: run.kind.to_owned(),
                method: shortened(method),
                successes: AtomicU64::new(0),
                succeeded_at: AtomicU64::new(0),
                streaks: self.streaks.of(run.work, run.kind),
                has_rejections: AtomicBool::new(false),
                problems: Mutex::default(),
            })
        };
        let counter = Arc::clone(counters.entry(hash_of(run, method)).or_insert_with(new));
        self.counters.store(Arc::new(counters));
        counter
    }
}

fn hash_of(run: WorkRun<'_>, method: &str) -> u64 {
    FixedState::default().hash_one((run.work, run.kind, method))
}

impl Counter {
    fn record(&self, clock: Clock, run: WorkRun<'_>, outcome: &WorkOutcome) {
        self.streaks.record(run, outcome);
        if matches!(outcome, WorkOutcome::Succeeded) {
            self.successes.fetch_add(1, Relaxed);
            self.succeeded_at.store(clock.unix().0, Relaxed);
            if !self.has_rejections.load(Relaxed) {
                return;
            }
        }

        let mut problems = self.problems.lock();
        match outcome {
            WorkOutcome::Succeeded => problems.rejected = None,
            WorkOutcome::Rejected(reason) => problems.add_rejection(clock.now(), run, reason),
            WorkOutcome::Failed(error) => problems.add_failure(clock.now(), run, error),
        }
        self.has_rejections.store(problems.rejected.is_some(), Relaxed);
    }

    fn totals(&self, now: MonotonicTime) -> WorkTotals {
        let Self { work, kind, method, .. } = self;
        let problems = self.problems.lock();
        let recent = problems.last_failure.as_ref().filter(|it| now.since(it.at) < FAILURE_SHOWN_FOR);

        WorkTotals {
            work: *work,
            kind: kind.clone(),
            method: method.clone(),
            successes: self.successes.load(Relaxed),
            failures: problems.failures,
            rejections: problems.rejections,
            succeeded_at: Some(UnixMillis(self.succeeded_at.load(Relaxed))).filter(|at| at.0 > 0),
            last_failure: recent.map(|it| (it.key.clone(), it.error.clone())),
            rejected: problems.rejected.as_ref().and_then(|it| it.as_rejections(now, kind, method)),
        }
    }
}

impl Problems {
    fn add_failure(&mut self, now: MonotonicTime, run: WorkRun<'_>, error: &str) {
        self.failures += 1;
        self.last_failure = Some(LastFailure { at: now, key: shortened(run.key), error: shortened(error) });
    }

    fn add_rejection(&mut self, now: MonotonicTime, run: WorkRun<'_>, reason: &str) {
        self.rejections += 1;
        let rejected = self.rejected.get_or_insert_with(|| WorkStreak::new(run.work, Recovery::Success, now));
        rejected.handle_failure(now, run.key, reason, None);

        if self.logged_at.is_none_or(|at| now.since(at) >= LOG_REJECTION_EVERY) {
            self.logged_at = Some(now);
            let WorkRun { work, kind, method, key, .. } = run;
            let total = self.rejections;
            tracing::info!(
                work = work.as_str(),
                kind,
                method,
                ?key,
                why = shortened(reason),
                total,
                "work rejected"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::supervision::Sharing;

    use super::*;

    fn failure() -> WorkOutcome {
        WorkOutcome::Failed("no database".to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_names_makes_few_counters() {
        let outcomes = WorkOutcomes::new(Clock::tokio());
        for number in 0..1000 {
            outcomes.record(WorkRun::of_entity(Work::Timer, "cart/ann", &number.to_string()), &failure());
        }

        let totals = outcomes.totals();
        assert_eq!(totals.len(), METHODS_MAX + 1);
        assert_eq!(totals.iter().map(|it| it.failures).sum::<u64>(), 1000);
    }

    #[tokio::test(start_paused = true)]
    async fn more_failing_children_than_are_remembered_are_reported_until_they_leave() {
        let outcomes = WorkOutcomes::new(Clock::tokio());
        let host = StopSignal::default();
        for _ in 0..5 {
            for number in 0..200 {
                let child = ActorName::new(Role::Child, "feed", number.to_string());
                outcomes.record(WorkRun::new(Work::Timer, &child, "poll").hosted_by(&host), &failure());
            }
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        assert_eq!(outcomes.streaks().failing(Sharing::Cluster).len(), 1);

        host.request();
        assert_eq!(outcomes.streaks().failing(Sharing::Cluster), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_method_without_its_own_counter_is_reported() {
        let outcomes = WorkOutcomes::new(Clock::tokio());
        let child = ActorName::new(Role::Child, "feed", "news");
        for _ in 0..5 {
            for number in 0..2 * METHODS_MAX {
                let outcome = if number == METHODS_MAX + 1 { failure() } else { WorkOutcome::Succeeded };
                outcomes.record(WorkRun::new(Work::Timer, &child, &number.to_string()), &outcome);
            }
            tokio::time::advance(Duration::from_secs(10)).await;
        }

        let failing = outcomes.streaks().failing(Sharing::Cluster);
        assert_eq!(failing.into_iter().map(|it| it.method).collect::<Vec<_>>(), ["33"]);
    }
}
