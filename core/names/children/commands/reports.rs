//! Reports from the nodes, and the changes that result from them.

use bytes::Bytes;

use super::history::Failure;
use super::{Action, StartCommands};
use crate::ids::NodeBoot;
use crate::names::children::running_children::{ChildCommand, ChildStartError, NodeReport};
use crate::names::children::tree::Phase;
use crate::names::name::Name;
use crate::names::registry::claim::{ActorAddress, Blameless, Child, ChildStatus, FencingToken, Reason};
use crate::names::registry::directory::{Change, Directory};
use crate::supervision::{Exit, Restart, Supervision};
use crate::time::MonotonicTime;

/// Maximum length in bytes of the text of a failure. Each restart logs it.
pub(crate) const FAILURE_LEN_MAX: usize = 1024;

impl StartCommands {
    /// Processes a report from a node.
    pub fn handle_report(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        from: &NodeBoot,
        report: NodeReport,
    ) -> Vec<Action> {
        match report {
            NodeReport::Started { name, claim_number, actor } => {
                self.handle_started(directory, from, name, claim_number, actor)
            }
            NodeReport::NotStarted { name, claim_number, reason } => {
                self.handle_end(now, directory, from, name, claim_number, End::NotStarted(reason))
            }
            NodeReport::Ended { name, claim_number, exit, handover_state } => self.handle_end(
                now,
                directory,
                from,
                name,
                claim_number,
                End::Exited { exit, handover_state, is_runtime_rejection: false },
            ),
            NodeReport::Refused { name, claim_number, reason, handover_state } => {
                let end = End::Exited {
                    exit: Some(Exit::Failed(reason)),
                    handover_state: Some(handover_state),
                    is_runtime_rejection: true,
                };
                self.handle_end(now, directory, from, name, claim_number, end)
            }
            NodeReport::Restarted { name, claim_number, handover_state } => {
                self.handle_end(now, directory, from, name, claim_number, End::Restarted { handover_state })
            }
            NodeReport::Pauses { kind, first, longest } => {
                self.policies.insert(kind, Supervision::new().pauses(first, longest));
                Vec::new()
            }
            NodeReport::HolderGone { name, actor } => {
                let holder = ActorAddress { node: from.clone(), actor };
                let crashed = Reason::Crashed("its actor no longer exists".into());
                directory.validate_release(&name, &holder, &crashed).map(Action::Commit).into_iter().collect()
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
        claim_number: FencingToken,
        actor: u64,
    ) -> Vec<Action> {
        let Some(child) = self.current_child(directory, from, &name, claim_number) else {
            // The start is outdated. The command refers to this fencing token only, and leaves later starts on the node
            // alone.
            let command = ChildCommand::Stop { name, claim_number, moves: false };
            return self.send_batches([(from.clone(), vec![command])].into());
        };

        match &child.status {
            ChildStatus::Starting { .. } => {
                let change = Change::Started { name: name.clone(), claim_number, actor };
                self.commit_change(name, claim_number, change)
            }
            ChildStatus::Waiting | ChildStatus::Running { .. } | ChildStatus::Stopping { .. } => Vec::new(),
        }
    }

    /// The child that a node's report refers to, if the directory still has it under this fencing token on this node.
    fn current_child<'a>(
        &self,
        directory: &'a Directory,
        from: &NodeBoot,
        name: &Name,
        claim_number: FencingToken,
    ) -> Option<&'a Child> {
        let claim =
            directory.get(name).filter(|claim| claim.number == claim_number && claim.node() == Some(from))?;
        claim.child()
    }

    fn acknowledge(&mut self, from: &NodeBoot, claim_number: FencingToken) -> Vec<Action> {
        self.send_batches([(from.clone(), vec![ChildCommand::Acknowledge { claim_number }])].into())
    }

    /// Logs a change, at most one at a time for each claim.
    pub(super) fn commit_change(
        &mut self,
        name: Name,
        claim_number: FencingToken,
        change: Change,
    ) -> Vec<Action> {
        if self.pending_changes.get(&name) == Some(&claim_number) {
            return Vec::new();
        }
        if let Some(task) = self.tasks.get(&name).copied() {
            self.put_task(&name, super::Task { has_pending_change: true, ..task });
        }
        self.pending_changes.insert(name, claim_number);
        vec![Action::Commit(change)]
    }

