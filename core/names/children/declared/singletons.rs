//! Starts, adopts and renames declared singletons.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::pause::Paused;
use super::programs::{DeclaredWork, Program, Programs};
use super::reconciler::{Problem, Review, Step, report};
use crate::backoff::Backoff;
use crate::ids::NodeBoot;
use crate::names::children::declaration::{self, Declaration};
use crate::names::children::jobs::{JobOrder, JobRecord, is_named_like};
use crate::names::children::records::Records;
use crate::names::children::{saved, schedules};
use crate::names::registry::request::Request;
use crate::names::{ChildStatus, Claim, FencingToken, Name, Reason, Specification};
use crate::supervision::{Supervision, Trouble};
use crate::time::MonotonicTime;

/// Delays before a singleton starts again that has exceeded its restart limit.
const RESTARTS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// The [steps](declaration) that give a singleton its new name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rename {
    /// The names that it may have at present.
    pub from: Vec<Name>,
    /// Its specification under the new name.
    pub spec: Arc<Specification>,
    /// See [`declaration::Heir::version`].
    pub version: Option<FencingToken>,
}

/// The last time that a singleton lost its name.
#[derive(Debug)]
pub(super) struct Exit {
    reason: Reason,
    /// The boots that declared the singleton then.
    declarers: Vec<NodeBoot>,
    /// Number of times in a row that it exceeded its restart limit.
    failures: u32,
    restart_at: MonotonicTime,
}

impl Exit {
    pub(super) fn after(
        previous: Option<Self>,
        now: MonotonicTime,
        name: &Name,
        reason: &Reason,
        programs: &Programs,
    ) -> Self {
        let recent = previous.filter(|it| now.since(it.restart_at) <= Supervision::STABLE_AFTER);
        let mut failures = recent.map_or(0, |it| it.failures);
        let mut restart_at = now;
        if matches!(reason, Reason::GivenUp(_)) {
            failures = failures.saturating_add(1);
            restart_at = now + RESTARTS.after(failures);
        }

        let declarers = programs.declarers(name).map(|(program, _)| program.boot.clone()).collect();
        Self { reason: reason.clone(), declarers, failures, restart_at }
    }
}

