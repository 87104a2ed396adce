//! Decisions about a child that failed, and the reasons why a child does not run.
//!
//! ```text
//!  first start failed ─▶ a node that has not tried, at once ─ none left ─▶ refused, the name is free
//!  later failure ─┬────▶ a growing pause ─▶ next start
//!                 └ over the limit that its user set ─▶ given up: the name is free, and a record stays
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::history::Failure;
use super::{Action, StartCommands, missing_labels};
use crate::names::children::permanently_failed::PermanentlyFailed;
use crate::names::children::shards;
use crate::names::children::specification::{RestartLimit, Specification};
use crate::names::name::Name;
use crate::names::registry::claim::{Child, ChildStatus, Reason};
use crate::names::registry::directory::{Change, Directory};
use crate::supervision::{Supervision, Trouble};
use crate::time::MonotonicTime;
use crate::wire::{StableHasher, stable_hash};

/// Time in which further nodes try a first start that failed. Its caller waits during that time.
const FIRST_START_RETRIES_FOR: Duration = Duration::from_secs(5);
/// The longest backoff is at least this long for each child of the directory that does not run. A long outage then
/// costs the directory at most 500 starts per second.
const PAUSE_PER_CHILD: Duration = Duration::from_millis(4);
/// Number of consecutive crashes from which a child is reported.
const REPORT_FROM_FAILURES: u32 = 3;

/// Reason why a child does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildProblem {
    /// Specification of the child.
    pub spec: Arc<Specification>,
    /// Class of the reason.
    pub trouble: Trouble,
    /// The node and its error, for people.
    pub detail: String,
    /// True if [`StartCommands::handle_restart`] can help.
    pub can_restart: bool,
}

impl StartCommands {
    /// An operator requests the immediate start of a child that is in its backoff or has failed permanently.
    pub fn handle_restart(&mut self, now: MonotonicTime, directory: &Directory, name: &Name) -> Vec<Action> {
        let Some(claim) = directory.get(name) else {
            let record = self.permanently_failed.get(name).filter(|record| record.is_complete);
            let change = record.and_then(|it| directory.validate_start(name, &it.spec, &it.value).ok()?);
            return change.map(Action::Commit).into_iter().collect();
        };

        if claim.child().is_some_and(|child| child.status == ChildStatus::Waiting)
            && let Some(task) = self.tasks.get(name).copied()
        {
            self.put_task(name, super::Task { due: now, ..task });
        }
        self.handle_tick(now, directory)
    }

    /// Returns the children for which [`Self::problem_of`] may have changed since the last call.
    pub fn take_changed_problems(&mut self) -> Vec<Name> {
        std::mem::take(&mut self.changed_problems).into_iter().collect()
    }

    /// Returns why a child does not run, unless it is only starting or moving.
    pub fn problem_of(&self, directory: &Directory, name: &Name) -> Option<ChildProblem> {
        let Some(claim) = directory.get(name) else {
            let PermanentlyFailed { spec, why: reason, is_complete, .. } =
                self.permanently_failed.get(name)?;
            let detail = format!("{reason}; start it again{}", way_to_dismiss(name));
            let spec = Arc::clone(spec);
            return Some(ChildProblem { spec, trouble: Trouble::GivenUp, detail, can_restart: *is_complete });
        };

        let child = claim.child()?;
        let spec = Arc::clone(&child.spec);
        let is_unplaced = self.tasks.get(name)?.is_unplaced;
        if is_unplaced && let Some(detail) = missing_labels(&self.chooser.members, &spec) {
            let problem = Trouble::WaitsForNode;
            let detail = match shards::parse(name) {
                Some((set, _)) => format!("{detail}; `tumen shards pause {set}` ends the wait"),
                None => format!("{detail}; start such a node{}", way_to_dismiss(name)),
            };
            return Some(ChildProblem { spec, trouble: problem, detail, can_restart: false });
        }
        if is_unplaced && !self.is_first_start(name, child) {
            let detail = self.reason_unplaced(directory, name, child)?;
            return Some(ChildProblem { spec, trouble: Trouble::LacksKind, detail, can_restart: false });
        }

        let history = self.histories.get(name)?;
        let Failure { node, is_start, why: reason, .. } = history.failure()?;
        let pauses_long = self.policy_of(child).pause(history.consecutive(), 0) > Duration::from_secs(1);
        let problem = match is_start {
            true => Trouble::FailsToStart,
            false if pauses_long || history.consecutive() >= REPORT_FROM_FAILURES => Trouble::KeepsFailing,
            false => return None,
        };
        Some(ChildProblem {
            spec,
            trouble: problem,
            detail: format!("on {}, {reason}", node.node),
            can_restart: true,
        })
    }

