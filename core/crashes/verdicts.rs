//! Decides from the findings which work is suspected, and which is blocked.
//!
//! A kill can hit any work, and a crash also aborts the work of other threads. So a finding blocks work only if that
//! work was already a suspect, and ran alone.

use std::fmt;
use std::time::Duration;

use super::finding::Finding;
use super::work::{OwnedWork, Work};
use crate::UnixMillis;
use crate::sorting::SharedSort;
use crate::supervision::{HandlerKind, Role};

/// Number of findings that block a suspect although other work ran concurrently each time.
const IN_COMPANY_MAX: usize = 3;
/// Number of blocked actors or messages from which their function is blocked for all. Each one has cost several crashes.
const BLOCKED_OF_CODE_MAX: usize = 8;
/// Replaces `BLOCKED_OF_CODE_MAX` for the hooks and timers of workers, which do the same in each partition.
const BLOCKED_OF_WORKERS_MAX: usize = 2;
/// Number of findings in a cluster.
const FINDINGS_MAX: usize = 256;
/// Time after which a suspect that has not run again is forgotten, in milliseconds.
const SUSPECTED_FOR_MS: u64 = 3_600_000;
/// Time for which the timers of a suspect must have run before their share counts.
const TIMERS_BUSY_MIN: Duration = Duration::from_millis(5);
/// A kill can hit timers by chance if they run for this fraction of the time.
const TIMERS_SHARE_DIVISOR: u32 = 1000;

/// The verdicts about all work with findings.
#[derive(Clone, Debug, Default)]
pub struct Verdicts {
    /// In the order of their first findings.
    all: Vec<Verdict>,
}

/// The conclusion from all findings about one piece of work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The work.
    pub work: OwnedWork,
    /// The node of each finding.
    pub nodes: Vec<String>,
    /// False for a suspect.
    pub is_blocked: bool,
}

/// The reason why work doesn't run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// The work has crashed the processes of these nodes.
    Culprit(Vec<String>),
    /// The same function has crashed processes for this many other actors or messages.
    SameCode(usize),
}

impl Verdicts {
    /// Judges these findings.
    pub fn new<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Self {
        let mut findings: Vec<&Finding> = findings.into_iter().collect();
        findings.shared_sort_by_cached_key(|finding| (finding.at, finding.to_string()));
        findings.dedup();
        let mut all = Vec::new();
        while let Some(first) = findings.first().copied() {
            let own: Vec<_> = findings.extract_if(.., |finding| finding.work == first.work).collect();
            let as_suspect = || own.iter().filter(|finding| finding.was_suspect);
            all.push(Verdict {
                work: first.work.clone(),
                nodes: own.iter().map(|finding| finding.node.clone()).collect(),
                is_blocked: as_suspect().any(|it| it.was_alone) || as_suspect().count() >= IN_COMPANY_MAX,
            });
        }
        Self { all }
    }

    /// Returns whether there is no finding.
    pub const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The work that is blocked.
    pub fn blocked(&self) -> impl Iterator<Item = &Verdict> {
        self.all.iter().filter(|verdict| verdict.is_blocked)
    }

    /// Checks that this work may run.
    ///
    /// # Errors
    /// It is blocked.
    pub fn check(&self, work: &Work<'_>) -> Result<(), Suspension> {
        if let Some(own) = self.blocked().find(|verdict| verdict.work.as_work() == *work) {
            return Err(Suspension::Culprit(own.nodes.clone()));
        }
        self.check_code(work)
    }

    /// Checks that other work with the same function may run.
    ///
    /// # Errors
    /// It is blocked.
    pub fn check_code(&self, work: &Work<'_>) -> Result<(), Suspension> {
        let count = self.blocked_with_code_of(work);
        let is_uniform = work.role == Role::Worker && !matches!(work.activity, HandlerKind::Message(_));
        let max = if is_uniform { BLOCKED_OF_WORKERS_MAX } else { BLOCKED_OF_CODE_MAX };
        if count < max { Ok(()) } else { Err(Suspension::SameCode(count)) }
    }

    /// The position of this work among the suspects with findings.
    pub fn turn_of(&self, work: &Work<'_>) -> Option<usize> {
        self.all.iter().filter(|verdict| !verdict.is_blocked).position(|it| it.work.as_work() == *work)
    }

    /// Returns whether one more finding can block this work. That includes each start of a kind with a blocked start.
    pub fn suspects(&self, work: &Work<'_>) -> bool {
        let is_start = work.activity == HandlerKind::Start && work.role != Role::Entity;
        self.turn_of(work).is_some() || (is_start && self.blocked_with_code_of(work) > 0)
    }

    /// Returns whether a suspect that has just returned is innocent. It was polled for `busy` of the last `observed`.
    ///
    /// All timers of an actor count as the same work, so the return of one proves nothing about the next. They are
    /// innocent if they run so much that a kill explains the finding.
    pub fn acquits(work: &Work<'_>, busy: Duration, observed: Duration) -> bool {
        let are_timers = work.activity == HandlerKind::Timer && work.content == 0;
        !are_timers || busy >= TIMERS_BUSY_MIN.max(observed / TIMERS_SHARE_DIVISOR)
    }

    fn blocked_with_code_of(&self, work: &Work<'_>) -> usize {
        self.blocked().filter(|verdict| verdict.work.as_work().has_code_of(work)).count()
    }
}

/// Returns a finding that is to be deleted: an old one about a suspect, or one of too many.
pub fn outdated<'a>(findings: &'a [Finding], verdicts: &Verdicts, now: UnixMillis) -> Option<&'a Finding> {
    let is_blocked = |finding: &Finding| verdicts.blocked().any(|verdict| verdict.work == finding.work);
    let first = findings.iter().min_by_key(|finding| (is_blocked(finding), finding.at))?;
    let has_expired = !is_blocked(first) && now.0.saturating_sub(first.at.0) > SUSPECTED_FOR_MS;
    (has_expired || findings.len() > FINDINGS_MAX).then_some(first)
}

impl fmt::Display for Suspension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Culprit(nodes) => write!(f, "it crashed the process on {}", nodes.join(", ")),
            Self::SameCode(count) => {
                write!(f, "the same code crashed the process for {count} actors or messages")
            }
        }?;
        f.write_str(
            " (stack overflow, abort, exit or out of memory), so it is not run; mend the code, then retry with \
             `tumen actors restart`, or a dead letter with `tumen messages retry`",
        )
    }
}
