//! Commands from a directory's primary to the nodes. They are resent until the running children match the directory.
//!
//! ```text
//!   state, held by W replicas      sent to the node          report                    logged change
//!   Waiting                     ─▶ (a node is selected)                             ─▶ Assigned
//!   Starting ──────────────────▶ Start{number}, again ──▶  Started ─────────────────▶ Started
//!                                                           NotStarted ─────────────▶ Unassigned, or Released
//!   Running                                                 Ended ──────────────────▶ Unassigned, or Released
//!   ··· for which a mover has sent an order ────────────────────────────────────────▶ Stopping, to move
//!   Stopping ──────────────────▶ Stop{number}, again ───▶  Ended ──────────────────▶ Unassigned, or Released
//!   on a node that was removed  ────────────────────────────────────────────────────▶ NodeRemoved
//! ```
//!
//! The input is the directory as its write quorum (W replicas) has it, never the uncommitted state of the primary's
//! worker. A new primary might otherwise assign a fencing token that a node has already received. The rest of this
//! state may be lost with the primary.
//!
//! A start may take minutes, and a node may have many thousands of them. So a command is resent with a growing backoff,
//! and a node gets no further retries until it has confirmed the last ones: see `audits`.

mod audits;
mod history;
mod node_selection;
mod permanently_failed_children;
mod reports;
mod restarts;
mod shard_placement;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::audits::Audit;
use self::history::History;
pub use self::node_selection::{NodeChooser, allowed_hosts, fitting_hosts, missing_labels};
use self::permanently_failed_children::PermanentlyFailedChildren;
pub(crate) use self::reports::FAILURE_LEN_MAX;
pub use self::restarts::ChildProblem;
use self::shard_placement::SetState;
use crate::SortedMap;
use crate::backoff::Backoff;
use crate::cluster::membership::labels::NodeTraits;
use crate::ids::{Epoch, Kind, NodeBoot, PartitionId, Version};
use crate::names::children::placement_registry::{PlacementError, PlacementRegistry};
use crate::names::children::planner::MoveOrder;
use crate::names::children::running_children::{BatchPosition, ChildCommand, CommandBatch};
use crate::names::children::tree::Record;
use crate::names::name::Name;
use crate::names::registry::claim::{Child, ChildStatus, FencingToken, Reason};
use crate::names::registry::directory::{Change, Directory, restarts_without_node};
use crate::supervision::Supervision;
use crate::time::MonotonicTime;

/// Time limits and sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Times without a report after which a command is sent again. Default 200 ms to 5 s.
    pub command_pauses: Backoff,
    /// Backoff after which an audit without a response is sent again. Default 200 ms to 1 s.
    pub audit_pauses: Backoff,
    /// Pause after a change could not be logged. Default 20 ms. The log may reject changes immediately and repeatedly
    /// while the primary waits for its lease.
    pub commit_retry_after: Duration,
    /// Number of restarts on the same node before another node is selected. Default 2.
    pub local_restarts: u32,
    /// Maximum number of commands in one batch, and of names in one audit of a node. Default 1,024.
    pub batch_commands_max: usize,
    /// Time that the first start of a child may wait for a suitable node. Also the interval between attempts if a
    /// user's placement selected no node. Default 1 s, because a caller may know a newer snapshot than this primary
    /// does.
    pub choose_within: Duration,
    /// Interval between audits of a node, which find differences that no message reported. Default 10 s.
    pub audit_every: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            command_pauses: Backoff::new(Duration::from_millis(200), Duration::from_secs(5)),
            audit_pauses: Backoff::new(Duration::from_millis(200), Duration::from_secs(1)),
            commit_retry_after: Duration::from_millis(20),
            local_restarts: 2,
            batch_commands_max: 1024,
            choose_within: Duration::from_secs(1),
            audit_every: Duration::from_secs(10),
        }
    }
}

