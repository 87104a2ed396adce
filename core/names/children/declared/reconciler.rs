//! Decides the next step for one declared name.

use std::sync::Arc;
use std::time::Duration;

use super::programs::{DeclaredWork, Programs};
use super::singletons::{Exit, Rename};
use super::trial;
use crate::SortedMap;
use crate::ids::{Kind, NodeBoot, Version};
use crate::names::children::commands::MemberFacts;
use crate::names::children::jobs::{JobOrder, JobRecord, is_named_like};
use crate::names::children::records::Records;
use crate::names::children::shards::{self, Record, SetCommand, SetProgress};
use crate::names::registry::request::Request;
use crate::names::{Claim, FencingToken, Name, Reason, Specification};
use crate::supervision::Trouble;
use crate::time::MonotonicTime;

/// Time after which a name is reported that no member declares. Its only declaring node may be restarting.
const UNDECLARED_AFTER: Duration = Duration::from_secs(3);

/// Everything that a review depends on.
pub struct Facts<'a> {
    /// The present time.
    pub now: MonotonicTime,
    /// The reviewing node.
    pub node: &'a NodeBoot,
    /// The version of its snapshot, if that makes it the primary of the name's directory. Any other node only predicts the step.
    pub leads_in: Option<Version>,
    /// The committed contents of all directories.
    pub records: &'a dyn Records,
    /// The members' declarations.
    pub programs: &'a Programs,
    /// The members.
    pub members: &'a [MemberFacts],
    /// True during a restore, which decides what exists.
    pub is_restoring: bool,
}

/// What has to happen next for a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, until a fact changes.
    Rest,
    /// Instances are stopping, so review the name again soon.
    Follow,
    /// Send these requests in order, and review the name again.
    Send(Vec<Request>),
    /// Give a singleton its new name, and review that name again.
    Rename(Rename),
    /// Show this in health until the next review.
    Report(Problem),
}

/// Why a name doesn't run as it is declared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The kind of its children.
    pub kind: Kind,
    /// Class of the reason.
    pub trouble: Trouble,
    /// The reason and the remedy, for people.
    pub detail: String,
    /// The request to send if an operator restarts the actor.
    pub on_restart: Option<Request>,
}

/// State machine for declared names. Losing its memory only delays a step, or repeats a harmless one.
#[derive(Debug, Default)]
pub struct Reconciler {
    memories: SortedMap<Name, Memory>,
}

#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The names of a set's shards by index, which take some time to compute.
    pub(super) shards: Vec<Name>,
    /// The set's record and the snapshot at the last [`SetCommand::Advance`].
    advanced_at: Option<(FencingToken, Version)>,
    undeclared_since: Option<MonotonicTime>,
    /// The number of the entry that brought the version on trial into force, and when it was first seen.
    pub(super) tried_since: Option<(FencingToken, MonotonicTime)>,
    pub(super) exit: Option<Exit>,
}

/// One review of one name.
pub(super) struct Review<'a> {
    pub(super) name: &'a Name,
    pub(super) facts: &'a Facts<'a>,
    pub(super) memory: &'a mut Memory,
}

impl Reconciler {
    /// Returns the next step for a name.
    pub fn review(&mut self, name: &Name, facts: &Facts<'_>) -> Step {
        let memory = self.memories.entry(name.clone()).or_default();
        Review { name, facts, memory }.step()
    }

    /// A declared singleton has lost its name, so its directory no longer restarts it.
    pub fn handle_exit(&mut self, now: MonotonicTime, name: &Name, reason: &Reason, programs: &Programs) {
        let memory = self.memories.entry(name.clone()).or_default();
        memory.exit = Some(Exit::after(memory.exit.take(), now, name, reason, programs));
    }

    /// Forgets all names except the wanted ones.
    pub fn retain(&mut self, is_wanted: impl Fn(&Name) -> bool) {
        self.memories.retain(|name, _| is_wanted(name));
    }
}

