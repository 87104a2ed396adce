//! Restart decisions of a supervisor for children that stopped.
//!
//! ```text
//!               exit, restart required                     back-off over
//!  Running ───────────────────────────▶ Pending ───────────────────────────▶ Starting ──▶ Running
//!     │  rest_for_one: later children stop      ▲                                │
//!     │  in reverse, and become pending too     └──────── the start failed ──────┘
//!     ├ exit, no restart ───────────▶ Gone
//!     └ too many restarts in the window ──▶ the supervisor fails: all children stop in reverse, its own supervisor decides
//! ```
//!
//! Strategies, restart types and intensity follow Erlang/OTP (`supervisor`, "Design Principles"). The back-off is an
//! addition: OTP restarts without a delay.
//!
//! This module supervises the node's own actors. The application's actors follow their kind's [`Supervision`].

mod actor;
mod policy;
mod problems;
mod streak;
mod streak_table;
mod work;

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::actor::{ActorName, HandlerKind, Role};
pub use self::policy::Supervision;
pub use self::problems::{Case, Finding, ProblemReport, UnhealthyKind, shortened};
pub use self::streak::Streak;
pub use self::streak_table::{Sharing, StreakTable, StreakUpdate};
pub(crate) use self::work::LASTING;
pub use self::work::{FailingWork, KEYS_MAX, Recovery, SUCCEEDED_AFTER, Work, WorkStreak};
use crate::backoff::Backoff;
pub use crate::cluster::health::actor_problems::Trouble;
use crate::time::MonotonicTime;

/// When a child is restarted after it has stopped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restart {
    /// Always.
    #[default]
    Permanent,
    /// Only after a crash.
    Transient,
    /// Never.
    Temporary,
}

/// The children that are restarted together with a failed one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestartStrategy {
    /// No others.
    OneForOne,
    /// All children that were started later, because they may hold references to the failed instance.
    #[default]
    RestForOne,
}

/// Result of a child.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// The child exited normally, or was stopped on request.
    Normal,
    /// The child crashed, was killed, or could not be started.
    Failed(String),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Normal => f.write_str("stopped normally"),
            Self::Failed(reason) => f.write_str(reason),
        }
    }
}

/// Limits and delays of restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// The children that are restarted together with a failed one. Default `rest_for_one`.
    pub strategy: RestartStrategy,
    /// Maximum number of restarts within `window`. At the next failure the supervisor itself fails. Default 5; with 0
    /// it fails at the first failure.
    pub restarts_max: u32,
    /// Time window for `restarts_max`. Default 30 s. The back-off of a child starts from the beginning after it ran for
    /// this time without a failure.
    pub window: Duration,
    /// Delay before a child's first restart. Default 50 ms. The delay doubles with each further failure.
    pub backoff_first: Duration,
    /// Longest delay. Default 5 s. It must be at least `backoff_first` and shorter than `window`. With a longer delay a
    /// child that always fails would never reach `restarts_max`.
    pub backoff_longest: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            strategy: RestartStrategy::default(),
            restarts_max: 5,
            window: Duration::from_secs(30),
            backoff_first: Duration::from_millis(50),
            backoff_longest: Duration::from_secs(5),
        }
    }
}

/// Two settings of the policy contradict each other. Nothing was started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("supervision.{setting} is {value:?}, but must be {must}")]
pub struct PolicyError {
    /// Name of the setting.
    pub setting: &'static str,
    /// Its value.
    pub value: Duration,
    /// The required value, relative to another setting.
    pub must: String,
}

impl RestartPolicy {
    /// Checks the settings against each other.
    ///
    /// # Errors
    /// `backoff_longest` is shorter than `backoff_first`, or not shorter than `window`.
    pub fn check(&self) -> Result<(), PolicyError> {
        let value = self.backoff_longest;
        if value < self.backoff_first {
            let must = format!("at least backoff_first ({:?})", self.backoff_first);
            return Err(PolicyError { setting: "backoff_longest", value, must });
        }
        if value >= self.window {
            let must = format!("shorter than window ({:?})", self.window);
            return Err(PolicyError { setting: "backoff_longest", value, must });
        }
        Ok(())
    }

