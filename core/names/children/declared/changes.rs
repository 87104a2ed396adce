//! Gives an existing singleton or set the declaration that the members agree on, through the stages of a [`Trial`].

use std::sync::Arc;
use std::time::Duration;

use super::programs::DeclaredWork;
use super::reconciler::{Problem, Review, Step};
use super::trial::{self, Stage, Trial, Version};
use crate::names::children::commands::{fitting_hosts, missing_labels};
use crate::names::children::permanently_failed::{self, PermanentlyFailed};
use crate::names::children::shards::{self, SetCommand};
use crate::names::registry::request::Request;
use crate::names::{ChildStatus, FencingToken, Name, Specification};
use crate::supervision::Trouble;

/// Time that a version gets, however quickly its instances fail. Waiting calls outlast it.
const TRIED_FOR: Duration = Duration::from_secs(2);

impl Review<'_> {
    pub(super) fn review_version(&mut self, is_set: bool) -> Step {
        let Some(present) = Version::in_force(self.facts.records, self.name) else { return Step::Rest };
        let agreed = self.agreed(is_set);

        match (Trial::read(self.facts.records, self.name), agreed) {
            (None, None) => Step::Rest,
            (Some(trial), Some((declared, release))) if !declared.matches(&trial.tried) => {
                // No instance has worked with a version that is still on trial.
                let previous = if trial.stage == Stage::Trying { trial.previous } else { present.clone() };
                self.begin_trial(&present, previous, declared, release)
            }
            (None, Some((declared, release))) => {
                self.begin_trial(&present, present.clone(), declared, release)
            }
            (Some(trial), agreed) => self.continue_trial(trial, &present, agreed.is_some(), is_set),
        }
    }

    /// Returns the version that all declaring members agree on, and the release of the oldest of them.
    fn agreed(&self, is_set: bool) -> Option<(Version, u64)> {
        let programs = self.facts.programs;
        let mut declarers = programs.declarers_of_shape(self.name, is_set);
        let (program, first) = declarers.next()?;
        let version = Version::of(first);

        let all_agree =
            programs.are_complete() && declarers.all(|(_, work)| Version::of(work).matches(&version));
        all_agree.then_some((version, program.release))
    }

    fn begin_trial(&self, present: &Version, previous: Version, tried: Version, release: u64) -> Step {
        if tried.matches(present) {
            return self.end_trial().unwrap_or(Step::Rest);
        }
        if let Some(reason) = self.obstacle(present, &tried) {
            return self.held_back(&tried, &reason, None);
        }

        // A set without shards has nothing to return to.
        let stage = if previous.wanted == 0 { Stage::Final } else { Stage::Trying };
        Step::send(Trial { name: self.name.clone(), previous, tried, release, stage }.into_request())
    }

    fn continue_trial(&mut self, trial: Trial, present: &Version, is_agreed: bool, is_set: bool) -> Step {
        let is_reverted = matches!(trial.stage, Stage::Reverted(_) | Stage::Rejected(_));
        if !present.matches(trial.target()) {
            // A rollback may have begun.
            let may_apply = is_agreed || (is_reverted && self.facts.programs.are_complete());
            return if may_apply { self.apply(present, trial.target(), is_set) } else { Step::Rest };
        }

        let mut declarers = self.facts.programs.declarers(self.name);
        let has_new_release = is_agreed && declarers.all(|(program, _)| program.release != trial.release);
        let stage = match &trial.stage {
            Stage::Final => return self.end_trial().unwrap_or(Step::Rest),
            Stage::Rejected(_) if has_new_release => return self.end_trial().unwrap_or(Step::Rest),
            Stage::Rejected(error) => return self.offer_retry(&trial, error),
            Stage::Reverted(error) => match self.error_of_all(present, is_set) {
                Some(_) => Stage::Final,
                None => return self.offer_retry(&trial, error),
            },
            Stage::Trying => match self.error_of_all(present, is_set) {
                Some(error) if self.obstacle(present, &trial.previous).is_none() => Stage::Reverted(error),
                Some(_) | None => return Step::Rest,
            },
        };
        Step::send(Trial { stage, ..trial }.into_request())
    }

    /// Restarts the children gracefully with a version.
    fn apply(&self, present: &Version, version: &Version, is_set: bool) -> Step {
        if !is_set {
            return Step::send(self.respecify(&version.spec));
        }

        let spec = Arc::clone(&version.spec);
        let mut commands = vec![SetCommand::Declare { spec, count: version.count, is_agreed: true }];
        if present.count != version.count && version.wanted != version.count {
            commands.push(SetCommand::Resize(version.wanted));
        }
        Step::Send(commands.into_iter().map(|command| self.command_set(command)).collect())
    }

    /// Returns an error of the version in force, if each of its instances has failed at least twice. Returns `None` while any
    /// instance may still come to work.
    fn error_of_all(&mut self, present: &Version, is_set: bool) -> Option<String> {
        let Self { name, facts, .. } = *self;
        // Failures of instances from before these entries belong to another version.
        let numbers =
            [trial::key_of(name), shards::key_of(name)].map(|key| Some(facts.records.meta(&key)?.number));
        let since = numbers.into_iter().max().flatten()?;

        self.memory.tried_since.take_if(|(number, _)| *number != since);
        let (_, begun) = *self.memory.tried_since.get_or_insert((since, facts.now));
        if facts.now.since(begun) < TRIED_FOR {
            return None;
        }

        let children = match is_set {
            true => self.memory.shards.get(..present.wanted as usize)?,
            false => std::slice::from_ref(name),
        };
        // If an upstream service admits the shards one by one, the first to work has usually failed before.
        let is_starting = |child| {
            let claim = facts.records.claim(child);
            claim.is_some_and(|it| {
                it.child().is_some_and(|it| matches!(it.status, ChildStatus::Starting { .. }))
            })
        };
        if is_set && children.iter().any(is_starting) {
            return None;
        }

        let mut first_error = None;
        for child in children {
            let error =
                facts.records.repeated_failure(child, since).or_else(|| self.abandoned(child, since))?;
            first_error.get_or_insert(error);
        }
        first_error
    }

    /// Reverts the version of a singleton that has exceeded its restart limit before it ever worked.
    pub(super) fn revert_abandoned(&self) -> Option<Step> {
        let records = self.facts.records;
        let trial = Trial::read(records, self.name)?;
        let error = self.abandoned(self.name, records.meta(&trial::key_of(self.name))?.number)?;
        let stage = match trial.stage {
            Stage::Trying => Stage::Reverted(error),
            Stage::Reverted(_) => Stage::Final,
            Stage::Rejected(_) | Stage::Final => return None,
        };
        Some(Step::send(Trial { stage, ..trial }.into_request()))
    }

    /// Returns the specification with which a singleton starts that has lost its name.
    pub(super) fn spec_to_start(&self, work: &DeclaredWork) -> Arc<Specification> {
        match Trial::read(self.facts.records, self.name) {
            Some(trial) if trial.tried.matches(&Version::of(work)) => Arc::clone(&trial.target().spec),
            _ => Arc::clone(&work.spec),
        }
    }

    /// Returns the last error of a child that has exceeded its restart limit after the entry with this number.
    fn abandoned(&self, child: &Name, since: FencingToken) -> Option<String> {
        let key = permanently_failed::key_of(child);
        let meta = self.facts.records.meta(&key).filter(|meta| meta.number > since)?;
        Some(PermanentlyFailed::decode(&key, &meta.value)?.why)
    }

    /// Returns why a version can't start, as far as that shows without an attempt.
    fn obstacle(&self, present: &Version, version: &Version) -> Option<String> {
        let members = self.facts.members;
        // Without a node for either version there is nothing to lose.
        if !fitting_hosts(members, &version.spec).is_empty()
            || fitting_hosts(members, &present.spec).is_empty()
        {
            return None;
        }
        let lacks_kind = || format!("no member with a factory for {} accepts children", version.spec.kind);
        Some(missing_labels(members, &version.spec).unwrap_or_else(lacks_kind))
    }

    /// Each attempt interrupts instances that work, so only an operator or another release causes a further one.
    fn offer_retry(&self, trial: &Trial, error: &str) -> Step {
        self.held_back(&trial.tried, error, Some(Request::RemoveMeta { key: trial::key_of(self.name) }))
    }

    fn held_back(&self, tried: &Version, reason: &str, on_restart: Option<Request>) -> Step {
        let detail = format!("it keeps its previous declaration, because the new one can't start: {reason}");
        Step::Report(Problem {
            kind: tried.spec.kind.clone(),
            trouble: Trouble::FailsToStart,
            detail,
            on_restart,
        })
    }
}
