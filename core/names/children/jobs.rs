//! The [record](super::records) of a job: a function that a builder declares, and that runs as a singleton or a set of shards.
//!
//! A singleton and a set can't have the same name in one directory, so two forms of a job never run together. When a
//! deploy changes the form, the directory's primary removes the old one:
//!
//! ```text
//!  no member declares the old form ─ Replace ─▶ its children stop, their state stays ─▶ the name is free ─▶ the new form starts
//! ```
//!
//! An instance reads the pause when it starts. So the log entry that changes the pause also restarts the instances.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::declared::pause;
use super::ending::{self, Cause};
use super::job_run::JobRun;
use super::records::{self, Records};
use super::schedules::ScheduleRecord;
use super::shards;
use crate::ids::Kind;
use crate::names::registry::directory::{Change, Refused};
use crate::names::registry::request::Request;
use crate::names::{Claim, Directory, Name};
use crate::reserved::MetaKey;

/// Prefix of the records' keys.
pub const KEY_PREFIX: &str = MetaKey::Jobs.name();
/// Name of the schedule of a scheduled job. It is stored with the schedule's progress.
pub const SCHEDULE: &str = "run";

/// How a job is declared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JobForm {
    /// With `singleton_task`.
    Singleton,
    /// With `sharded_task`.
    Sharded,
    /// With `scheduled_task`.
    Scheduled,
}

/// One job. It is stored as JSON, so a later version can add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRecord {
    /// Name of the job, which is also the kind of its children.
    pub name: String,
    /// The form that runs, or ran last.
    pub form: JobForm,
    /// The times of a scheduled job, as the program wrote them.
    pub times: Option<String>,
    /// True while an operator has paused the job.
    pub is_paused: bool,
    /// The id of an operator's last request for a run.
    pub last_request: u64,
    /// True until the attempt for that request has begun.
    pub is_run_requested: bool,
    /// The last invocations of an endless job, the oldest first. Those of a scheduled job are part of its schedule's
    /// progress, which each run writes anyway.
    pub invocations: Vec<JobRun>,
}

/// A command for a job. Each is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOrder {
    /// Records the form and the times with which the job runs.
    Declare(JobForm, Option<String>),
    /// Takes the next step to free the name for this form. No saved state is deleted.
    Replace(JobForm, Option<String>),
    /// [Pauses](pause) or resumes the job, set or singleton with this name.
    SetPaused(bool),
    /// Requests a run, unless a request with this id or a later one is known.
    Run(u64),
    /// Takes the next step to delete the job with the saved state of all its forms.
    Remove,
}

impl JobRecord {
    /// Creates the record of a job that has never run.
    pub fn new(job: &Name, form: JobForm, times: Option<String>) -> Self {
        Self {
            name: job.to_string(),
            form,
            times,
            is_paused: false,
            last_request: 0,
            is_run_requested: false,
            invocations: Vec::new(),
        }
    }

    /// Reads an entry of the metadata, if it is such a record.
    pub fn decode(key: &Name, value: &[u8]) -> Option<Self> {
        if !is_key(key) {
            return None;
        }
        let record: Self = serde_json::from_slice(value).ok()?;
        (key_of(&Name::new(&record.name).ok()?) == *key).then_some(record)
    }

    /// Reads the record of a job.
    pub fn read(records: &dyn Records, job: &Name) -> Option<Self> {
        let meta = records.meta_of(KEY_PREFIX, job)?;
        Self::decode(&key_of(job), &meta.value)
    }

    pub(super) fn put(&self, directory: &Directory, job: &Name) -> Result<Vec<Change>, Refused> {
        let value = Bytes::from(serde_json::to_vec(self).expect("text and numbers"));
        Ok(directory.validate_put_meta(&key_of(job), &value)?.into_iter().collect())
    }

    fn declared(present: Option<Self>, job: &Name, form: JobForm, times: Option<String>) -> Self {
        let mut record = present.unwrap_or_else(|| Self::new(job, form, None));
        record.form = form;
        record.times = times;
        record.is_run_requested &= form == JobForm::Scheduled;
        record
    }
}

/// Returns the key of a job's record.
pub fn key_of(job: &Name) -> Name {
    records::key_of(KEY_PREFIX, job)
}

/// Returns whether a key of the metadata is reserved for these records.
pub fn is_key(key: &Name) -> bool {
    key.as_bytes().starts_with(KEY_PREFIX.as_bytes())
}

/// Returns whether a child is an instance of the job with this name and form.
pub fn is_instance(child: &Name, job: &Kind, form: JobForm) -> bool {
    if form == JobForm::Sharded {
        return shards::parse(child).is_some_and(|(set, _)| set == job.as_str());
    }
    is_named_like(job, child)
}

/// Returns whether a singleton or a set has the name of its kind, as that of a job has.
pub fn is_named_like(kind: &Kind, name: &Name) -> bool {
    kind.as_str().as_bytes() == name.as_bytes()
}