    fn backoff(&self, failures: u32) -> Duration {
        Backoff::new(self.backoff_first, self.backoff_longest).after(failures)
    }
}

/// Index of a child in the start order, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChildId(pub usize);

/// Decision about a child that has exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// No action: the child is not restarted, or it was stopped on purpose.
    Ignore,
    /// Stop the children in `stop` now, and start those in `start` at the time `at`, both in the given order. This
    /// decision replaces all earlier ones.
    Restart {
        /// Children to stop, the last started first.
        stop: Vec<ChildId>,
        /// Time of the start. No child starts before it.
        at: MonotonicTime,
        /// Children to start, in order.
        start: Vec<ChildId>,
    },
    /// The limit of restarts is exceeded. Stop all children in the given order, then fail.
    Escalate {
        /// Children to stop, the last started first.
        stop: Vec<ChildId>,
        /// Reason of the failure.
        reason: TooManyRestarts,
    },
}

/// A supervisor could not keep its children running. All of them have stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{child} ended again after {restarts} restarts within {window:?}; last exit: {exit}")]
pub struct TooManyRestarts {
    /// Name of the child that exited last.
    pub child: String,
    /// How that child exited.
    pub exit: Exit,
    /// Number of restarts within the window.
    pub restarts: u32,
    /// The time window.
    pub window: Duration,
}

/// State machine of one supervisor.
#[derive(Clone, Debug)]
pub struct Supervisor {
    policy: RestartPolicy,
    children: Vec<Child>,
    /// Times of the restarts within the window.
    restarts: VecDeque<MonotonicTime>,
    start_at: MonotonicTime,
    is_stopping: bool,
}

#[derive(Clone, Debug)]
struct Child {
    name: String,
    restart: Restart,
    state: State,
    failures: u32,
    started_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// To be started, for the first time or again.
    Pending,
    Running,
    /// Exited, and won't be started again.
    Gone,
}

impl Supervisor {
    /// Creates a supervisor for these children, in start order. All of them are to be started: see [`Self::pending`].
    ///
    /// # Errors
    /// Two settings of the policy contradict each other.
    pub fn new(
        policy: RestartPolicy,
        children: impl IntoIterator<Item = (String, Restart)>,
    ) -> Result<Self, PolicyError> {
        policy.check()?;
        let child = |(name, restart)| Child {
            name,
            restart,
            state: State::Pending,
            failures: 0,
            started_at: MonotonicTime::ZERO,
        };
        Ok(Self {
            policy,
            children: children.into_iter().map(child).collect(),
            restarts: VecDeque::new(),
            start_at: MonotonicTime::ZERO,
            is_stopping: false,
        })
    }

    /// A child has started.
    pub fn handle_started(&mut self, now: MonotonicTime, child: ChildId) {
        if let Some(child) = self.children.get_mut(child.0) {
            child.state = State::Running;
            child.started_at = now;
        }
    }

