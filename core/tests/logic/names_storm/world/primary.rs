//! The directory's primary, and a previous one that does not know of its successor: committed log, and commands derived
//! from it.

use rand::RngExt;
use tumen_core::ids::Version;
use tumen_core::names::children::commands::{self, StartCommands};
use tumen_core::names::children::placement_registry::PlacementRegistry;
use tumen_core::names::children::planner::MoveOrder;
use tumen_core::names::registry::claim::Reason;
use tumen_core::names::registry::directory::{Change, Directory};

use super::network::Message;
use super::{DIRECTORY, Flaw, World, config};

/// State of a node that considers itself the primary.
pub(super) struct Primary {
    pub(super) commands: StartCommands,
    /// The part of the log that it knows to be committed.
    pub(super) committed: Directory,
    pub(super) committed_len: usize,
}

impl World {
    pub(super) fn fail_over(&mut self) {
        self.seen.failovers += 1;
        // Entries after the commit index may be lost or kept.
        let kept = self.rng.random_range(self.commit_index..=self.log.len());
        self.seen.cut_off += usize::from(kept < self.log.len());
        self.log.truncate(kept);
        self.epoch = self.epoch.next();
        self.working = replay(&self.log);
        // A new primary serves once W replicas hold the adopted log.
        self.commit_index = kept;
        let committed = self.working.clone().indexed();
        let commands = StartCommands::new(
            self.now,
            DIRECTORY,
            self.epoch,
            config(),
            PlacementRegistry::default(),
            &committed,
        );
        let new = Primary { commands, committed, committed_len: kept };
        self.previous = self.primary.replace(new);
        // A snapshot named the new primary, so it knows that one and all that its predecessors used.
        let snapshot = self.snapshots.last().unwrap().clone();
        self.snapshots.push(snapshot);
        self.primary_learns(self.snapshots.len() - 1);
    }

    pub(super) fn primary_learns_snapshot(&mut self) {
        let newest = self.snapshots.len() - 1;
        let snapshot = if self.chance(3) { self.rng.random_range(1..=newest) } else { newest };
        self.primary_learns(snapshot);
    }

    pub(super) fn primary_learns(&mut self, snapshot: usize) {
        let members = self.members(snapshot);
        let now = self.now;
        let primary = self.primary.as_mut().unwrap();
        let actions =
            primary.commands.handle_members(now, &primary.committed, Version(snapshot as u64), members);
        self.perform(actions, false);
    }

    pub(super) fn advance_commit_index(&mut self) {
        if self.flaw == Flaw::SentBeforeCommitted {
            // The flaw: the primary processes everything in the worker's state, although the commit index stays.
            self.apply_up_to(self.log.len());
        }
        if self.commit_index < self.log.len() {
            self.commit_index += 1;
            self.apply_up_to(self.commit_index);
        }
    }

    pub(super) fn apply_up_to(&mut self, end: usize) {
        loop {
            let now = self.now;
            let waits_for_next = self.chance(2);
            let primary = self.primary.as_mut().unwrap();
            if primary.committed_len >= end {
                return;
            }
            let change = self.log[primary.committed_len].clone();
            primary.committed_len += 1;
            primary.committed.apply(&change);
            if waits_for_next && primary.committed_len < end {
                primary.commands.record_applied(now, &primary.committed, &change);
                continue;
            }
            let actions = primary.commands.handle_applied(now, &primary.committed, &change);
            self.perform(actions, false);
        }
    }

    pub(super) fn tick(&mut self) {
        let now = self.now;
        if self.chance(4) {
            // A previous primary continues with its old state.
            if let Some(mut previous) = self.previous.take() {
                let actions = previous.commands.handle_tick(now, &previous.committed);
                self.previous = Some(previous);
                self.perform(actions, true);
            }
            return;
        }
        let primary = self.primary.as_mut().unwrap();
        let actions = primary.commands.handle_tick(now, &primary.committed);
        self.perform(actions, false);
        self.move_from_leaving_node();
        let at = self.pick();
        if !self.nodes[at].frozen {
            let actions = self.nodes[at].children.handle_tick();
            self.perform_node_actions(at, actions);
        }
    }

    /// Orders the moves that the mover of a leaving node would order.
    pub(super) fn move_from_leaving_node(&mut self) {
        let members = self.members(self.snapshots.len() - 1);
        let primary = self.primary.as_mut().unwrap();
        let mut actions = Vec::new();
        for member in members.iter().filter(|it| it.serves && !it.accepts_children) {
            for name in primary.committed.on_node(&member.node) {
                let number = primary.committed.get(name).unwrap().number;
                let order = MoveOrder { name: name.clone(), number, to: None };
                actions.extend(primary.commands.handle_move(&primary.committed, order));
            }
        }
        self.perform(actions, false);
    }

    pub(super) fn perform(&mut self, actions: Vec<commands::Action>, previous: bool) {
        for action in actions {
            match action {
                commands::Action::Commit(_) if previous => {}
                commands::Action::Commit(change) => {
                    if self.chance(12) {
                        let now = self.now;
                        self.primary.as_mut().unwrap().commands.handle_commit_failed(now, &change);
                    } else {
                        self.append(change);
                    }
                }
                commands::Action::Send { to, batch } => self.network.push(Message::Commands(to, batch)),
                commands::Action::WakeAt(_) | commands::Action::DefaultPlacementUsed { .. } => {}
            }
        }
    }

    pub(super) fn append(&mut self, change: Change) {
        self.seen.moved += usize::from(matches!(change, Change::Unassigned { reason: Reason::Moved, .. }));
        self.working.apply(&change);
        self.log.push(change);
    }
}

fn replay(log: &[Change]) -> Directory {
    let mut directory = Directory::default().indexed();
    for change in log {
        directory.apply(change);
    }
    directory
}