/// A member, as far as the placement of children needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberFacts {
    /// The node and its boot.
    pub node: NodeBoot,
    /// Weight relative to the other nodes.
    pub weight: u32,
    /// Kinds of children for which the node has factories, sorted.
    pub kinds: Vec<Kind>,
    /// Its labels and its zone.
    pub traits: NodeTraits,
    /// True if the node may hold names and children.
    pub serves: bool,
    /// True if the node may receive more of them.
    pub accepts_children: bool,
    /// Its kinds of children that no rebalance moves.
    pub unbalanced_kinds: Vec<Kind>,
}

/// An action for the primary's actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Log this change, in the order of the effects. Call [`StartCommands::handle_applied`] once W replicas hold it, or
    /// [`StartCommands::handle_commit_failed`] if it could not be logged.
    Commit(Change),
    /// Send this batch. It may be lost, because unanswered commands are sent again.
    Send {
        /// The receiving node and its boot.
        to: NodeBoot,
        /// The batch.
        batch: CommandBatch,
    },
    /// Call [`StartCommands::handle_tick`] at this time or earlier.
    WakeAt(MonotonicTime),
    /// Report that the restart of a child used the default placement by name, because the child's own placement failed.
    DefaultPlacementUsed {
        /// The child's name.
        name: Name,
        /// Fault of its placement.
        reason: PlacementError,
    },
}

/// Pending work for a child that does not run.
#[derive(Clone, Copy, Debug)]
struct Task {
    /// Time at which the child entered its stage.
    since: MonotonicTime,
    /// Time of the next action.
    due: MonotonicTime,
    /// Number of times that the command of this stage was sent.
    sent_count: u32,
    /// True while a change is being logged.
    has_pending_change: bool,
    /// True if no node could be selected. The next attempt follows when the task is due, or when the members change.
    is_unplaced: bool,
}

/// State machine of a directory's primary for running children.
#[derive(Debug)]
pub struct StartCommands {
    directory: PartitionId,
    epoch: Epoch,
    snapshot_version: Version,
    config: Config,
    chooser: Arc<NodeChooser>,
    last_batch: u64,
    tasks: SortedMap<Name, Task>,
    /// The tasks, ordered by due time.
    due: BTreeSet<(MonotonicTime, Name)>,
    /// The fencing tokens of the claims that have a change being logged. No further change is logged for them until
    /// that completes.
    pending_changes: SortedMap<Name, FencingToken>,
    histories: SortedMap<Name, History>,
    /// The target nodes of the children that a mover is moving.
    targets: SortedMap<Name, NodeBoot>,
    /// Pauses of the kinds, as their nodes have reported them.
    policies: SortedMap<Kind, Supervision>,
    permanently_failed: PermanentlyFailedChildren,
    sets: SortedMap<Name, SetState>,
    changed_problems: BTreeSet<Name>,
    audits: SortedMap<NodeBoot, Audit>,
    /// Nodes whose removal is being logged.
    removing: BTreeSet<NodeBoot>,
    /// Removals and moves pause until this time, after a change could not be logged.
    paused_until: MonotonicTime,
    /// True if children may have to move because the members changed, or because such a move could not be logged.
    redistribution_due: bool,
}

impl StartCommands {
    /// Starts with the epoch that the primary opened. `directory` is the state that W replicas hold. `placements` are
    /// those of this node.
    pub fn new(
        now: MonotonicTime,
        id: PartitionId,
        epoch: Epoch,
        config: Config,
        placements: PlacementRegistry,
        directory: &Directory,
    ) -> Self {
        let permanently_failed = PermanentlyFailedChildren::of(directory);
        let mut commands = Self {
            directory: id,
            epoch,
            snapshot_version: Version::ZERO,
            config,
            chooser: Arc::new(NodeChooser { members: Vec::new(), placements }),
            last_batch: 0,
            tasks: SortedMap::new(),
            due: BTreeSet::new(),
            pending_changes: SortedMap::new(),
            histories: SortedMap::new(),
            targets: SortedMap::new(),
            policies: SortedMap::new(),
            changed_problems: permanently_failed.names().cloned().collect(),
            permanently_failed,
            sets: SortedMap::new(),
            audits: SortedMap::new(),
            removing: BTreeSet::new(),
            paused_until: MonotonicTime::ZERO,
            redistribution_due: false,
        };

        for (name, _) in directory.iter().filter(|(_, claim)| claim.child().is_some()) {
            commands.update_task(now, directory, name);
        }
        commands.audit_all(now, directory);
        commands
    }

