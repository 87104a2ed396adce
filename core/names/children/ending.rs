//! Decides what happens to a child's saved state and schedules when the child is gone. There is one rule: users and
//! operators delete them, and tumen only suspends them. [`end`] applies it.
//!
//! ```text
//!  end(cause) ─┬─ it keeps ───▶ the records stay, with a note `Suspended` ─▶ the next child of that name has them
//!              └─ it deletes ─▶ the records go, and a note `Ended` passes the cause to the children below
//! ```
//!
//! A child whose owner is missing without such a note is only suspended, so a lost or late record deletes nothing. Only the
//! primary decides, and it logs plain changes of metadata, which replicas of every version apply alike.

mod note;

use std::collections::BTreeMap;

pub use self::note::{Cause, Note, Register};
use crate::names::children::tree::{self, ClaimStage, Phase};
use crate::names::children::{declaration, on_demand, permanently_failed, records, saved, schedules, shards};
use crate::names::registry::directory::{Change, restarts_without_node};
use crate::names::registry::request::Request;
use crate::names::{Child, Claim, Directory, FencingToken, Meta, Name, Reason, directory_of};

/// The records that the rule protects.
const STATE: [&str; 2] = [saved::KEY_PREFIX, schedules::KEY_PREFIX];
/// Maximum number of dropped states that one directory names.
const DROPPED_MAX: usize = 256;

/// Returns the changes that suspend or delete the saved state and the schedules of a child that is stopping or has
/// exited.
pub fn end(directory: &Directory, child: &Name, cause: Cause) -> Vec<Change> {
    let note = Note::of(directory, child, cause);
    let may_own = directory.tree_record(child).is_some() || Note::suspended(directory, child).is_some();
    if note.cause.keeps() {
        // Without a state of its own, the note still links the states below it to the owner above it.
        return if note.has_state || may_own { vec![note.put(Register::Suspended)] } else { Vec::new() };
    }

    let mut changes = records::removals(directory, child, &STATE);
    changes.extend(Register::Suspended.removal(directory, child));
    if may_own && cause != Cause::Inherited {
        changes.push(note.put(Register::Ended));
    }
    if note.has_state
        && cause.is_reported()
        && directory.meta_under(Register::Dropped.prefix()).count() < DROPPED_MAX
    {
        changes.push(note.put(Register::Dropped));
    }
    changes
}

/// Returns the changes that free a child's name. If it has a claim, a note carries the cause until [`end`] is due.
pub fn stop(directory: &Directory, name: &Name, cause: Cause) -> Vec<Change> {
    let note = Note::of(directory, name, cause);
    let Ok(termination) = directory.validate_terminate(name) else {
        // The first cause of a suspension tells an operator most.
        let is_noted = note.cause.keeps() && Note::suspended(directory, name).is_some();
        let mut changes = if is_noted { Vec::new() } else { end(directory, name, cause) };
        changes.extend(directory.leftovers(name));
        return changes;
    };

    // A suspension takes no termination back.
    if termination.is_none() && note.cause.keeps() {
        return Vec::new();
    }
    let mut changes = match note.cause {
        Cause::Terminated => Register::Suspended.removal(directory, name),
        _ => vec![note.put(Register::Suspended)],
    };
    changes.extend(termination);
    changes
}

/// Returns the changes of a request by which a user terminates a child, or deletes what it has left. `None` for any
/// other request.
pub fn validate_request(directory: &Directory, request: &Request) -> Option<Vec<Change>> {
    match request {
        Request::Terminate { name }
            if directory.get(name).is_none() && declaration::is_renamed(directory, name) =>
        {
            let mut changes = end(directory, name, Cause::Terminated);
            changes.extend(declaration::withdrawal(directory, name));
            Some(changes)
        }
        Request::Terminate { name } => {
            let exists = child_in(directory, name).is_some()
                || has_state(directory, name)
                || Note::suspended(directory, name).is_some();
            exists.then(|| stop(directory, name, Cause::Terminated))
        }
        Request::RemoveMeta { key } => {
            let name = permanently_failed::PermanentlyFailed::decode(key, &directory.meta(key)?.value)?.name;
            // A dismissed shard starts again.
            let continues = directory.get(&name).is_some()
                || shards::parse(&name).is_some()
                || declaration::is_renamed(directory, &name);
            (!continues).then(|| stop(directory, &name, Cause::Terminated))
        }
        _ => None,
    }
}