/// Returns the changes that a command causes.
///
/// # Errors
/// There is no such job, or the directory is full.
pub fn validate_order(directory: &Directory, job: &Name, order: &JobOrder) -> Result<Vec<Change>, Refused> {
    let present = JobRecord::read(directory, job);
    match (order, present) {
        (JobOrder::Declare(form, times), present) => {
            JobRecord::declared(present, job, *form, times.clone()).put(directory, job)
        }
        (JobOrder::Replace(form, times), present) => {
            let mut changes = JobRecord::declared(present, job, *form, times.clone()).put(directory, job)?;
            changes.extend(match form {
                JobForm::Sharded => stop_singleton(directory, job, Cause::Suspended),
                JobForm::Singleton | JobForm::Scheduled => retire_set(directory, job)?,
            });
            Ok(changes)
        }
        (JobOrder::Remove, None) => Ok(Vec::new()),
        (JobOrder::Remove, Some(_)) => remove(directory, job),
        (JobOrder::SetPaused(is_paused), _) => pause::validate(directory, job, *is_paused),
        (JobOrder::Run(_), None) => Err(Refused::NotFound(job.clone())),
        (JobOrder::Run(id), Some(mut record)) => {
            if *id <= record.last_request || record.is_paused || record.form != JobForm::Scheduled {
                return Ok(Vec::new());
            }
            record.last_request = *id;
            record.is_run_requested = true;
            record.put(directory, job)
        }
    }
}

/// Returns a job's part in the [pause](pause) of its name. There is none if no job has the name.
pub(super) fn set_paused(directory: &Directory, job: &Name, is_paused: bool) -> Result<Vec<Change>, Refused> {
    let Some(mut record) = JobRecord::read(directory, job).filter(|it| it.is_paused != is_paused) else {
        return Ok(Vec::new());
    };
    record.is_paused = is_paused;
    record.is_run_requested = false;

    let mut changes = record.put(directory, job)?;
    changes.extend(restarts(directory, job));
    Ok(changes)
}

/// Returns the changes to a job that are logged together with those of another request.
pub fn changes_for(directory: &Directory, request: &Request) -> Vec<Change> {
    match request {
        Request::PutSchedules { name, value, .. } => take_request(directory, name, value).unwrap_or_default(),
        Request::PutMeta { key, value } => follow_restore(directory, key, JobRecord::decode(key, value)),
        Request::RemoveMeta { key } => follow_restore(directory, key, None),
        _ => Vec::new(),
    }
}

/// The request for a run is cleared in the entry that begins its attempt, so no failover can serve it twice.
fn take_request(directory: &Directory, job: &Name, schedules: &[u8]) -> Option<Vec<Change>> {
    let mut record = JobRecord::read(directory, job).filter(|record| record.is_run_requested)?;
    let schedules = ScheduleRecord::decode(schedules).ok()?;
    if schedules.0.get(SCHEDULE)?.results.manual()?.request? < record.last_request {
        return None;
    }
    record.is_run_requested = false;
    record.put(directory, job).ok()
}

/// A restore replaces or deletes the whole record, and so may change the pause.
fn follow_restore(directory: &Directory, key: &Name, restored: Option<JobRecord>) -> Vec<Change> {
    let present = directory.meta(key).and_then(|meta| JobRecord::decode(key, &meta.value));
    let paused = |record: Option<JobRecord>| record.filter(|it| it.is_paused).map(|it| it.name);
    let job = paused(present).xor(paused(restored)).and_then(|name| Name::new(name).ok());
    job.map(|job| restarts(directory, &job)).unwrap_or_default()
}

fn restarts(directory: &Directory, job: &Name) -> Vec<Change> {
    let shards = shards::shards_in(directory, job).into_iter().map(|(_, name, _)| name);
    let children = shards.chain([job.clone()]).filter(|child| has_kind(directory, child, job));
    children.filter_map(|child| directory.validate_move(&child)).collect()
}

fn remove(directory: &Directory, job: &Name) -> Result<Vec<Change>, Refused> {
    let mut changes = stop_singleton(directory, job, Cause::Terminated);
    changes.extend(retire_set(directory, job)?);
    if has_kind(directory, job, job) || set_of(directory, job).is_some() {
        return Ok(changes);
    }

    // Another child or set may have the name by now, and then the saved state is theirs.
    if directory.get(job).is_none() {
        changes.extend(ending::stop(directory, job, Cause::Terminated));
    }
    if shards::Record::read(directory, job).is_none() {
        changes.extend(shards::purge_from(directory, job, 0));
    }
    changes.push(directory.validate_remove_meta(&key_of(job))?);
    Ok(changes)
}

fn stop_singleton(directory: &Directory, job: &Name, cause: Cause) -> Vec<Change> {
    if has_kind(directory, job, job) { ending::stop(directory, job, cause) } else { Vec::new() }
}

fn retire_set(directory: &Directory, job: &Name) -> Result<Vec<Change>, Refused> {
    set_of(directory, job).map_or(Ok(Vec::new()), |set| shards::retire(directory, set))
}

fn set_of(directory: &Directory, job: &Name) -> Option<shards::Record> {
    shards::Record::read(directory, job).filter(|set| is_named_like(&set.spec.kind, job))
}

fn has_kind(directory: &Directory, child: &Name, job: &Name) -> bool {
    directory.get(child).and_then(Claim::child).is_some_and(|child| is_named_like(&child.spec.kind, job))
}
