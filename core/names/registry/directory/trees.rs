//! Rules for the [records of trees](crate::names::children::tree) in one directory. The primary applies them before it logs a change.

use std::ops::Bound;

use super::validation::already_registered;
use super::{Change, Directory, Refused};
use crate::names::children::ending::{self, Cause, Note, Register};
use crate::names::children::permanently_failed::{self, PermanentlyFailed};
use crate::names::children::tree::{self, Action, ClaimStage, Phase, Record, TreeCommand};
use crate::names::{Claim, FencingToken, Name, Reason};

impl Directory {
    /// Returns the record of a child that is in a tree.
    pub fn tree_record(&self, name: &Name) -> Option<Record> {
        // A directory without trees computes no key.
        let from = (Bound::Included(tree::KEY_PREFIX.as_bytes()), Bound::Unbounded);
        self.meta.range::<[u8], _>(from).next().filter(|(key, _)| tree::is_key(key))?;
        let key = tree::key_of(name);
        Record::decode(&key, &self.meta(&key)?.value).filter(|record| record.name == *name)
    }

    /// Returns the failure with which a child's tree stops the child.
    pub fn tree_failure(&self, name: &Name) -> Option<String> {
        self.tree_record(name)?.phase.into_failure()
    }

    /// Adds a record to the `changes` of a request for its child.
    ///
    /// # Errors
    /// The child exists, and doesn't belong to this parent. Or the directory has no capacity for the record.
    pub fn validate_in_tree(
        &self,
        record: &Record,
        mut changes: Vec<Change>,
    ) -> Result<Vec<Change>, Refused> {
        if changes.is_empty()
            && let Some(claim) = self.get(&record.name)
        {
            match (&record.link, self.tree_record(&record.name).map(|present| present.link)) {
                (None, None) => {}
                (None, Some(_)) => return Ok(changes),
                (Some(link), Some(Some(present))) if link.matches(&present) => return Ok(changes),
                (Some(_), _) => return Err(already_registered(&record.name, claim)),
            }
        }
        changes.push(self.validate_new_record(record)?);
        Ok(changes)
    }

    /// Returns the changes that a command causes. An outdated command causes none.
    ///
    /// # Errors
    /// The directory has no capacity for a new record.
    pub fn validate_order(
        &self,
        TreeCommand { name, version, action }: &TreeCommand,
    ) -> Result<Vec<Change>, Refused> {
        let record = self.tree_record(name);
        if let Action::Enrol(id) = action {
            let is_new = self.child(name, *version).is_some() && record.is_none_or(|it| it.phase.has_ended());
            let root = Record::new(name.clone(), *id, None);
            return Ok(if is_new { vec![self.validate_new_record(&root)?] } else { Vec::new() });
        }

        let key = tree::key_of(name);
        let is_current = self.meta(&key).is_some_and(|meta| meta.number == *version);
        if !is_current {
            return Ok(self.validate_order_for_note(name, *version, action));
        }
        let Some(mut record) = record else { return Ok(Vec::new()) };

        let child = if record.phase.has_ended() { None } else { self.get(name).and_then(Claim::child) };
        let stage = ClaimStage::of(child);
        let mut changes = Vec::new();
        match action {
            // A primary of an older version has given the name to another child.
            Action::End | Action::Stop(_) if stage == ClaimStage::Gone && self.get(name).is_some() => {
                return Ok(self.leftovers(name));
            }
            Action::End => return Ok(ending::stop(self, name, Cause::Terminated)),
            Action::Stop(cause) => return Ok(ending::stop(self, name, *cause)),
            Action::Bind(id) => record.link.iter_mut().for_each(|link| link.owner_id = *id),
            Action::Resume => record.phase = Phase::Active,
            Action::Hold => {
                record.phase = Phase::Held;
                changes.extend(self.validate_move(name));
            }
            Action::Fail(reason) | Action::FailKeepingState(reason) if stage == ClaimStage::Running => {
                // With another id the child has no children. So they stop, and their failure is escalated only once.
                record.id = record.id.wrapping_add(1);
                record.phase = Phase::Failing(reason.clone());
                changes.extend(self.validate_move(name));
                if matches!(action, Action::Fail(_)) {
                    let note = Note { cause: Cause::Escalated, ..Note::of(self, name, Cause::Escalated) };
                    changes.push(note.put(Register::Ended));
                }
            }
            Action::Fail(_) | Action::FailKeepingState(_) | Action::Enrol(_) | Action::Forget => {
                return Ok(Vec::new());
            }
        }

        Ok([put(&record)].into_iter().chain(changes).collect())
    }

