//! Logs the changes of [sets of shards](tumen_core::names::children::shards) and of [jobs](tumen_core::names::children::jobs).

use bytes::Bytes;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::names::Name;
use tumen_core::names::children::jobs::{self, JobOrder};
use tumen_core::names::children::shards::{self, Record, SetCommand, Step};
use tumen_core::names::registry::era::{self, Era};
use tumen_core::names::registry::request::{DirectoryReply, EntryState};
use tumen_core::partitions::reject_reason;
use tumen_core::partitions::request::CallError;

use super::Primary;

impl Primary {
    pub(super) fn handle_order(
        &mut self,
        set: &Name,
        order: &SetCommand,
        from: &NodeBoot,
    ) -> Result<DirectoryReply, CallError> {
        let snapshot = self.context.snapshots.newest().ok_or(CallError::NotReady)?;
        self.check_reopened(&snapshot)?;
        if matches!(order, SetCommand::Resize(_)) && !self.context.lease_guard.mark_relied_on() {
            return Err(CallError::NotReady);
        }

        match shards::validate_order(&self.directory, set, order) {
            Ok(changes) => self.commit_all(&changes, false)?,
            Err(rejected) => return Ok(Err(rejected)),
        }
        if let Some(record) = Record::read(&self.directory, set) {
            for step in shards::next_steps(&self.directory, &record) {
                self.take_step(step, &record, from)?;
            }
        }
        Ok(Ok(EntryState { number: None }))
    }

    pub(super) fn handle_job_order(
        &mut self,
        job: &Name,
        order: &JobOrder,
    ) -> Result<DirectoryReply, CallError> {
        let snapshot = self.context.snapshots.newest().ok_or(CallError::NotReady)?;
        self.check_reopened(&snapshot)?;
        if matches!(order, JobOrder::SetPaused(_)) && !self.context.lease_guard.mark_relied_on() {
            return Err(CallError::NotReady);
        }

        match jobs::validate_order(&self.directory, job, order) {
            Ok(changes) => self.commit_all(&changes, false)?,
            Err(rejected) => return Ok(Err(rejected)),
        }
        Ok(Ok(EntryState { number: None }))
    }

    /// After a loss, unknown instances may still run, and a node may still bring a record back.
    fn check_reopened(&self, snapshot: &Snapshot) -> Result<(), CallError> {
        let has_reopened =
            Era::read(self.directory.meta(&era::key_of(self.id))) >= Era::of(snapshot, self.id);
        if has_reopened || self.context.conflict_handling.is_some() {
            Ok(())
        } else {
            Err(CallError::NotReady)
        }
    }

    fn take_step(&mut self, step: Step, record: &Record, from: &NodeBoot) -> Result<(), CallError> {
        match step {
            Step::Log(change) => self.commit_all(&[change], false),
            Step::Add(name) => {
                // If the directory is full, the shard is added by a later order.
                let changes = self.directory.validate_keep_running(&name, &record.spec, &Bytes::new(), from);
                self.commit_all(&changes.unwrap_or_default(), false)
            }
            Step::Replace(name, spec) => {
                let changes = self.directory.replacement(&name, &spec, from);
                changes.iter().flatten().try_for_each(|change| self.commit(change))
            }
        }
    }

    /// Rejects the termination of a single shard, because its keys would be left without an owner.
    pub(super) fn check_not_shard(&self, name: &Name) -> Result<(), CallError> {
        match shards::set_of(name) {
            Some((set, _)) if Record::read(&self.directory, &set).is_some() => {
                Err(reject_reason::invalid(format!(
                    "{name} is a shard of the set {set}; nothing changed; resize the set instead, to 0 for a pause"
                )))
            }
            None if self.directory.get(name).is_some() && Record::read(&self.directory, name).is_some() => {
                Err(reject_reason::invalid(format!(
                    "{name} is a set of shards; nothing changed; pause or remove the set"
                )))
            }
            _ => Ok(()),
        }
    }
}
