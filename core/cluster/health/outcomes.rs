//! Decides from the outcomes of a node's own calls whether they keep failing, whatever the cause.
//!
//! ```text
//!  each round: a Tally for each receiver ─▶ Outcomes ─┬▶ RecentCalls for each receiver    metrics, doctor
//!                                                     └▶ Failures, once they last         health
//! ```
//!
//! The *share* of failures is computed for each receiver, so that a busy, healthy receiver doesn't hide a failing one.
//! The *duration* is computed for all failing receivers together, because a caller that waits for one timeout after the
//! other reaches each receiver only rarely.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::NodeName;

/// The time that one [`Tally`] covers.
pub const ROUND: Duration = Duration::from_millis(500);
/// A call is *late* once this many rounds have passed since it began, which takes 4 s or more. The health check can't
/// wait for the call's timeout.
pub const LATE_ROUNDS: u32 = 9;
/// A call with a longer deadline is never late.
pub const LATE_DEADLINE_MAX: Duration = Duration::from_secs(5);
/// Number of rounds that are remembered.
pub const KEPT_ROUNDS: usize = 30;

/// A receiver counts as failing if one in this many calls fails.
const FAILING_ONE_IN: u64 = 20;
/// Failures are persistent if they span this many rounds, which outlasts an ordinary failover.
const LASTING_ROUNDS: usize = 6;
/// Failures are over after this many rounds without a failure. A caller's next hanging call becomes late before that.
const QUIET_ROUNDS: usize = 10;
/// No cluster is expected to respond in less time.
const DEADLINE_MIN: Duration = Duration::from_millis(10);

/// Returns whether a deadline is so short that its call's failure is the caller's mistake.
pub fn is_hopeless(deadline: Duration) -> bool {
    deadline < DEADLINE_MIN
}

/// The actors of one kind on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Receiver {
    /// `None`: no node was chosen when the call began.
    pub node: Option<NodeName>,
    /// Their role, such as `entity`.
    pub role: &'static str,
    /// Their kind.
    pub kind: String,
}

impl fmt::Display for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.kind)?;
        self.node.as_ref().map_or(Ok(()), |node| write!(f, " on {node}"))
    }
}

/// The calls to one receiver in one round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of calls that got a reply or a rejection.
    pub answered: u32,
    /// True if one of these was late.
    pub has_late_answer: bool,
    /// Number of calls that failed.
    pub failed: u32,
    /// Longest wait of one of these, in rounds.
    pub waited_rounds: u32,
    /// Number of late calls that still wait.
    pub late: u32,
}

/// The calls to one receiver since it began to fail, or in the last 3 s if it doesn't fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecentCalls {
    /// The receiver.
    pub receiver: Receiver,
    /// Number of calls.
    pub calls: u64,
    /// Number of them that failed or are late. Zero if their share is too small to count.
    pub failed: u64,
}

/// The lasting failures of one node's calls. Other nodes decode this type, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    /// Number of calls to the failing receivers.
    pub calls: u64,
    /// Number of them that failed or are late.
    pub failed: u64,
    /// The receiver with the most failures, for people.
    pub worst: String,
}

/// The state of a node's calls after a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The receivers with recent calls, sorted.
    pub receivers: Vec<RecentCalls>,
    /// Set while failures last.
    pub failures: Option<Failures>,
}

/// The recent rounds of one node.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// The newest round comes first.
    rounds: BTreeMap<Receiver, VecDeque<Tally>>,
}

/// The calls from some failure until now. Ages are in rounds.
#[derive(Clone, Copy, Debug, Default)]
struct Streak {
    answered: u64,
    failed: u64,
    /// Age of the beginning of the first failed call.
    first_age: usize,
    /// Age of the last failure.
    last_age: Option<usize>,
    has_long_wait: bool,
}

impl Outcomes {
    /// Completes a round. A receiver without a tally is forgotten.
    pub fn handle_round(&mut self, tallies: Vec<(Receiver, Tally)>) -> Verdict {
        let mut previous = std::mem::take(&mut self.rounds);
        for (receiver, tally) in tallies {
            let mut rounds = previous.remove(&receiver).unwrap_or_default();
            rounds.truncate(KEPT_ROUNDS - 1);
            rounds.push_front(tally);
            self.rounds.insert(receiver, rounds);
        }
        self.verdict()
    }

    fn verdict(&self) -> Verdict {
        let mut all = Streak::default();
        let mut receivers = Vec::new();
        for (receiver, rounds) in &self.rounds {
            // Earlier replies may be from before a fault, and would make the receiver look healthy.
            let answered = rounds.iter().take(LASTING_ROUNDS).map(|round| u64::from(round.answered)).sum();
            let mut recent = RecentCalls { receiver: receiver.clone(), calls: answered, failed: 0 };
            if let Some(streak) = Streak::longest(rounds) {
                all.add(streak);
                recent.calls = streak.calls();
                recent.failed = streak.failed;
            }
            if recent.calls > 0 {
                receivers.push(recent);
            }
        }

        if !all.lasts() {
            return Verdict { receivers, failures: None };
        }
        let worst = receivers.iter().max_by_key(|it| it.failed).map(|it| it.receiver.to_string());
        let failures = worst.map(|worst| Failures { calls: all.calls(), failed: all.failed, worst });
        Verdict { receivers, failures }
    }
}

impl Streak {
    /// Returns the longest streak with a failing share, so that the replies before a fault don't hide the fault.
    fn longest(rounds: &VecDeque<Tally>) -> Option<Self> {
        // A receiver that eventually replies to late calls is only slow.
        let is_slow = rounds.iter().any(|round| round.has_late_answer);

        let mut streak = Self::default();
        let mut longest = None;
        for (age, round) in rounds.iter().enumerate() {
            streak.answered += u64::from(round.answered);
            // The late calls of earlier rounds have completed, or are late in this round too.
            let late = if age == 0 && !is_slow { round.late } else { 0 };
            if round.failed == 0 && late == 0 {
                continue;
            }

            let waited = if late > 0 { LATE_ROUNDS } else { round.waited_rounds } as usize;
            streak.add(Self {
                answered: 0,
                failed: u64::from(round.failed) + u64::from(late),
                first_age: age + waited,
                last_age: Some(age),
                has_long_wait: waited >= LASTING_ROUNDS,
            });
            if streak.failed * FAILING_ONE_IN >= streak.calls() {
                longest = Some(streak);
            }
        }
        longest
    }

    fn add(&mut self, other: Self) {
        self.answered += other.answered;
        self.failed += other.failed;
        self.first_age = self.first_age.max(other.first_age);
        self.last_age = self.last_age.into_iter().chain(other.last_age).min();
        self.has_long_wait |= other.has_long_wait;
    }

    const fn calls(&self) -> u64 {
        self.answered + self.failed
    }

    fn lasts(&self) -> bool {
        let Some(last_age) = self.last_age else { return false };
        // A caller that hangs makes few calls.
        let failed_min = if self.has_long_wait { 2 } else { 4 };
        self.failed >= failed_min && last_age < QUIET_ROUNDS && self.first_age - last_age >= LASTING_ROUNDS
    }
}
