//! Rules for the changes of a set. The primary of its directory applies them to its newest state.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::stored::parked;
use super::{
    COUNT_MAX, Mapping, Record, index_in_key, is_key, key_of, name_of, set_of, shards_in, state_prefixes,
};
use crate::migrations::{guard_removal, is_guard};
use crate::names::children::ending::{self, Cause};
use crate::names::children::specification::is_same_child;
use crate::names::children::{jobs, permanently_failed};
use crate::names::registry::directory::{Change, Refused};
use crate::names::registry::request::Request;
use crate::names::{Child, Directory, Name, Reason, Specification};
use crate::sorting::SharedSort;

/// Approximate number of bytes after which one log entry takes no further shard.
const ENTRY_LEN_MAX: usize = 512 << 10;
/// Bytes that a shard takes in the log, apart from its arguments and its handover state.
const SHARD_LEN: usize = 1024;

/// A command for a set. Each is idempotent, and is followed by the set's [next steps](next_steps).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetCommand {
    /// Only takes those steps.
    Advance,
    /// A builder declares the set.
    Declare {
        /// Specification of each shard.
        spec: Arc<Specification>,
        /// Number of shards.
        count: u32,
        /// True if no member declares it in another way. Otherwise an existing set stays as it is.
        is_agreed: bool,
    },
    /// An operator sets the number of shards.
    Resize(u32),
    /// Deletes the saved state and the schedules of removed shards, and of the children below them.
    Purge,
    /// Deletes a set that has no shards, with all its records.
    Remove,
    /// As a [`Self::Declare`] that is not agreed, with a mapping.
    Create {
        /// Specification of each shard.
        spec: Arc<Specification>,
        /// Number of shards.
        count: u32,
        /// The rule for keys.
        mapping: Mapping,
    },
}

/// One step towards the shards that a record describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Log this change.
    Log(Change),
    /// Add the shard with this name.
    Add(Name),
    /// Give the waiting shard with this name this specification.
    Replace(Name, Arc<Specification>),
}

/// Returns the changes that a command causes.
///
/// # Errors
/// There is no such set, its name is taken, or the directory is full.
pub fn validate_order(directory: &Directory, set: &Name, order: &SetCommand) -> Result<Vec<Change>, Refused> {
    let mut record = match (Record::read(directory, set), order) {
        (Some(record), _) => record,
        (None, SetCommand::Declare { spec, count, .. }) => {
            new_record(directory, set, spec, *count, Mapping::Ranges)?
        }
        (None, SetCommand::Create { spec, count, mapping }) => {
            new_record(directory, set, spec, *count, *mapping)?
        }
        (None, _) => return Err(Refused::NotFound(set.clone())),
    };
    record.awaits_upgrade = false;

    match order {
        SetCommand::Declare { spec, count, is_agreed: true } => {
            let is_new = record.declared != *count || !is_same_child(&record.spec, spec);
            // An operator's resize stays in force until a deploy changes the declared count.
            if record.declared != *count {
                let is_paused_by_operator = record.wanted == 0 && record.declared > 0 && *count > 0;
                record.declared = *count;
                record.want(*count);
                if is_paused_by_operator {
                    record.want(0);
                }
            }
            record.spec = Arc::clone(spec);
            if is_new {
                // The shards that have failed permanently may be able to start with this declaration.
                let keys = (0..record.count.max(record.wanted))
                    .map(|index| permanently_failed::key_of(&name_of(set, index)));
                let mut changes = put(directory, &record)?;
                changes.extend(keys.filter_map(|key| directory.validate_remove_meta(&key).ok()));
                return Ok(changes);
            }
        }
        SetCommand::Resize(count) => {
            let mut changes = set_count(directory, record, *count)?;
            changes.extend(jobs::set_paused(directory, set, *count == 0)?);
            return Ok(changes);
        }
        SetCommand::Purge => return Ok(purge(directory, &record)),
        SetCommand::Remove if record.wanted == 0 && record.count == 0 => {
            let mut changes = purge(directory, &record);
            changes.push(directory.validate_remove_meta(&key_of(set))?);
            changes.extend(guard_removal(directory, set));
            return Ok(changes);
        }
        SetCommand::Advance | SetCommand::Declare { .. } | SetCommand::Create { .. } | SetCommand::Remove => {
        }
    }
    put(directory, &record)
}

/// Returns the result of an ordinary request that concerns a set. `None`: it concerns none.
pub fn validate_request(directory: &Directory, request: &Request) -> Option<Result<Vec<Change>, Refused>> {
    match request {
        Request::PutMeta { key, value } if is_key(key) => Some(validate_restore(directory, key, value)),
        // The shards need their record, so this only reverts an operator's command.
        Request::RemoveMeta { key } => {
            let record = Record::decode(key, &directory.meta(key)?.value)?;
            Some(put(directory, &Record { wanted: record.declared, ..record }))
        }
        Request::Claim { .. }
        | Request::Start { .. }
        | Request::KeepRunning { .. }
        | Request::TransferClaim(_)
        | Request::Inherit(_) => {
            let name = request.name();
            let set = set_of(name).map(|(set, _)| set);
            Record::read(directory, set.as_ref().unwrap_or(name))?;

            // After a loss the nodes bring back what they knew. The record decides which shards there are.
            if let Request::KeepRunning { spec, .. } = request
                && (set.is_some() || is_guard(spec))
            {
                return Some(Ok(Vec::new()));
            }
            let number = directory.last_number();
            Some(Err(Refused::AlreadyRegistered { name: name.clone(), holder: None, number }))
        }
        _ => None,
    }
}