impl Step {
    pub(super) fn send(request: Request) -> Self {
        Self::Send(vec![request])
    }

    /// Returns whether the step changes the directory.
    pub const fn is_change(&self) -> bool {
        matches!(self, Self::Send(_) | Self::Rename(_))
    }
}

impl Review<'_> {
    fn step(&mut self) -> Step {
        let records = self.facts.records;
        let set = Record::read(records, self.name);
        let claim = records.claim(self.name);

        if let Some(step) = self.record_job(set.as_ref(), claim.as_ref()) {
            return step;
        }
        match (set, claim) {
            (Some(set), _) => self.review_set(&set),
            // After a loss, the guard of a set may return before the set's record.
            (None, Some(claim)) if !claim.child().is_some_and(|child| shards::is_guard(&child.spec)) => {
                self.review_singleton(&claim)
            }
            (None, _) => self.review_missing(),
        }
    }

    /// Keeps the form and the times in a job's record equal to those that run. During a deploy, the members disagree on them.
    fn record_job(&self, set: Option<&Record>, claim: Option<&Claim>) -> Option<Step> {
        let mut declarers = self.facts.programs.declarers(self.name).filter(|(_, work)| work.job.is_some());
        let record = JobRecord::read(self.facts.records, self.name);
        let (_, running) = match (&record, set, claim) {
            (None, ..) | (_, None, None) => declarers.next()?,
            (_, Some(_), _) => declarers.find(|(_, work)| work.is_set())?,
            (_, None, Some(claim)) => {
                declarers.find(|(program, work)| !work.is_set() && claim.node() == Some(&program.boot))?
            }
        };

        let job = running.job.as_ref()?;
        if self.facts.is_restoring || record.is_some_and(|it| it.form == job.form && it.times == job.times) {
            return None;
        }
        Some(self.order_job(JobOrder::Declare(job.form, job.times.clone())))
    }

    fn review_set(&mut self, set: &Record) -> Step {
        if let Some(step) = self.advance(set) {
            return step;
        }
        if self.facts.is_restoring {
            return Step::Rest;
        }

        let job = JobRecord::read(self.facts.records, self.name);
        let is_job = job.is_some() && is_named_like(&set.spec.kind, self.name);
        if is_job && let Some(step) = self.change_form(true) {
            return step;
        }
        // The job was paused in another form.
        if is_job && set.wanted > 0 && job.is_some_and(|job| job.is_paused) {
            return self.order_job(JobOrder::SetPaused(true));
        }

        if let Some(step) = self.report_undeclared(&set.spec, true) {
            return step;
        }
        let step = self.review_version(true);
        if step != Step::Rest {
            return step;
        }

        let mut declarers = self.facts.programs.declarers_of_shape(self.name, true);
        if let Some((_, work)) = declarers.find(|(_, work)| work.mapping() != set.mapping) {
            let detail = format!(
                "the set keeps its mapping `{}`, because with `{}` its saved state would belong to other keys; declare \
                 the former mapping, or give the set a new name",
                set.mapping,
                work.mapping()
            );
            return report(&work.spec.kind, Trouble::FailsToStart, detail);
        }
        self.report_taken(true).unwrap_or(Step::Rest)
    }

    /// Brings the shards in line with the set's record.
    fn advance(&mut self, set: &Record) -> Option<Step> {
        let shards = &mut self.memory.shards;
        let known = shards.len() as u32;
        shards.extend((known..set.count.max(set.wanted)).map(|index| shards::name_of(self.name, index)));
        let progress = set.progress(self.facts.records, shards);

        // Only the directory sees shards that a node has brought back beyond the count.
        let number = self.facts.records.meta(&shards::key_of(self.name))?.number;
        let present = self.facts.leads_in.map(|version| (number, version));
        let is_new = present.is_some() && std::mem::replace(&mut self.memory.advanced_at, present) != present;

        if is_new || progress == SetProgress::Due {
            return Some(Step::send(self.command_set(SetCommand::Advance)));
        }
        (progress == SetProgress::Ending).then_some(Step::Follow)
    }

    fn review_missing(&mut self) -> Step {
        if let Some(step) = self.report_paused() {
            return step;
        }

        let facts = self.facts;
        let Some((program, work)) = facts.programs.declarers(self.name).next() else {
            return self.end_trial().unwrap_or(Step::Rest);
        };
        if work.is_set() {
            return Step::send(self.command_set(work.set_creation()));
        }
        self.start_singleton(program, work)
    }

    /// Frees the name of a job for its other form, once no member declares the present one.
    pub(super) fn change_form(&self, is_set: bool) -> Option<Step> {
        let programs = self.facts.programs;
        if !programs.none_declares(self.name, is_set) {
            return None;
        }
        let job = programs.declarers(self.name).find_map(|(_, work)| work.job.as_ref())?;
        Some(self.order_job(JobOrder::Replace(job.form, job.times.clone())))
    }

    /// Returns the step for a set or a singleton that no member declares. It keeps running until an operator removes it.
    pub(super) fn report_undeclared(&mut self, spec: &Specification, is_set: bool) -> Option<Step> {
        let Self { name, facts, .. } = *self;
        if !facts.programs.none_declares(name, is_set) {
            self.memory.undeclared_since = None;
            return None;
        }
        if let Some(step) = self.end_trial() {
            return Some(step);
        }
        if facts.now.since(*self.memory.undeclared_since.get_or_insert(facts.now)) < UNDECLARED_AFTER {
            return Some(Step::Rest);
        }

        let detail = if JobRecord::read(facts.records, name).is_some() {
            format!(
                "this job is kept; `tumen jobs remove {name}` deletes it with its history and saved state"
            )
        } else if is_set {
            format!(
                "this set of shards is kept; `tumen shards remove {name}` deletes it with its schedules and saved state"
            )
        } else if facts.records.owns_saved_state(name) {
            "it is kept, and can't be renamed, because the children that it owns have saved state".to_owned()
        } else {
            format!(
                "it is kept; `tumen singletons remove {name}` deletes it with its schedules and saved state"
            )
        };
        Some(report(&spec.kind, Trouble::Undeclared, detail))
    }

    /// Reports a declaration that can't start, because a set or else an actor has its name. The forms of a job take turns instead.
    pub(super) fn report_taken(&self, is_taken_by_set: bool) -> Option<Step> {
        let mut declarers = self.facts.programs.declarers_of_shape(self.name, !is_taken_by_set);
        let (_, work) = declarers.find(|(_, work)| work.job.is_none())?;
        Some(self.name_is_taken(work))
    }

    pub(super) fn name_is_taken(&self, work: &DeclaredWork) -> Step {
        let detail = format!(
            "the name {} is taken by a child, a set or an actor; stop that, or declare another name",
            self.name
        );
        report(&work.spec.kind, Trouble::FailsToStart, detail)
    }

    pub(super) fn end_trial(&self) -> Option<Step> {
        let key = trial::key_of(self.name);
        self.facts.records.meta(&key)?;
        Some(Step::send(Request::RemoveMeta { key }))
    }

    pub(super) fn order_job(&self, order: JobOrder) -> Step {
        Step::send(Request::Job { name: self.name.clone(), order })
    }

    pub(super) fn command_set(&self, order: SetCommand) -> Request {
        Request::Shards { set: self.name.clone(), order, from: self.facts.node.clone() }
    }

    pub(super) fn respecify(&self, spec: &Arc<Specification>) -> Request {
        Request::Respecify { name: self.name.clone(), spec: Arc::clone(spec), from: self.facts.node.clone() }
    }
}

pub(super) fn report(kind: &Kind, trouble: Trouble, detail: String) -> Step {
    Step::Report(Problem { kind: kind.clone(), trouble, detail, on_restart: None })
}