    /// Applies the committed members of a newer snapshot, sorted by name. Nothing happens before the first call. Its
    /// snapshot must be the one that named this primary, or a later one: with an older one the primary would remove
    /// nodes that its predecessors gave children.
    pub fn handle_members(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        version: Version,
        members: Vec<MemberFacts>,
    ) -> Vec<Action> {
        if version <= self.snapshot_version {
            return Vec::new();
        }
        if version > self.snapshot_version.next() {
            // A skipped snapshot may have removed a member that has since returned. Such a node has stopped all its
            // children.
            self.audit_all(now, directory);
        }

        self.snapshot_version = version;
        self.review_sets(now, directory);
        // This ends the use of the previous members by those who have a weak reference.
        Arc::make_mut(&mut self.chooser).members = members;

        // Children that wait for a node may find one now, and nodes that were unfit may have changed.
        for history in self.histories.values_mut() {
            history.unfit_nodes.clear();
        }
        let waiting: Vec<Name> = directory.waiting().filter(|name| self.is_unplaced(name)).cloned().collect();
        waiting.iter().for_each(|name| self.update_task(now, directory, name));

        self.redistribution_due = true;
        self.handle_tick(now, directory)
    }

    /// Processes a change that W replicas hold. `directory` already contains it.
    pub fn handle_applied(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        change: &Change,
    ) -> Vec<Action> {
        self.record_applied(now, directory, change);
        self.handle_tick(now, directory)
    }

    /// Like [`Self::handle_applied`], but the actions wait for the next [`Self::handle_tick`]. One tick after many
    /// changes sends each node one batch for all of them.
    pub fn record_applied(&mut self, now: MonotonicTime, directory: &Directory, change: &Change) {
        self.changed_problems.extend(self.permanently_failed.handle_applied(directory, change));
        self.note_for_sets(now, directory, change);

        match change {
            Change::NodeRemoved { node } => {
                self.removing.remove(node);
                self.audits.remove(node);
                let waiting: Vec<Name> = directory.waiting().cloned().collect();
                waiting.iter().for_each(|name| self.update_task(now, directory, name));
            }
            Change::Claimed { holder, .. } => {
                self.schedule_audit(now, &holder.node);
            }
            Change::MetaPut { key, value } => {
                // A child that has waited for its siblings may start.
                if let Some(Record { name, .. }) = Record::decode(key, value)
                    && self.tasks.get(&name).is_some_and(|task| task.due == MonotonicTime::MAX)
                {
                    self.update_task(now, directory, &name);
                }
            }
            Change::Updated { .. } | Change::Clock { .. } | Change::MetaRemoved { .. } => {}
            // A previous instance's node learns from the fencing token that its start is outdated, as soon as it
            // reports something.
            Change::Transferred { transferred: brought, .. } => {
                self.schedule_audit(now, &brought.holder.node);
                self.pending_changes.remove(&brought.name);
                self.forget(&brought.name);
                self.drop_task(&brought.name);
            }
            Change::Released { name, .. } => {
                self.drop_task(name);
                self.pending_changes.remove(name);
                self.forget(name);
            }
            Change::Assigned { name, node, .. } => {
                self.targets.remove(name);
                self.schedule_audit(now, node);
                self.update_task(now, directory, name);
            }
            Change::Started { name, .. } => {
                if let Some(history) = self.histories.get_mut(name) {
                    history.handle_started(now, directory.get(name).and_then(|claim| claim.node()));
                }
                self.update_task(now, directory, name);
            }
            Change::ChildAdded { name, .. }
            | Change::Stopping { name, .. }
            | Change::Unassigned { name, .. } => {
                self.update_task(now, directory, name);
            }
        }
    }