    /// Decides what follows an instance that no longer runs.
    fn handle_end(
        &mut self,
        now: MonotonicTime,
        directory: &Directory,
        from: &NodeBoot,
        name: Name,
        claim_number: FencingToken,
        end: End,
    ) -> Vec<Action> {
        let Some(child) = self.current_child(directory, from, &name, claim_number) else {
            return self.acknowledge(from, claim_number);
        };
        if self.pending_changes.get(&name) == Some(&claim_number) {
            return Vec::new();
        }

        let handover_state = end.state_for_successor(child);
        let is_start = matches!(end, End::NotStarted(_));
        let is_runtime_rejection = matches!(
            end,
            End::NotStarted(ChildStartError::Refused(_)) | End::Exited { is_runtime_rejection: true, .. }
        );
        let failure = |mut cause: String| {
            cause.truncate(cause.floor_char_boundary(FAILURE_LEN_MAX));
            Failure { number: claim_number, node: from.clone(), is_start, is_runtime_rejection, why: cause }
        };
        let released = |reason| Change::Released { name: name.clone(), claim_number, reason };
        let unassigned = |reason| Change::Unassigned {
            name: name.clone(),
            claim_number,
            reason,
            handover_state: handover_state.clone(),
        };

        let is_first = self.is_first_start(&name, child);
        let change = match (&child.status, end) {
            (ChildStatus::Stopping { moves: false, .. }, _) => released(Reason::Normal),
            (_, End::NotStarted(ChildStartError::Ignored)) => released(Reason::Ignored),
            // Like the loss of the child's node, this has no backoff and counts against no limit.
            (ChildStatus::Starting { .. } | ChildStatus::Running { .. }, end)
                if end.is_lease_lost() && child.spec.restart != Restart::Temporary =>
            {
                unassigned(Blameless::LeaseLost.into())
            }
            // The child is not at fault, and another node may be able to run it.
            (_, End::NotStarted(cause @ (ChildStartError::NoSuchKind | ChildStartError::Full))) => {
                self.histories.entry(name.clone()).or_default().unfit_nodes.insert(from.clone());
                unassigned(Reason::StartFailed(cause.to_string()))
            }
            // The caller has no time for another try. It receives the error, and the name becomes free.
            (_, End::NotStarted(cause @ ChildStartError::TimedOut)) if is_first => {
                released(Reason::StartFailed(cause.to_string()))
            }
            (_, End::NotStarted(cause)) if is_first => {
                self.change_after_first_start(now, directory, &name, failure(cause.to_string()))
            }
            // Only an instance that has stopped gracefully has moved. Any other start would be a restart.
            (ChildStatus::Stopping { .. }, End::Exited { exit: Some(Exit::Failed(cause)), .. })
                if child.spec.restart == Restart::Temporary =>
            {
                released(Reason::Crashed(cause))
            }
            (ChildStatus::Stopping { moves: true, .. }, _) => {
                match directory.tree_record(&name).map(|it| it.phase) {
                    Some(Phase::Failing(cause)) if child.spec.restart == Restart::Temporary => {
                        released(Reason::Crashed(cause))
                    }
                    Some(Phase::Failing(cause)) => {
                        self.change_after_failure(now, child, &name, failure(cause), handover_state)
                    }
                    Some(Phase::Held) if child.spec.restart == Restart::Temporary => released(Reason::Normal),
                    // The failure of a sibling doesn't count against this child's limit.
                    Some(Phase::Held) => unassigned(Blameless::SiblingFailed.into()),
                    _ => {
                        self.histories.entry(name.clone()).or_default().handle_moved(from);
                        unassigned(Reason::Moved)
                    }
                }
            }
            (_, End::NotStarted(cause)) => {
                self.change_after_failure(now, child, &name, failure(cause.to_string()), handover_state)
            }
            (_, End::Restarted { .. }) => unassigned(Blameless::Restarted.into()),
            (_, End::Exited { exit, .. }) => {
                let exit = exit.unwrap_or_else(|| Exit::Failed("its node no longer has it".into()));
                match (exit, child.spec.restart) {
                    (Exit::Normal, Restart::Transient | Restart::Temporary) => released(Reason::Normal),
                    (Exit::Failed(cause), Restart::Temporary) => released(Reason::Crashed(cause)),
                    (exit, _) => {
                        match self.change_after_failure(
                            now,
                            child,
                            &name,
                            failure(exit.to_string()),
                            handover_state.clone(),
                        ) {
                            // The restart has a backoff and counts as after a crash, but monitors see no crash.
                            Change::Unassigned { .. } if exit == Exit::Normal => unassigned(Reason::Normal),
                            change => change,
                        }
                    }
                }
            }
        };

        // The record comes first, so that no failover leaves a permanently failed child without a record.
        let record = self.record_permanent_failure(directory, &change).map(Action::Commit);
        record.into_iter().chain(self.commit_change(name, claim_number, change)).collect()
    }
}

/// How an instance exited.
enum End {
    NotStarted(ChildStartError),
    Exited { exit: Option<Exit>, handover_state: Option<Bytes>, is_runtime_rejection: bool },
    Restarted { handover_state: Bytes },
}

impl End {
    fn is_lease_lost(&self) -> bool {
        match self {
            Self::NotStarted(reason) => reason.blameless() == Some(Blameless::LeaseLost),
            Self::Exited { exit: Some(exit), .. } => exit.blameless() == Some(Blameless::LeaseLost),
            Self::Exited { .. } | Self::Restarted { .. } => false,
        }
    }

    /// State for the next instance. `None`: this one never ran, so the state that it was to receive is still the newest.
    fn state_for_successor(&self, child: &Child) -> Option<Bytes> {
        match self {
            Self::NotStarted(_) => None,
            Self::Exited { exit: None, .. } if child.status.holder().is_none() => None,
            Self::Exited { handover_state, .. } => Some(handover_state.clone().unwrap_or_default()),
            Self::Restarted { handover_state } => Some(handover_state.clone()),
        }
    }
}