impl Review<'_> {
    pub(super) fn review_singleton(&mut self, claim: &Claim) -> Step {
        let Self { name, facts, .. } = *self;
        let declarer = facts.programs.declarers_of_shape(name, false).next();
        let Some(child) = claim.child() else {
            let taken = facts.programs.declarers(name).next().map(|(_, work)| self.name_is_taken(work));
            return taken.unwrap_or(Step::Rest);
        };
        if matches!(child.status, ChildStatus::Stopping { moves: false, .. }) {
            return Step::Follow;
        }
        if facts.is_restoring {
            return Step::Rest;
        }

        // A restore has brought the pause back.
        if Paused::read(facts.records, name).is_some() {
            return self.order_job(JobOrder::SetPaused(true));
        }
        let is_job = is_named_like(&child.spec.kind, name) && JobRecord::read(facts.records, name).is_some();
        if is_job && let Some(step) = self.change_form(false) {
            return step;
        }

        if declaration_of(facts.records, name).is_none() {
            return match declarer {
                Some((_, work)) if work.spec.kind == child.spec.kind => {
                    Step::send(Request::Declare { name: name.clone() })
                }
                Some((_, work)) => self.name_is_taken(work),
                // The program has started this child by a call.
                None => self.report_taken(false).unwrap_or(Step::Rest),
            };
        }
        if let Some(step) = self.report_undeclared(&child.spec, false) {
            return step;
        }
        if let Some(step) = declarer.and_then(|(program, work)| self.retire_other_name(program, work)) {
            return step;
        }

        match self.review_version(false) {
            Step::Rest => self.report_taken(false).unwrap_or(Step::Rest),
            step => step,
        }
    }

    /// Returns the step for a declared singleton that has no claim.
    pub(super) fn start_singleton(&mut self, program: &Program, work: &DeclaredWork) -> Step {
        let Self { name, facts, .. } = *self;
        let from = other_names(facts.records, program, work);
        // Even a name that has left nothing passes its fencing tokens on.
        let has_inherited = |other: &Name| self.memory.exit.is_some() && self.is_retired(other);
        if is_renamed(facts.records, name) || !from.iter().all(has_inherited) {
            if !from.iter().all(|other| self.may_retire(other)) {
                return Step::Rest;
            }
            let version = facts.records.meta(&declaration::key_of(name)).map(|meta| meta.number);
            return Step::Rename(Rename { from, spec: Arc::clone(&work.spec), version });
        }

        let Some(exit) = &self.memory.exit else {
            // A first start tries each node once, without a backoff.
            let spec = self.spec_to_start(work);
            return Step::send(Request::Start { name: name.clone(), spec, value: Bytes::new() });
        };

        // A singleton that has declined to run is asked again by each new boot.
        let mut declarers = facts.programs.declarers(name);
        let has_declined = exit.reason == Reason::Ignored
            && declarers.all(|(program, _)| exit.declarers.contains(&program.boot));
        if has_declined || facts.is_restoring {
            return Step::Rest;
        }
        if facts.now < exit.restart_at {
            // No directory has the singleton, so none reports it.
            let waiting = report(&work.spec.kind, Trouble::FailsToStart, exit.reason.to_string());
            return self.revert_abandoned().unwrap_or(waiting);
        }

        let spec = self.spec_to_start(work);
        let from = facts.node.clone();
        let start = Request::KeepRunning { name: name.clone(), spec, value: Bytes::new(), from };
        Step::Send(vec![start, Request::Declare { name: name.clone() }])
    }

    pub(super) fn report_paused(&self) -> Option<Step> {
        let name = self.name;
        let Paused { kind, .. } = Paused::read(self.facts.records, name)?;
        let detail = format!(
            "an operator has paused it, and it keeps its saved state; `tumen singletons resume {name}` starts it again"
        );
        let resume = Request::Job { name: name.clone(), order: JobOrder::SetPaused(false) };
        Some(Step::Report(Problem { kind, trouble: Trouble::Stopped, detail, on_restart: Some(resume) }))
    }

    /// Clears one previous name of a singleton that runs under its present name.
    fn retire_other_name(&self, program: &Program, work: &DeclaredWork) -> Option<Step> {
        let records = self.facts.records;
        // This name runs already and inherits nothing, so an operator has to choose between the two states.
        let has_own_state =
            |other: &Name| records.claim(other).is_some() && records.meta(&saved::key_of(other)).is_some();
        let is_due =
            |other: &Name| !has_own_state(other) && !self.is_retired(other) && self.may_retire(other);

        let other = other_names(records, program, work).into_iter().find(is_due)?;
        if is_renamed(records, &other) && records.claim(&other).is_some() {
            return Some(Step::Follow);
        }
        Some(Step::send(Request::Retire { name: other, to: self.name.clone(), is_inherited: true }))
    }

    fn may_retire(&self, other: &Name) -> bool {
        let facts = self.facts;
        !facts.is_restoring
            && facts.programs.none_declares(other, false)
            && !facts.records.owns_saved_state(other)
            && Paused::read(facts.records, other).is_none()
    }

    fn is_retired(&self, other: &Name) -> bool {
        let records = self.facts.records;
        let has_state =
            [saved::key_of(other), schedules::key_of(other)].iter().any(|key| records.meta(key).is_some());
        is_renamed(records, other) && records.claim(other).is_none() && !has_state
    }
}

/// Returns the names that a declared singleton may have instead of its own: those of earlier versions of the program, and after
/// a rollback those of later versions.
pub fn other_names(records: &dyn Records, program: &Program, work: &DeclaredWork) -> Vec<Name> {
    let mut others = work.former_names().to_vec();
    for known in work.former_names().iter().chain([&work.name]) {
        others.extend(declaration::later_names(records, known));
    }
    others.retain(|other| !program.work.contains_key(other));
    others.dedup();
    others
}

fn declaration_of(records: &dyn Records, name: &Name) -> Option<Declaration> {
    Declaration::read(records.meta(&declaration::key_of(name)).as_ref())
}

fn is_renamed(records: &dyn Records, name: &Name) -> bool {
    declaration_of(records, name).is_some_and(|record| record.renamed_to.is_some())
}