    /// A running child has exited, or a pending child could not be started.
    pub fn handle_exit(&mut self, now: MonotonicTime, id: ChildId, exit: &Exit) -> Verdict {
        let Some(child) = self.children.get_mut(id.0).filter(|child| child.state != State::Gone) else {
            return Verdict::Ignore;
        };
        if self.is_stopping {
            child.state = State::Gone;
            return Verdict::Ignore;
        }

        let failed = matches!(exit, Exit::Failed(_));
        let should_restart = match child.restart {
            Restart::Permanent => true,
            Restart::Transient => failed,
            Restart::Temporary => false,
        };
        if !should_restart {
            child.state = State::Gone;
            return Verdict::Ignore;
        }

        if child.state == State::Running && now.since(child.started_at) >= self.policy.window {
            child.failures = 0;
        }
        child.state = State::Pending;
        child.failures = child.failures.saturating_add(1);
        let name = child.name.clone();
        let failures = child.failures;

        while self.restarts.front().is_some_and(|at| now.since(*at) >= self.policy.window) {
            self.restarts.pop_front();
        }
        let restarts = u32::try_from(self.restarts.len()).unwrap_or(u32::MAX);
        if restarts >= self.policy.restarts_max {
            let reason =
                TooManyRestarts { child: name, exit: exit.clone(), restarts, window: self.policy.window };
            return Verdict::Escalate { stop: self.handle_stop(), reason };
        }

        self.restarts.push_back(now);
        self.start_at = self.start_at.max(now + self.policy.backoff(failures));
        Verdict::Restart { stop: self.stop_later_children(id), at: self.start_at, start: self.pending() }
    }

    /// Stops all children, in the returned order: the last started first. The supervisor restarts none from now on.
    pub fn handle_stop(&mut self) -> Vec<ChildId> {
        self.is_stopping = true;
        let running = self.children.iter().enumerate().filter(|(_, child)| child.state == State::Running);
        let order = running.map(|(at, _)| ChildId(at)).rev().collect();
        self.children.iter_mut().for_each(|child| child.state = State::Gone);
        order
    }

    /// Children to start, in order.
    pub fn pending(&self) -> Vec<ChildId> {
        let pending = self.children.iter().enumerate().filter(|(_, child)| child.state == State::Pending);
        pending.map(|(at, _)| ChildId(at)).collect()
    }

    /// True if the child runs, according to the reported events.
    pub fn is_running(&self, child: ChildId) -> bool {
        self.children.get(child.0).is_some_and(|child| child.state == State::Running)
    }

    /// Name of a child.
    pub fn name(&self, child: ChildId) -> &str {
        self.children.get(child.0).map_or("", |child| &child.name)
    }

    /// Number of restarts within the window before `now`.
    pub fn restarts(&self, now: MonotonicTime) -> usize {
        self.restarts.iter().filter(|at| now.since(**at) < self.policy.window).count()
    }

