//! Reports from the nodes, and the changes that result from them.

use bytes::Bytes;

use super::{Effect, FailureHistory, StartCommands};
use crate::ids::NodeBoot;
use crate::names::claim::{ActorAddress, Child, ChildStatus, FencingToken, Reason};
use crate::names::directory::{Change, Directory};
use crate::names::name::Name;
use crate::names::running_children::{ChildCommand, ChildStartError, NodeReport};
use crate::supervision::{Exit, Restart};
use crate::time::Moment;

impl StartCommands {
    /// Processes a report from a node.
    pub fn handle_report(
        &mut self,
        now: Moment,
        directory: &Directory,
        from: &NodeBoot,
        report: NodeReport,
    ) -> Vec<Effect> {
        match report {
            NodeReport::Started { name, number, actor } => {
                self.handle_started(directory, from, name, number, actor)
            }
            NodeReport::NotStarted { name, number, why } => {
                let Some(child) = self.current_child(directory, from, &name, number) else {
                    return self.acknowledge(from, number);
                };
                let change = self.change_after_failed_start(now, child, from, &name, number, &why);
                self.commit_change(name, number, change)
            }
            NodeReport::Ended { name, number, exit, handed } => {
                let Some(child) = self.current_child(directory, from, &name, number) else {
                    return self.acknowledge(from, number);
                };
                let change = self.change_after_end(now, child, &name, number, exit, handed);
                self.commit_change(name, number, change)
            }
            NodeReport::HolderGone { name, actor } => {
                let holder = ActorAddress { node: from.clone(), actor };
                let crashed = Reason::Crashed("its actor no longer exists".into());
                directory.validate_release(&name, &holder, &crashed).map(Effect::Commit).into_iter().collect()
            }
            NodeReport::Audited => {
                self.handle_audited(now, directory, from);
                self.handle_tick(now, directory)
            }
        }
    }

    fn handle_started(
        &mut self,
        directory: &Directory,
        from: &NodeBoot,
        name: Name,
        number: FencingToken,
        actor: u64,
    ) -> Vec<Effect> {
        let Some(child) = self.current_child(directory, from, &name, number) else {
            // The start is outdated. The command refers to this number only, and leaves later starts on the node alone.
            let command = ChildCommand::Stop { name, number, moves: false };
            return self.send_batches([(from.clone(), vec![command])].into());
        };
        match &child.status {
            ChildStatus::Starting { .. } => {
                let change = Change::Started { name: name.clone(), number, actor };
                self.commit_change(name, number, change)
            }
            ChildStatus::Waiting | ChildStatus::Running { .. } | ChildStatus::Stopping { .. } => Vec::new(),
        }
    }

    /// The child that a node's report refers to, if the directory still has it under this number on this node.
    fn current_child<'a>(
        &self,
        directory: &'a Directory,
        from: &NodeBoot,
        name: &Name,
        number: FencingToken,
    ) -> Option<&'a Child> {
        let claim =
            directory.get(name).filter(|claim| claim.number == number && claim.node() == Some(from))?;
        claim.child()
    }

    fn acknowledge(&mut self, from: &NodeBoot, number: FencingToken) -> Vec<Effect> {
        self.send_batches([(from.clone(), vec![ChildCommand::Acknowledge { number }])].into())
    }

    /// Logs a change, at most one at a time for each claim.
    pub(super) fn commit_change(&mut self, name: Name, number: FencingToken, change: Change) -> Vec<Effect> {
        if self.pending_changes.get(&name) == Some(&number) {
            return Vec::new();
        }
        if let Some(task) = self.tasks.get(&name).copied() {
            self.put_task(&name, super::Task { has_pending_change: true, ..task });
        }
        self.pending_changes.insert(name, number);
        vec![Effect::Commit(change)]
    }

    fn change_after_failed_start(
        &mut self,
        now: Moment,
        child: &Child,
        from: &NodeBoot,
        name: &Name,
        number: FencingToken,
        why: &ChildStartError,
    ) -> Change {
        let name = name.clone();
        let reason = Reason::StartFailed(why.to_string());
        let released = |reason| Change::Released { name: name.clone(), number, reason };
        match (&child.status, why) {
            (ChildStatus::Stopping { moves: false, .. }, _) => released(Reason::Normal),
            // The child is not at fault, and another node may be able to run it.
            (_, ChildStartError::NoSuchKind | ChildStartError::Full) => {
                self.failures.entry(name.clone()).or_default().unfit_nodes.insert(from.clone());
                Change::Unassigned { name, number, reason, handed: None }
            }
            (_, ChildStartError::Ignored) => released(Reason::Ignored),
            // The caller still waits for the first start. It receives the error, and the name becomes free.
            (_, ChildStartError::Failed(_) | ChildStartError::TimedOut) if child.restarts == 0 => {
                released(reason)
            }
            (_, ChildStartError::Failed(_) | ChildStartError::TimedOut) => {
                self.change_after_failure(now, child, &name, number, &why.to_string(), None)
            }
        }
    }

    fn change_after_end(
        &mut self,
        now: Moment,
        child: &Child,
        name: &Name,
        number: FencingToken,
        exit: Option<Exit>,
        handed: Option<Bytes>,
    ) -> Change {
        let owned = name.clone();
        let moved = matches!(child.status, ChildStatus::Stopping { moves: true, .. });
        if moved {
            self.failures.entry(owned.clone()).or_default().moved_from = child.status.node().cloned();
            return Change::Unassigned { name: owned, number, reason: Reason::Moved, handed };
        }
        if matches!(child.status, ChildStatus::Stopping { .. }) {
            return Change::Released { name: owned, number, reason: Reason::Normal };
        }
        match (exit.unwrap_or_else(|| Exit::Failed("its node no longer has it".into())), child.spec.restart) {
            (Exit::Normal, Restart::Permanent) => {
                self.change_after_failure(now, child, name, number, "stopped normally", handed)
            }
            (Exit::Normal, Restart::Transient | Restart::Temporary) => {
                Change::Released { name: owned, number, reason: Reason::Normal }
            }
            (Exit::Failed(why), Restart::Temporary) => {
                Change::Released { name: owned, number, reason: Reason::Crashed(why) }
            }
            (Exit::Failed(why), Restart::Permanent | Restart::Transient) => {
                self.change_after_failure(now, child, name, number, &why, handed)
            }
        }
    }

    /// Decides about a child that ended and has to keep running. It starts again, unless it failed too often.
    fn change_after_failure(
        &mut self,
        now: Moment,
        child: &Child,
        name: &Name,
        number: FencingToken,
        why: &str,
        handed: Option<Bytes>,
    ) -> Change {
        let spec = &child.spec;
        let name = name.clone();
        let failures: &mut FailureHistory = self.failures.entry(name.clone()).or_default();
        if failures.times.back().is_some_and(|last| now.since(*last) >= spec.window) {
            failures.consecutive = 0;
        }
        while failures.times.front().is_some_and(|at| now.since(*at) >= spec.window) {
            failures.times.pop_front();
        }
        if failures.times.len() >= spec.restarts_max as usize {
            let why = format!("after {} restarts within {:?}: {why}", failures.times.len(), spec.window);
            return Change::Released { name, number, reason: Reason::GivenUp(why) };
        }
        failures.times.push_back(now);
        failures.consecutive = failures.consecutive.saturating_add(1);
        failures.node = child.status.node().cloned();
        Change::Unassigned { name, number, reason: Reason::Crashed(why.to_owned()), handed }
    }
}
