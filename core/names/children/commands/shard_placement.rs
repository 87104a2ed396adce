//! Places the waiting [shards](crate::names::children::shards) of each set together. Only a mover moves those that run.
//!
//! ```text
//!  waiting shard ─┬─ its set is resizing ───────▶ waits for the record
//!                 ├─ it failed, or no node fits ─▶ as any child
//!                 └─ otherwise ─────────────────▶ placed with the others that wait
//! ```

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{Action, StartCommands, Task, fitting_hosts};
use crate::SortedMap;
use crate::ids::NodeBoot;
use crate::names::children::planner::spread;
use crate::names::children::shards::{self, Record};
use crate::names::registry::directory::{Change, Directory};
use crate::names::{ChildStatus, Claim, Name, Reason, Specification};
use crate::sorting::SharedSort;
use crate::time::MonotonicTime;
use crate::wire::stable_hash;

/// Longest time for which a shard waits for others that are still stopping, so that all are placed in a known order.
const GATHER_FOR: Duration = Duration::from_millis(250);
/// Delay between a change of a shard and the check of its set. One check serves many changes.
const CHECK_AFTER: Duration = Duration::from_millis(100);

/// What a primary remembers about one set. Its loss costs at most some moves.
#[derive(Debug, Default)]
pub(super) struct SetState {
    check_at: Option<MonotonicTime>,
    /// The node of each shard's present, last or next instance.
    nodes: SortedMap<Name, NodeBoot>,
    /// Shards that a request moves away from that node.
    leaving: BTreeSet<Name>,
}

impl SetState {
    fn check_by(&mut self, at: MonotonicTime) {
        self.check_at = Some(self.check_at.map_or(at, |known| known.min(at)));
    }
}

impl StartCommands {
    /// Checks all sets, because the members may have changed.
    pub(super) fn review_sets(&mut self, now: MonotonicTime, directory: &Directory) {
        let records = directory.meta_under(shards::KEY_PREFIX);
        for record in records.filter_map(|(key, meta)| Record::decode(key, &meta.value)) {
            self.sets.entry(record.name).or_default().check_by(now);
        }
    }

    /// Notes a committed change, while `pending_changes` still has it.
    pub(super) fn note_for_sets(&mut self, now: MonotonicTime, directory: &Directory, change: &Change) {
        let name = match change {
            Change::MetaPut { key, value } => {
                if let Some(record) = Record::decode(key, value) {
                    self.sets.entry(record.name).or_default().check_by(now);
                }
                return;
            }
            Change::Started { name, .. } | Change::Stopping { name, .. } | Change::Released { name, .. } => {
                name
            }
            _ => return,
        };
        let Some((set_name, index)) = shards::set_of(name) else { return };
        let Some(set) = self.sets.get_mut(&set_name) else { return };
        set.check_by(now + CHECK_AFTER);

        match change {
            Change::Released { reason, .. } if *reason != Reason::Moved => {
                set.nodes.remove(name);
                set.leaving.remove(name);
            }
            Change::Stopping { .. } => {
                let Some(child) = directory.get(name).and_then(Claim::child) else { return };
                set.nodes.extend(child.status.node().map(|node| (name.clone(), node.clone())));
                let is_barred =
                    Record::read(directory, &set_name).is_some_and(|it| it.bars(index, &child.spec));
                if !is_barred && !self.pending_changes.contains_key(name) {
                    set.leaving.insert(name.clone());
                }
            }
            _ => {}
        }
    }

    /// A change could not be logged.
    pub(super) fn check_sets_again(&mut self, at: MonotonicTime) {
        self.sets.values_mut().for_each(|set| set.check_by(at));
    }

    /// Returns whether a waiting child is a shard that the check of its set places.
    pub(super) fn leave_to_set(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        name: &Name,
        spec: &Specification,
    ) -> bool {
        if shards::is_guard(spec) {
            return true;
        }
        let Some((set, index)) = shards::set_of(name) else { return false };
        let Some(record) = Record::read(directory, &set) else { return false };
        let has_failed = self.has_failed(name);
        let has_host = !self.hosts_of(spec).is_empty();

        let set = self.sets.entry(set).or_default();
        if record.bars(index, spec) || (has_host && !has_failed) {
            set.check_by(now);
            return true;
        }
        false
    }

    pub(super) fn next_check_of_sets(&self) -> Option<MonotonicTime> {
        self.sets.values().filter_map(|set| set.check_at).min()
    }

    /// Starts the shards of the sets whose check is due.
    pub(super) fn check_sets(&mut self, now: MonotonicTime, directory: &Directory) -> Vec<Action> {
        let due = self.sets.iter().filter(|(_, set)| set.check_at.is_some_and(|at| at <= now));
        let due: Vec<Name> = due.map(|(name, _)| name.clone()).collect();

        let mut actions = Vec::new();
        for name in due {
            let Some(mut set) = self.sets.remove(&name) else { continue };
            let Some(record) = Record::read(directory, &name) else { continue };
            set.check_at = None;
            if !record.is_resizing() {
                actions.extend(self.check_set(now, directory, &record, &mut set));
            }
            self.sets.insert(name, set);
        }
        actions
    }