    /// True while the child has never run, and the caller of its start waits for the result.
    pub(super) fn is_first_start(&self, name: &Name, child: &Child) -> bool {
        child.restarts == 0 || self.histories.get(name).is_some_and(|it| it.first_start_failed_at.is_some())
    }

    /// Decides about a first start that failed. Another node may have what this one is missing.
    pub(super) fn change_after_first_start(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        name: &Name,
        failure: Failure,
    ) -> Change {
        let claim_number = failure.number;
        let reason = Reason::StartFailed(failure.why.clone());
        let history = self.histories.entry(name.clone()).or_default();
        let since = *history.first_start_failed_at.get_or_insert(now);
        history.handle_failed(now, failure, None);

        let (next, _) = self.pick_with_fallback(directory, name);
        let is_untried = next.is_some_and(|next| self.histories[name].avoided_nodes().all(|it| *it != next));
        if is_untried && now.since(since) < FIRST_START_RETRIES_FOR {
            Change::Unassigned { name: name.clone(), claim_number, reason, handover_state: None }
        } else {
            Change::Released { name: name.clone(), claim_number, reason }
        }
    }

    /// Decides about a child that has exited and has to keep running. It starts again, unless it is over its restart
    /// limit.
    pub(super) fn change_after_failure(
        &mut self,
        now: MonotonicTime,
        child: &Child,
        name: &Name,
        failure: Failure,
        handover_state: Option<Bytes>,
    ) -> Change {
        let Failure { number: claim_number, node, why: reason, .. } = failure.clone();
        let limit = if failure.is_runtime_rejection || (failure.is_start && self.could_have_stayed(name)) {
            None
        } else {
            child.spec.restart_limit()
        };
        let policy = self.policy_of(child);
        let history = self.histories.entry(name.clone()).or_default();
        history.handle_failed(now, failure, limit);

        if let Some(RestartLimit { restarts_max, window }) = limit.filter(|limit| history.exceeds(*limit)) {
            let reason =
                format!("after {restarts_max} restarts within {window:?}: {reason} (on {})", node.node);
            return Change::Released { name: name.clone(), claim_number, reason: Reason::GivenUp(reason) };
        }

        let mut jitter = StableHasher::new();
        jitter.write_u64(stable_hash(name.as_bytes()));
        jitter.write_u64(claim_number.0);
        history.paused_until = Some(now + policy.pause(history.consecutive(), jitter.finish()));
        Change::Unassigned {
            name: name.clone(),
            claim_number,
            reason: Reason::Crashed(reason),
            handover_state,
        }
    }

    /// True if a child has not run since it was moved from a node that still accepts children. Such a move must not
    /// make it fail permanently.
    fn could_have_stayed(&self, name: &Name) -> bool {
        let from = self.histories.get(name).and_then(|history| history.moved_from.as_ref());
        self.chooser.members.iter().any(|member| Some(&member.node) == from && member.accepts_children)
    }

    /// Returns the change that records a child which `release` abandons.
    pub(super) fn record_permanent_failure(
        &mut self,
        directory: &Directory,
        release: &Change,
    ) -> Option<Change> {
        let Change::Released { name, reason: Reason::GivenUp(reason), .. } = release else { return None };
        let claim = directory.get(name)?;
        self.permanently_failed.record(&PermanentlyFailed {
            name: name.clone(),
            spec: Arc::clone(&claim.child()?.spec),
            value: claim.value.clone(),
            why: reason.clone(),
            is_complete: true,
        })
    }

    fn policy_of(&self, child: &Child) -> Supervision {
        let policy = self.policies.get(&child.spec.kind).copied().unwrap_or_default();
        let for_all = PAUSE_PER_CHILD.saturating_mul(u32::try_from(self.tasks.len()).unwrap_or(u32::MAX));
        policy.pauses(policy.first_pause(), policy.longest_pause().max(for_all))
    }
}

/// Returns the last part of the advice in an error. A shard can't be dismissed, because its keys need an owner.
fn way_to_dismiss(name: &Name) -> String {
    if shards::parse(name).is_some() {
        return String::new();
    }
    format!(", or dismiss it with `tumen children stop {name}`, which deletes the saved state of its tree")
}