    /// Processes a mover's command. The mover resends it until the child has its next node.
    pub fn handle_move(&mut self, directory: &Directory, order: MoveOrder) -> Vec<Action> {
        let MoveOrder { name, number, to } = order;
        let Some(claim) = directory.get(&name).filter(|claim| claim.number == number) else {
            return Vec::new();
        };
        // This primary or the mover may not have the newest snapshot.
        if let Some(to) = to {
            if !self.chooser.members.iter().any(|member| member.node == to && member.accepts_children) {
                return Vec::new();
            }
            self.targets.insert(name.clone(), to);
        }
        self.move_away(directory, &name, |next| Some(next) != claim.node())
    }

    /// A change could not be logged. It is created again if the reason for it persists.
    pub fn handle_commit_failed(&mut self, now: MonotonicTime, change: &Change) {
        let retry_at = now + self.config.commit_retry_after;
        self.paused_until = retry_at;
        self.redistribution_due |= matches!(change, Change::Stopping { moves: true, .. });
        self.check_sets_again(retry_at);

        match change {
            Change::NodeRemoved { node } => {
                self.removing.remove(node);
            }
            Change::MetaRemoved { key, .. } => self.permanently_failed.handle_removal_failed(key),
            // A record is retried together with its child's release. This state machine never logs the other two
            // changes.
            Change::MetaPut { .. } | Change::Clock { .. } | Change::Transferred { .. } => {}
            Change::Claimed { name, .. }
            | Change::Updated { name, .. }
            | Change::Released { name, .. }
            | Change::ChildAdded { name, .. }
            | Change::Assigned { name, .. }
            | Change::Started { name, .. }
            | Change::Stopping { name, .. }
            | Change::Unassigned { name, .. } => {
                self.pending_changes.remove(name);
                if let Some(task) = self.tasks.get(name).copied() {
                    self.put_task(name, Task { has_pending_change: false, due: retry_at, ..task });
                }
            }
        }
    }

    /// Processes the passage of time.
    pub fn handle_tick(&mut self, now: MonotonicTime, directory: &Directory) -> Vec<Action> {
        let mut actions = Vec::new();
        if now >= self.paused_until {
            actions.extend(self.remove_departed_nodes(directory));
            if std::mem::take(&mut self.redistribution_due) {
                actions.extend(self.redistribute(directory));
            }
            actions.extend(self.permanently_failed.take_removals(directory).into_iter().map(Action::Commit));
        }
        let due = self.due.iter().take_while(|(due, _)| *due <= now).map(|(_, name)| name.clone());
        let due: Vec<Name> = due.collect();
        let mut batches: SortedMap<NodeBoot, Vec<ChildCommand>> = SortedMap::new();
        for name in due {
            self.advance_child(now, directory, &name, &mut batches, &mut actions);
        }
        if now >= self.paused_until {
            actions.extend(self.check_sets(now, directory));
        }
        self.audit(now, directory, &mut batches);
        actions.extend(self.send_batches(batches));
        let next =
            self.due.first().map(|(due, _)| *due).into_iter().chain(self.audits.values().map(Audit::next_at));
        let next = next.chain([self.paused_until]).chain(self.next_check_of_sets());
        let next = next.filter(|due| *due > now && *due < MonotonicTime::MAX);
        actions.extend(next.min().map(Action::WakeAt));
        actions
    }

    /// Returns whether the next wake-up is only for an audit.
    pub fn awaits_only_audits(&self, now: MonotonicTime) -> bool {
        self.due.first().is_none_or(|(due, _)| *due == MonotonicTime::MAX)
            && self.paused_until <= now
            && self.next_check_of_sets().is_none()
            && !self.audits.values().any(Audit::holds_commands)
    }

