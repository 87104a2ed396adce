//! Writes the starts and exits of instances into the records of schedules and jobs.
//!
//! An instance that crashes, or whose node is lost, can't store its own exit. The directory's primary learns of every
//! exit with its reason, so it stores the result in the log entry that it writes for the exit anyway.

use super::job_run::{self, AttemptResult, JobRun, RunOutcome};
use super::jobs::{self, JobForm, JobRecord};
use super::schedules::{self, ScheduleRecord};
use super::shards;
use crate::SortedMap;
use crate::ids::{Kind, NodeBoot};
use crate::names::registry::directory::Change;
use crate::names::{Claim, Directory, Name, Reason};

/// The starts and exits in one log entry.
#[derive(Debug, Default)]
pub struct InstanceLog(Vec<InstanceEvent>);

#[derive(Debug)]
struct InstanceEvent {
    child: Name,
    kind: Kind,
    node: String,
    /// `None`: the instance was assigned to the node.
    exit: Option<Reason>,
}

impl InstanceLog {
    /// Notes a change that is about to be applied to the directory.
    pub fn observe(&mut self, directory: &Directory, change: &Change) {
        if !directory.has_meta_under(schedules::KEY_PREFIX) && !directory.has_meta_under(jobs::KEY_PREFIX) {
            return;
        }

        let is_current =
            |name, claim_number| directory.get(name).is_some_and(|claim| claim.number == claim_number);
        match change {
            // A job's function runs for some time before its instance is logged as started.
            Change::Assigned { name, claim_number, node } if is_current(name, *claim_number) => {
                self.add_on(directory, name, node, None);
            }
            // The same entry has assigned the child, only so that its next start counts as a restart.
            Change::Unassigned { name, .. }
                if self.0.last().is_some_and(|it| it.child == *name && it.exit.is_none()) =>
            {
                self.0.pop();
            }
            Change::Unassigned { name, claim_number, reason, .. }
            | Change::Released { name, claim_number, reason }
                if is_current(name, *claim_number) =>
            {
                self.add(directory, name, Some(reason.clone()));
            }
            Change::NodeRemoved { node } => {
                directory.on_node(node).for_each(|name| self.add(directory, name, Some(Reason::NodeDown)));
            }
            _ => {}
        }
    }

    /// Returns the changes to the records, once the observed changes are applied. `now` returns milliseconds since 1970.
    pub fn into_changes(self, directory: &Directory, now: impl FnOnce() -> u64) -> Vec<Change> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let now = now();

        let mut changes = Vec::new();
        // One entry can concern a thousand shards of a job, whose record is written only once.
        let mut jobs: SortedMap<Name, Option<JobRecord>> = SortedMap::new();
        for event in &self.0 {
            changes.extend(event.finish_attempts(directory, now));

            let (job, shard) = match shards::set_of(&event.child) {
                Some((set, index)) => (set, Some(index)),
                None => (event.child.clone(), None),
            };
            if jobs::is_named_like(&event.kind, &job)
                && let Some(record) =
                    jobs.entry(job.clone()).or_insert_with(|| JobRecord::read(directory, &job))
            {
                event.add_to(record, shard, now);
            }
        }

        for (job, record) in jobs {
            changes.extend(record.and_then(|record| record.put(directory, &job).ok()).unwrap_or_default());
        }
        changes
    }

    fn add(&mut self, directory: &Directory, name: &Name, exit: Option<Reason>) {
        if let Some(boot) = directory.get(name).and_then(Claim::node) {
            self.add_on(directory, name, boot, exit);
        }
    }

    fn add_on(&mut self, directory: &Directory, name: &Name, boot: &NodeBoot, exit: Option<Reason>) {
        let Some(kind) = directory.get(name).and_then(Claim::kind).cloned() else { return };
        self.0.push(InstanceEvent { child: name.clone(), kind, node: boot.node.to_string(), exit });
    }
}

impl InstanceEvent {
    /// Completes the attempts that the instance has left unfinished.
    fn finish_attempts(&self, directory: &Directory, now: u64) -> Option<Change> {
        let result = AttemptResult::of_exit(self.exit.as_ref()?, now);
        let key = schedules::key_of(&self.child);
        let mut record = ScheduleRecord::decode(&directory.meta(&key)?.value).ok()?;
        if record.0.values().all(|progress| progress.results.running.is_none()) {
            return None;
        }

        record.0.values_mut().for_each(|progress| progress.finish_attempt(&result));
        Some(Change::MetaPut { key, value: record.encode() })
    }

    fn add_to(&self, record: &mut JobRecord, shard: Option<u32>, now: u64) {
        let is_invoked = record.form != JobForm::Scheduled && !record.is_paused;
        let mut run = JobRun { shard, node: Some(self.node.clone()), attempts: 1, ..JobRun::default() };
        let is_open = |run: &&mut JobRun| run.shard == shard && run.outcome == RunOutcome::Running;
        let open = record.invocations.iter_mut().find(is_open);

        let Some(reason) = &self.exit else {
            // The exit was not logged, as when all nodes are lost and the arbiter's copy is restored.
            if let Some(previous) = open {
                previous.finish(&AttemptResult::of_exit(&Reason::NodeDown, now));
            }
            if is_invoked {
                let run = JobRun { start_ms: Some(now), outcome: RunOutcome::Running, ..run };
                job_run::append(&mut record.invocations, run);
            }
            return;
        };

        let result = AttemptResult::of_exit(reason, now);
        if matches!(reason, Reason::StartFailed(_)) {
            // The function was not called, as on a node that declares another form.
            record.invocations.retain(|run| run.shard != shard || run.outcome != RunOutcome::Running);
        } else if let Some(open) = open {
            open.finish(&result);
        } else if is_invoked && result.outcome.is_failure() {
            // The starts of other shards have displaced this one's.
            run.finish(&result);
            job_run::append(&mut record.invocations, run);
        }
    }
}