    fn check_set(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        record: &Record,
        set: &mut SetState,
    ) -> Vec<Action> {
        let mut all = shards::shards_in(directory, &record.name);
        let is_barred =
            |index: u32, claim: &Claim| claim.child().is_some_and(|it| record.bars(index, &it.spec));
        all.retain(|(index, _, claim)| !is_barred(*index, claim));
        // A shard that runs never gives way to one that doesn't.
        all.shared_sort_by_key(|(_, name, claim)| (!self.is_placed(name, claim), claim.number));

        let mut hosts = self.hosts_of(&record.spec);
        let mut waiting_since = None;
        for (_, name, claim) in &all {
            set.nodes.extend(claim.node().map(|node| (name.clone(), node.clone())));
            let Some(task) = self.task_left_to_set(name) else { continue };
            if hosts.is_empty() || self.has_failed(name) {
                self.put_task(name, Task { due: now + self.config.commit_retry_after, ..task });
            } else {
                waiting_since = Some(task.since.min(waiting_since.unwrap_or(MonotonicTime::MAX)));
            }
        }
        if hosts.is_empty() {
            return Vec::new();
        }
        if let Some(since) = waiting_since
            && now < since + GATHER_FOR
            && all.iter().any(|(_, _, claim)| is_stopping(claim))
        {
            set.check_by(since + GATHER_FOR);
            return Vec::new();
        }

        // Directories decide independently, so each set favours other hosts. The mover breaks the remaining ties.
        let first = stable_hash(record.name.as_bytes()) % hosts.len() as u64;
        hosts.rotate_left(first as usize);

        let host_of = |name: &Name| hosts.iter().position(|(node, _)| Some(node) == set.nodes.get(name));
        let present: Vec<Option<usize>> =
            all.iter().map(|(_, name, _)| host_of(name).filter(|_| !set.leaving.contains(name))).collect();
        let weights: Vec<u32> = hosts.iter().map(|(_, weight)| *weight).collect();
        let targets = spread(&weights, &present);

        // The new fencing tokens keep the order of the shards that stay. Of the others, the one that has moved last
        // gets the lowest.
        let staying = (0..all.len()).filter(|at| present[*at] == Some(targets[*at]));
        let moving = (0..all.len()).rev().filter(|at| present[*at] != Some(targets[*at]));
        let mut actions = Vec::new();
        for at in staying.chain(moving) {
            let (_, name, claim) = &all[at];
            if self.task_left_to_set(name).is_none() {
                continue;
            }

            let mut host = targets[at];
            if set.leaving.remove(name) && set.nodes.get(name) == Some(&hosts[host].0) {
                host = (host + 1) % hosts.len();
            }
            let ordered = hosts.iter().position(|(node, _)| Some(node) == self.targets.get(name));
            let node = hosts[ordered.unwrap_or(host)].0.clone();

            set.nodes.insert(name.clone(), node.clone());
            let change = Change::Assigned { name: name.clone(), claim_number: claim.number, node };
            actions.extend(self.commit_change(name.clone(), claim.number, change));
        }
        actions
    }

    /// Returns the nodes for a set with their weights, the youngest first.
    fn hosts_of(&self, spec: &Specification) -> Vec<(NodeBoot, u32)> {
        let hosts = fitting_hosts(&self.chooser.members, spec).into_iter().filter(|it| self.serves(&it.node));
        let mut hosts: Vec<_> = hosts.map(|it| (it.node.clone(), it.weight.max(1))).collect();
        hosts.shared_sort_by_key(|(node, _)| Reverse(node.boot));
        hosts
    }

    fn task_left_to_set(&self, name: &Name) -> Option<Task> {
        let task = *self.tasks.get(name)?;
        (task.due == MonotonicTime::MAX && !task.has_pending_change && !task.is_unplaced).then_some(task)
    }

    /// True if a shard has a node that it is not about to leave, or is about to get one.
    fn is_placed(&self, name: &Name, claim: &Claim) -> bool {
        let is_changing = self.pending_changes.contains_key(name);
        if claim.node().is_some() { !is_changing && !is_stopping(claim) } else { is_changing }
    }

    fn has_failed(&self, name: &Name) -> bool {
        self.histories.get(name).is_some_and(|it| it.failure().is_some() || !it.unfit_nodes.is_empty())
    }
}

fn is_stopping(claim: &Claim) -> bool {
    claim.child().is_some_and(|child| matches!(child.status, ChildStatus::Stopping { .. }))
}