    /// Removes nodes that are no longer members, which frees their names.
    fn remove_departed_nodes(&mut self, directory: &Directory) -> Vec<Action> {
        if self.chooser.members.is_empty() {
            return Vec::new();
        }

        let departed =
            directory.nodes().filter(|node| !self.is_member(node) && !self.removing.contains(*node));
        let departed: Vec<NodeBoot> = departed.cloned().collect();

        let mut actions = Vec::new();
        for node in departed {
            // `NodeRemoved` keeps handover state and the records of trees, and replicas of all versions must apply it
            // alike. So the exit of each child that has either is logged first, as a change of its own.
            let mut has_own_changes = false;
            for name in directory.on_node(&node) {
                let Some(claim) = directory.get(name) else { continue };
                let Some(child) = claim.child() else { continue };
                let handover_state = has_stale_state(child).then(Bytes::new);
                if handover_state.is_none() && directory.tree_record(name).is_none() {
                    continue;
                }

                has_own_changes = true;
                let claim_number = claim.number;
                let reason = Reason::NodeDown;
                let change = match restarts_without_node(child) {
                    true => Change::Unassigned { name: name.clone(), claim_number, reason, handover_state },
                    false => Change::Released { name: name.clone(), claim_number, reason },
                };
                actions.extend(self.commit_change(name.clone(), claim_number, change));
            }

            if !has_own_changes {
                self.removing.insert(node.clone());
                actions.push(Action::Commit(Change::NodeRemoved { node }));
            }
        }
        actions
    }

    /// Takes children from nodes without their required labels, where a primary of an older version put them.
    fn redistribute(&mut self, directory: &Directory) -> Vec<Action> {
        let mut actions = Vec::new();
        for (name, claim) in directory.iter() {
            let Some(child) = claim.child() else { continue };
            let Some(node) = child.status.node() else { continue };
            if self.lacks_labels(node, &child.spec)
                && let Some(change) = directory.validate_move(name)
            {
                actions.extend(self.commit_change(name.clone(), claim.number, change));
            }
        }
        actions
    }

    /// Moves a child that runs or is starting, if a node is available for it and `accepts` accepts that node.
    fn move_away(
        &mut self,
        directory: &Directory,
        name: &Name,
        accepts: impl FnOnce(&NodeBoot) -> bool,
    ) -> Vec<Action> {
        let Some(claim) = directory.get(name) else { return Vec::new() };
        let Some(change) = directory.validate_move(name) else { return Vec::new() };
        if self.pending_changes.get(name) == Some(&claim.number) {
            return Vec::new();
        }
        let (selected, mut actions) = self.pick_with_fallback(directory, name);
        if selected.is_some_and(|it| accepts(&it)) {
            actions.extend(self.commit_change(name.clone(), claim.number, change));
        }
        actions
    }

    /// Takes the next action for a child, depending on its stage.
    fn advance_child(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        name: &Name,
        batches: &mut SortedMap<NodeBoot, Vec<ChildCommand>>,
        actions: &mut Vec<Action>,
    ) {
        let found = directory.get(name).and_then(|claim| Some((claim.number, claim.child()?)));
        let (Some((claim_number, child)), Some(task)) = (found, self.tasks.get(name).copied()) else {
            return self.drop_task(name);
        };

        let serves = child.status.node().is_some_and(|node| self.serves(node));
        let is_left_to_set =
            child.status == ChildStatus::Waiting && self.leave_to_set(now, directory, name, &child.spec);
        let pause = self.config.command_pauses.after(task.sent_count.saturating_add(1));
        let mut next = Task { due: now + pause, is_unplaced: false, ..task };
        match &child.status {
            ChildStatus::Waiting if directory.tree_record(name).is_some_and(|it| it.phase.delays_start()) => {
                next.due = MonotonicTime::MAX;
            }
            ChildStatus::Waiting if is_left_to_set => next.due = MonotonicTime::MAX,
            ChildStatus::Waiting => match self.place_child(now, directory, name, task, actions) {
                Ok(change) => {
                    next.has_pending_change = true;
                    actions.push(Action::Commit(change));
                }
                Err(due) => {
                    next.is_unplaced = true;
                    next.due = due;
                    self.changed_problems.insert(name.clone());
                }
            },
            ChildStatus::Starting { node } | ChildStatus::Stopping { node, .. }
                if serves && task.sent_count > 0 && !self.admit_repetition(now, node, name) =>
            {
                next.due = MonotonicTime::MAX;
            }
            ChildStatus::Starting { node } if serves && !self.lacks_labels(node, &child.spec) => {
                let spec = child.spec.clone();
                let handover_state = child.handover_state.clone();
                let command = ChildCommand::Start { name: name.clone(), claim_number, spec, handover_state };
                batches.entry(node.clone()).or_default().push(command);
                next.sent_count += 1;
            }
            ChildStatus::Stopping { node, moves } if serves => {
                // A child that its tree restarts hands nothing over.
                let moves = *moves && directory.tree_failure(name).is_none();
                let command = ChildCommand::Stop { name: name.clone(), claim_number, moves };
                batches.entry(node.clone()).or_default().push(command);
                next.sent_count += 1;
            }
            // The node was removed or is missing a label, and the resulting change is being logged.
            ChildStatus::Starting { .. } | ChildStatus::Stopping { .. } => {}
            ChildStatus::Running { .. } => return self.drop_task(name),
        }

        self.put_task(name, next);
    }