    fn validate_order_for_note(&self, name: &Name, version: FencingToken, action: &Action) -> Vec<Change> {
        let keys = [Register::Suspended, Register::Ended].map(|register| register.key_of(name));
        let Some(key) = keys.into_iter().find(|key| self.meta(key).is_some_and(|it| it.number == version))
        else {
            return Vec::new();
        };

        match (action, ClaimStage::of(self.get(name).and_then(Claim::child))) {
            (Action::Stop(cause), ClaimStage::Gone | ClaimStage::Ending) => ending::stop(self, name, *cause),
            (Action::Forget, _) => vec![Change::MetaRemoved { key, number: version }],
            _ => Vec::new(),
        }
    }

    /// Returns the changes that take an exited child out of its tree, and out of the permanently failed children.
    pub(crate) fn leftovers(&self, name: &Name) -> Vec<Change> {
        let keys = [tree::key_of(name), permanently_failed::key_of(name)];
        keys.iter().filter_map(|key| self.validate_remove_meta(key).ok()).collect()
    }

    /// Returns the change of a record that is logged together with `change`, before it. `is_own`: the primary has decided
    /// `change` itself, without a request.
    pub fn tree_change_for(&self, change: &Change, is_own: bool) -> Option<Change> {
        match change {
            Change::Unassigned { name, claim_number: number, reason, .. } => {
                let record = self.tree_record(name)?;
                let has_run = matches!(
                    ClaimStage::of(self.child(name, *number)),
                    ClaimStage::Running | ClaimStage::Stopping
                );
                let has_failed =
                    has_run && matches!(reason, Reason::Normal | Reason::Crashed(_) | Reason::NodeDown);
                let phase = match record.phase {
                    Phase::Active | Phase::Failing(_) if has_failed && record.rules().all_for_one => {
                        Phase::Failed
                    }
                    Phase::Failing(_) if has_run => Phase::Active,
                    _ => return None,
                };
                Some(put(&Record { phase, ..record }))
            }
            Change::Released { name, claim_number: number, reason } => {
                let record = self.tree_record(name)?;
                let is_terminated = ClaimStage::of(Some(self.child(name, *number)?)) == ClaimStage::Ending;
                let has_failed = matches!(reason, Reason::Crashed(_) | Reason::GivenUp(_) | Reason::NodeDown);

                let phase = if has_failed && !is_terminated && record.rules().escalates {
                    let mut cause = format!("its child {name} failed: {reason}");
                    cause.truncate(
                        cause.floor_char_boundary(crate::names::children::commands::FAILURE_LEN_MAX),
                    );
                    Phase::Escalated(cause)
                } else if record.link.is_some() && self.meta(&permanently_failed::key_of(name)).is_some() {
                    Phase::PermanentlyFailed
                } else {
                    return self.removal(&record);
                };
                Some(put(&Record { phase, ..record }))
            }
            Change::ChildAdded { name, .. } => {
                let record = self.tree_record(name)?;
                if self.get(name).is_some() {
                    return None;
                }
                if !is_own {
                    return self.removal(&record);
                }
                // An operator starts a child that has failed permanently. It keeps its parent, but not its previous
                // children.
                Some(put(&Record::new(record.name, record.id.wrapping_add(1), record.link)))
            }
            Change::Transferred { transferred, .. } => self.removal(&self.tree_record(&transferred.name)?),
            Change::MetaRemoved { key, number } => {
                let meta = self.meta(key).filter(|meta| meta.number == *number)?;
                let dismissed = PermanentlyFailed::decode(key, &meta.value)?;
                self.removal(
                    &self.tree_record(&dismissed.name).filter(|it| it.phase == Phase::PermanentlyFailed)?,
                )
            }
            _ => None,
        }
    }

    fn validate_new_record(&self, record: &Record) -> Result<Change, Refused> {
        let key = tree::key_of(&record.name);
        // Another name with the same hash has the key.
        if let Some(meta) = self.meta(&key)
            && self.tree_record(&record.name).is_none()
        {
            return Err(Refused::AlreadyRegistered { name: key, holder: None, number: meta.number });
        }
        let value = record.encode();
        self.validate_put_meta(&key, &value)?;
        Ok(Change::MetaPut { key, value })
    }

    fn removal(&self, record: &Record) -> Option<Change> {
        self.validate_remove_meta(&tree::key_of(&record.name)).ok()
    }
}

fn put(record: &Record) -> Change {
    Change::MetaPut { key: tree::key_of(&record.name), value: record.encode() }
}