/// Returns the steps that are possible now, as many as fit into one log entry.
pub fn next_steps(directory: &Directory, record: &Record) -> Vec<Step> {
    let mut shards = shards_in(directory, &record.name);
    // The order of their fencing tokens tells which shards have moved last, so new specifications keep that order.
    shards.shared_sort_by_key(|(_, _, claim)| claim.number);
    let is_barred = |index: u32, child: Option<&Child>| child.is_some_and(|it| record.bars(index, &it.spec));

    let ending: Vec<&Name> = (shards.iter())
        .filter(|(index, _, claim)| claim.node().is_some() && is_barred(*index, claim.child()))
        .map(|(_, name, _)| name)
        .collect();
    if !ending.is_empty() {
        return ending.into_iter().filter_map(|name| directory.validate_move(name)).map(Step::Log).collect();
    }

    let next = Record { count: record.next_count(), ..record.clone() };
    let mut steps = Vec::new();
    if record.is_resizing() {
        steps.push(Step::Log(Change::MetaPut { key: key_of(&next.name), value: next.encode() }));
    }

    let mut len = 0;
    let mut has_capacity = |handed_len: usize| {
        len += SHARD_LEN + next.spec.args.len() + handed_len;
        len <= ENTRY_LEN_MAX
    };
    for (index, name, claim) in &shards {
        let Some(child) = claim.child() else { continue };
        if next.awaits_upgrade && directory.tree_record(name).is_some() {
            // An earlier version has stored this wait. The shard keeps its name and its children's state, but can't run.
            if let Some(parked) = parked(&child.spec)
                && has_capacity(child.handover_state.len())
            {
                steps.push(Step::Replace(name.clone(), Arc::new(parked)));
            }
        } else if *index >= next.count {
            let released =
                Change::Released { name: name.clone(), claim_number: claim.number, reason: Reason::Normal };
            steps.push(Step::Log(released));
        } else if next.bars(*index, &child.spec) && has_capacity(child.handover_state.len()) {
            steps.push(Step::Replace(name.clone(), Arc::clone(&next.spec)));
        }
    }

    let present: BTreeSet<u32> = shards.iter().map(|(index, ..)| *index).collect();
    for index in (0..next.count).filter(|index| !present.contains(index)) {
        let name = name_of(&next.name, index);
        if directory.meta(&permanently_failed::key_of(&name)).is_none() && has_capacity(0) {
            steps.push(Step::Add(name));
        }
    }
    steps
}

/// A set begins with the count 0, so any instances from another cluster stop first.
fn new_record(
    directory: &Directory,
    set: &Name,
    spec: &Arc<Specification>,
    count: u32,
    mapping: Mapping,
) -> Result<Record, Refused> {
    // After a loss the guard may return before the record.
    let is_own_guard = mapping != Mapping::Ranges && guard_removal(directory, set).is_some();
    if let Some(claim) = directory.get(set)
        && !is_own_guard
    {
        let holder = claim.holder().cloned();
        return Err(Refused::AlreadyRegistered { name: set.clone(), holder, number: claim.number });
    }
    let name = set.clone();
    let spec = Arc::clone(spec);
    Ok(Record {
        name,
        spec,
        declared: count,
        wanted: count,
        count: 0,
        awaits_upgrade: false,
        paused_from: None,
        mapping,
    })
}

/// A restore is a resize to the count of the backup. The builders decide the arguments of an existing set.
fn validate_restore(directory: &Directory, key: &Name, value: &[u8]) -> Result<Vec<Change>, Refused> {
    let Record { name, spec, declared, wanted, paused_from, mapping, .. } =
        Record::decode(key, value).ok_or_else(|| Refused::NotFound(key.clone()))?;
    let present = match Record::read(directory, &name) {
        Some(present) => present,
        None => new_record(directory, &name, &spec, declared, mapping)?,
    };
    if present.mapping != mapping {
        return Err(Refused::AlreadyRegistered { name, holder: None, number: directory.last_number() });
    }
    put(directory, &Record { declared, wanted, paused_from, ..present })
}

fn purge(directory: &Directory, record: &Record) -> Vec<Change> {
    purge_from(directory, &record.name, record.count.max(record.wanted))
}

/// Deletes the saved state of the shards from the index `first` on.
pub(in crate::names::children) fn purge_from(directory: &Directory, set: &Name, first: u32) -> Vec<Change> {
    let mut indexes = BTreeSet::new();
    for prefix in state_prefixes(set) {
        indexes.extend(directory.meta_under(&prefix).filter_map(|(key, _)| index_in_key(key)));
    }

    let removed = indexes.range(first..).map(|index| name_of(set, *index));
    removed.flat_map(|name| ending::end(directory, &name, Cause::Terminated)).collect()
}

/// Sets the number of shards for an operator.
pub(in crate::names::children) fn set_count(
    directory: &Directory,
    mut set: Record,
    count: u32,
) -> Result<Vec<Change>, Refused> {
    set.want(count.min(COUNT_MAX));
    put(directory, &set)
}

/// Takes the next step to remove a set, and keeps the saved state of its shards.
pub(in crate::names::children) fn retire(directory: &Directory, set: Record) -> Result<Vec<Change>, Refused> {
    if set.wanted > 0 || set.count > 0 || !shards_in(directory, &set.name).is_empty() {
        // A node that joins during the removal and declares the set finds another declared count, and so starts the
        // shards again.
        return put(directory, &Record { declared: 0, wanted: 0, paused_from: None, ..set });
    }

    let mut changes = vec![directory.validate_remove_meta(&key_of(&set.name))?];
    changes.extend(guard_removal(directory, &set.name));
    Ok(changes)
}

fn put(directory: &Directory, record: &Record) -> Result<Vec<Change>, Refused> {
    Ok(directory.validate_put_meta(&key_of(&record.name), &record.encode())?.into_iter().collect())
}