/// Returns the changes that are logged together with `change`, before it.
pub fn changes_for(directory: &Directory, change: &Change) -> Vec<Change> {
    match change {
        Change::ChildAdded { name, .. } if directory.get(name).is_none() => {
            Register::Suspended.removal(directory, name)
        }
        Change::Released { name, claim_number, reason }
            if directory.get(name).is_some_and(|claim| claim.number == *claim_number) =>
        {
            release(directory, name, reason)
        }
        Change::NodeRemoved { node } => (directory.on_node(node))
            .filter(|name| child_in(directory, name).is_some_and(|child| !restarts_without_node(child)))
            .flat_map(|name| release(directory, name, &Reason::NodeDown))
            .collect(),
        _ => Vec::new(),
    }
}

/// Changes a copy of the metadata as the loss of its node would, for a child that doesn't restart then.
pub(crate) fn end_with_node(name: &Name, claim: &Claim, meta: &mut BTreeMap<Name, Meta>) {
    let prefixes = STATE.into_iter().chain([declaration::KEY_PREFIX, Register::Suspended.prefix()]);
    let keys = prefixes.map(|prefix| records::key_of(prefix, name)).chain([tree::key_of(name)]);
    let keys = keys.chain(claim.child().map(|child| on_demand::key_of(&child.spec.kind, directory_of(name))));
    let own = keys.filter_map(|key| Some((key.clone(), meta.get(&key)?.clone())));
    let directory = Directory::from_parts([(name.clone(), claim.clone())], own, claim.number);

    meta.remove(&tree::key_of(name));
    for change in release(&directory, name, &Reason::NodeDown) {
        if let Change::MetaPut { key, value } = change {
            meta.insert(key, Meta { number: FencingToken(0), value });
        } else if let Change::MetaRemoved { key, .. } = change {
            meta.remove(&key);
        }
    }
}

fn release(directory: &Directory, name: &Name, reason: &Reason) -> Vec<Change> {
    let Some(child) = child_in(directory, name) else { return Vec::new() };
    if declaration::is_renamed(directory, name) {
        return end(directory, name, Cause::Renamed);
    }

    let mut changes = end(directory, name, cause_of_release(directory, name, child, reason));
    changes.extend(declaration::withdrawal(directory, name));
    changes
}

fn cause_of_release(directory: &Directory, name: &Name, child: &Child, reason: &Reason) -> Cause {
    if shards::parse(name).is_some() && !matches!(reason, Reason::GivenUp(_)) {
        return Cause::ShardRemoved;
    }

    let is_held = || directory.tree_record(name).is_some_and(|record| record.phase == Phase::Held);
    let is_on_demand = || on_demand::is_on_demand(directory, name, &child.spec.kind);
    match (ClaimStage::of(Some(child)), reason) {
        (ClaimStage::Ending, _) | (ClaimStage::Waiting, Reason::Normal) => {
            Note::suspended(directory, name).map_or(Cause::Terminated, |note| note.cause)
        }
        (_, Reason::StartFailed(_)) => Cause::StartFailed,
        (_, Reason::GivenUp(_)) => Cause::PermanentlyFailed,
        (_, Reason::Crashed(_) | Reason::NodeDown) if child.spec.keeps_state => Cause::PermanentlyFailed,
        (_, Reason::Normal) if child.spec.keeps_state && is_held() => Cause::Suspended,
        (_, Reason::Normal | Reason::Ignored) if is_on_demand() => Cause::Idle,
        (_, Reason::Crashed(_) | Reason::NodeDown) if is_on_demand() => Cause::PermanentlyFailed,
        (_, Reason::Normal | Reason::Crashed(_) | Reason::NodeDown | Reason::Ignored) => Cause::Finished,
        (_, Reason::Moved | Reason::Dropped | Reason::Conflict(_)) => Cause::Suspended,
    }
}

fn child_in<'a>(directory: &'a Directory, name: &Name) -> Option<&'a Child> {
    directory.get(name)?.child()
}

fn has_state(directory: &Directory, child: &Name) -> bool {
    !records::removals(directory, child, &STATE).is_empty()
}