    /// Drops the history of a claim that no longer exists.
    fn forget(&mut self, name: &Name) {
        self.targets.remove(name);
        if self.histories.remove(name).is_some() || self.permanently_failed.get(name).is_some() {
            self.changed_problems.insert(name.clone());
        }
    }

    fn put_task(&mut self, name: &Name, task: Task) {
        self.drop_task(name);
        if !task.has_pending_change {
            self.due.insert((task.due, name.clone()));
        }
        self.tasks.insert(name.clone(), task);
    }

    fn drop_task(&mut self, name: &Name) {
        if let Some(task) = self.tasks.remove(name) {
            self.due.remove(&(task.due, name.clone()));
            if task.is_unplaced {
                self.changed_problems.insert(name.clone());
            }
        }
    }

    /// True if the last search for a node found none for this waiting child.
    fn is_unplaced(&self, name: &Name) -> bool {
        self.tasks.get(name).is_none_or(|task| task.is_unplaced)
    }

    fn send_batches(&mut self, batches: SortedMap<NodeBoot, Vec<ChildCommand>>) -> Vec<Action> {
        let mut actions = Vec::new();
        for (to, mut commands) in batches {
            while !commands.is_empty() {
                let rest = commands.split_off(commands.len().min(self.config.batch_commands_max.max(1)));
                self.last_batch += 1;
                let position = BatchPosition { epoch: self.epoch, number: self.last_batch };
                let batch = CommandBatch {
                    directory: self.directory,
                    position,
                    snapshot_version: self.snapshot_version,
                    commands,
                };
                actions.push(Action::Send { to: to.clone(), batch });
                commands = rest;
            }
        }
        actions
    }

    /// Updates the pending work for a child after its stage changed.
    fn update_task(&mut self, now: MonotonicTime, directory: &Directory, name: &Name) {
        self.pending_changes.remove(name);
        if self.histories.contains_key(name) {
            self.changed_problems.insert(name.clone());
        }
        let Some(child) = directory.get(name).and_then(|claim| claim.child()) else {
            return self.drop_task(name);
        };
        let due = match &child.status {
            ChildStatus::Waiting => {
                self.histories.get(name).and_then(|it| it.paused_until).map_or(now, |until| until.max(now))
            }
            ChildStatus::Starting { .. } | ChildStatus::Stopping { .. } => now,
            ChildStatus::Running { .. } => return self.drop_task(name),
        };
        let task = Task { since: now, due, sent_count: 0, has_pending_change: false, is_unplaced: false };
        self.put_task(name, task);
    }
}

/// True if a child whose node was removed would start again with the state of an earlier move.
fn has_stale_state(child: &Child) -> bool {
    !child.handover_state.is_empty()
        && !matches!(child.status, ChildStatus::Starting { .. })
        && restarts_without_node(child)
}