    fn stop_later_children(&mut self, id: ChildId) -> Vec<ChildId> {
        if self.policy.strategy == RestartStrategy::OneForOne {
            return Vec::new();
        }
        let rest = self.children.iter_mut().enumerate().skip(id.0 + 1).rev();
        let running = rest.filter(|(_, child)| child.state == State::Running);
        let mut stop = Vec::new();
        for (at, child) in running {
            // As in OTP, a temporary child that was stopped because of another one is not restarted.
            child.state = if child.restart == Restart::Temporary { State::Gone } else { State::Pending };
            stop.push(ChildId(at));
        }
        stop
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::supervision::RestartStrategy;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    fn failed() -> Exit {
        Exit::Failed("boom".into())
    }

    fn ids(ids: &[usize]) -> Vec<ChildId> {
        ids.iter().copied().map(ChildId).collect()
    }

    fn running(policy: RestartPolicy, kinds: &[Restart]) -> Supervisor {
        let children = kinds.iter().enumerate().map(|(at, kind)| (format!("child-{at}"), *kind));
        let mut supervisor = Supervisor::new(policy, children).unwrap();
        assert_eq!(supervisor.pending().len(), kinds.len());
        supervisor.pending().into_iter().for_each(|child| supervisor.handle_started(at(0), child));
        supervisor
    }

    use Restart::{Permanent, Temporary, Transient};

    #[test]
    fn those_after_the_failed_one_stop_in_reverse_and_start_in_order_and_those_before_run_on() {
        let mut supervisor = running(RestartPolicy::default(), &[Permanent; 4]);
        let directive = supervisor.handle_exit(at(100), ChildId(1), &failed());
        assert_eq!(directive, Verdict::Restart { stop: ids(&[3, 2]), at: at(150), start: ids(&[1, 2, 3]) });
        assert!(supervisor.is_running(ChildId(0)));
        // An earlier child fails while these wait. One decision then covers all of them, and never starts them before
        // its back-off has passed.
        let directive = supervisor.handle_exit(at(120), ChildId(0), &failed());
        assert_eq!(directive, Verdict::Restart { stop: vec![], at: at(170), start: ids(&[0, 1, 2, 3]) });

        let one_for_one = RestartPolicy { strategy: RestartStrategy::OneForOne, ..RestartPolicy::default() };
        let mut supervisor = running(one_for_one, &[Permanent; 3]);
        let directive = supervisor.handle_exit(at(100), ChildId(0), &failed());
        assert_eq!(directive, Verdict::Restart { stop: vec![], at: at(150), start: ids(&[0]) });
    }

    #[test]
    fn transient_ones_are_restarted_after_a_failure_only_and_temporary_ones_never() {
        let mut supervisor = running(RestartPolicy::default(), &[Transient, Temporary, Permanent]);
        assert_eq!(supervisor.handle_exit(at(1), ChildId(1), &failed()), Verdict::Ignore);
        assert_eq!(supervisor.handle_exit(at(1), ChildId(0), &Exit::Normal), Verdict::Ignore);
        assert!(supervisor.pending().is_empty());
        let mut supervisor = running(RestartPolicy::default(), &[Transient, Temporary, Permanent]);
        let directive = supervisor.handle_exit(at(100), ChildId(0), &failed());
        assert_eq!(directive, Verdict::Restart { stop: ids(&[2, 1]), at: at(150), start: ids(&[0, 2]) });
        let mut supervisor = running(RestartPolicy::default(), &[Permanent]);
        assert!(matches!(supervisor.handle_exit(at(1), ChildId(0), &Exit::Normal), Verdict::Restart { .. }));
    }

    #[test]
    fn each_wait_is_twice_the_last_up_to_the_longest_and_calm_forgives() {
        let policy = RestartPolicy { restarts_max: 100, ..RestartPolicy::default() };
        let mut supervisor = running(policy, &[Permanent]);
        let mut now = at(0);
        let mut waits = Vec::new();
        for _ in 0..9 {
            let Verdict::Restart { at, .. } = supervisor.handle_exit(now, ChildId(0), &failed()) else {
                panic!()
            };
            waits.push(u64::try_from(at.since(now).as_millis()).unwrap());
            now = at;
            supervisor.handle_started(now, ChildId(0));
        }
        assert_eq!(waits, [50, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        let Verdict::Restart { at, .. } = supervisor.handle_exit(now + policy.window, ChildId(0), &failed())
        else {
            panic!()
        };
        assert_eq!(at, now + policy.window + Duration::from_millis(50));
    }

    #[test]
    fn a_start_that_fails_counts_like_an_exit() {
        let mut supervisor = running(RestartPolicy::default(), &[Permanent, Permanent]);
        supervisor.handle_exit(at(0), ChildId(0), &failed());
        let directive = supervisor.handle_exit(at(50), ChildId(0), &Exit::Failed("no such port".into()));
        assert_eq!(directive, Verdict::Restart { stop: vec![], at: at(150), start: ids(&[0, 1]) });
    }

    #[test]
    fn too_many_restarts_in_the_window_are_given_up_and_spread_out_ones_are_not() {
        let policy =
            RestartPolicy { restarts_max: 3, window: Duration::from_secs(10), ..RestartPolicy::default() };
        let mut supervisor = running(policy, &[Permanent; 3]);
        for second in 0..3 {
            let now = at(second * 1000);
            let directive = supervisor.handle_exit(now, ChildId(1), &failed());
            assert!(matches!(directive, Verdict::Restart { .. }), "{directive:?}");
            supervisor.pending().into_iter().for_each(|child| supervisor.handle_started(now, child));
        }
        let directive = supervisor.handle_exit(at(3000), ChildId(1), &failed());
        let reason =
            TooManyRestarts { child: "child-1".into(), exit: failed(), restarts: 3, window: policy.window };
        assert_eq!(reason.to_string(), "child-1 ended again after 3 restarts within 10s; last exit: boom");
        assert_eq!(directive, Verdict::Escalate { stop: ids(&[2, 0]), reason });
        assert_eq!(
            supervisor.handle_exit(at(3001), ChildId(0), &failed()),
            Verdict::Ignore,
            "it was stopped on purpose"
        );
        assert!(supervisor.pending().is_empty());

        let mut supervisor = running(policy, &[Permanent]);
        for turn in 0..50 {
            let directive = supervisor.handle_exit(at(turn * 3500), ChildId(0), &failed());
            assert!(matches!(directive, Verdict::Restart { .. }), "{directive:?}");
            supervisor.handle_started(at(turn * 3500 + 1), ChildId(0));
        }
    }

    #[test]
    fn a_stop_is_in_reverse_and_nobody_comes_back() {
        let mut supervisor = running(RestartPolicy::default(), &[Permanent; 3]);
        supervisor.handle_exit(at(1), ChildId(2), &failed());
        assert_eq!(supervisor.handle_stop(), ids(&[1, 0]));
        assert_eq!(supervisor.handle_exit(at(2), ChildId(0), &failed()), Verdict::Ignore);
        assert!(supervisor.pending().is_empty());
    }

    #[test]
    fn a_policy_that_contradicts_itself_is_rejected() {
        let secs = Duration::from_secs;
        let policy = RestartPolicy { backoff_longest: secs(30), ..RestartPolicy::default() };
        assert_eq!(policy.check().unwrap_err().setting, "backoff_longest");
        let policy = RestartPolicy { backoff_first: secs(6), ..RestartPolicy::default() };
        assert_eq!(policy.check().unwrap_err().must, "at least backoff_first (6s)");
    }

    proptest! {
        /// For any sequence of failures: earlier children keep running, the order is kept, no child starts too early,
        /// and the number of restarts within each window stays below the limit.
        #[test]
        fn directives_keep_the_invariants(exits in proptest::collection::vec((0_usize..5, 0_u64..4000), 1..80)) {
            let policy = RestartPolicy { restarts_max: 4, window: Duration::from_secs(10), ..RestartPolicy::default() };
            let mut supervisor = running(policy, &[Permanent; 5]);
            let mut now = at(0);
            let mut due = None;
            let mut restarts = Vec::new();
            for (child, pause) in exits {
                now += Duration::from_millis(pause);
                if due.is_some_and(|due| due <= now) {
                    supervisor.pending().into_iter().for_each(|child| supervisor.handle_started(now, child));
                    due = None;
                }
                if !supervisor.is_running(ChildId(child)) {
                    continue;
                }
                match supervisor.handle_exit(now, ChildId(child), &failed()) {
                    Verdict::Restart { stop, at, start } => {
                        prop_assert!(stop.iter().all(|stopped| stopped.0 > child) && stop.is_sorted_by(|a, b| a > b));
                        prop_assert!(start.contains(&ChildId(child)) && start.is_sorted());
                        prop_assert!(at >= now + policy.backoff_first && due.is_none_or(|due| at >= due));
                        prop_assert!((child..5).all(|at| !supervisor.is_running(ChildId(at))));
                        restarts.push(now);
                        due = Some(at);
                    }
                    Verdict::Escalate { .. } => {
                        let recent = restarts.iter().filter(|at| now.since(**at) < policy.window).count();
                        prop_assert_eq!(recent, 4);
                        break;
                    }
                    Verdict::Ignore => prop_assert!(false, "a permanent child is never let be"),
                }
                let recent = restarts.iter().filter(|at| now.since(**at) < policy.window).count();
                prop_assert!(recent <= 4);
            }
        }
    }
}
