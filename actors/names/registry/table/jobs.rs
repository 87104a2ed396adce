//! Reads the records of jobs, and finds the schedules that are failing.
//!
//! Each node has all records. So every node reports a failing schedule, wherever its child runs.

use std::collections::BTreeMap;

use tumen_core::UnixMillis;
use tumen_core::names::children::jobs::{self, JobForm, JobRecord};
use tumen_core::names::children::records;
use tumen_core::names::children::schedules::{self, ScheduleProgress, ScheduleRecord};
use tumen_core::names::{Meta, Name, directories};
use tumen_core::sorting::CollectOrdered;
use tumen_core::supervision::FailingWork;

use super::{NameTable, ShardState};

impl NameTable {
    /// Returns the record of a job.
    pub fn job(&self, name: &Name) -> Option<JobRecord> {
        let key = jobs::key_of(name);
        JobRecord::decode(&key, &self.meta(&key)?.value)
    }

    /// Returns the records of all jobs.
    pub fn jobs(&self) -> Vec<JobRecord> {
        let stored = self.select_meta(jobs::KEY_PREFIX.as_bytes(), usize::MAX);
        stored.iter().filter_map(|(key, meta)| JobRecord::decode(key, &meta.value)).collect()
    }

    /// Returns the progress of a scheduled job.
    pub fn job_progress(&self, name: &Name) -> Option<ScheduleProgress> {
        ScheduleRecord::decode(&self.meta(&schedules::key_of(name))?.value).ok()?.0.remove(jobs::SCHEDULE)
    }

    /// Returns the failing schedules of all children.
    pub(crate) fn failing_schedules(&self, now: UnixMillis) -> Vec<FailingWork> {
        let of_directories =
            directories().filter_map(|id| self.read(id, |shard| shard.failing_schedules(now)));
        FailingWork::merge(of_directories.flatten())
    }
}

impl ShardState {
    /// Follows a change of the metadata, so that a health check doesn't have to read all schedules.
    pub(super) fn index_schedules(&mut self, key: &Name, meta: Option<&Meta>) {
        if !schedules::is_key(key) {
            return;
        }
        let record = meta.and_then(|meta| ScheduleRecord::decode(&meta.value).ok());
        let failing = record.unwrap_or_default().into_failing();
        if failing.is_empty() {
            self.failing_schedules.remove(key);
        } else {
            self.failing_schedules.insert(key.clone(), failing);
        }
    }

    fn failing_schedules(&self, now: UnixMillis) -> Vec<FailingWork> {
        let mut by_hashed_key = None;
        let mut failing = Vec::new();
        for (key, schedules) in &self.failing_schedules {
            let name = records::child_in_key(schedules::KEY_PREFIX, key)
                .or_else(|| by_hashed_key.get_or_insert_with(|| self.names_by_key()).get(key).cloned());
            let Some(name) = name else { continue };

            // A record outlives its child, and a job keeps its record while it runs in another form.
            let Some(child) = self.entries.get(&name).and_then(|entry| entry.child()) else { continue };
            if jobs::is_named_like(&child.spec.kind, &name) && self.is_endless_job(&name) {
                continue;
            }
            for (schedule, failures) in schedules {
                failing.push(failures.describe(&child.spec.kind, &name, schedule, now));
            }
        }
        FailingWork::merge(failing)
    }

    fn names_by_key(&self) -> BTreeMap<Name, Name> {
        self.entries.keys().map(|name| (schedules::key_of(name), name.clone())).collect_map()
    }

    fn is_endless_job(&self, name: &Name) -> bool {
        let key = jobs::key_of(name);
        let record = self.meta.get(&key).and_then(|meta| JobRecord::decode(&key, &meta.value));
        record.is_some_and(|record| record.form != JobForm::Scheduled)
    }
}
