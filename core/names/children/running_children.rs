//! The children that one node runs for all directories. It carries out each start once, and never starts an instance
//! that it was told to stop.
//!
//! ```text
//!  CommandBatch{position, ··} ─ newer than the last from this directory? ─▶ Start ─▶ Spawn ─▶ Started
//!                                   no: outdated, ignored                   Stop  ─▶ Kill ──▶ Ended
//!                                                                           Audit ─▶ children and names that are gone
//! ```
//!
//! A batch carries the directory's epoch, and a number that rises with each batch. The node therefore ignores a start
//! that arrives after its stop, and all commands of a previous primary, without a record of stopped instances.
//!
//! A batch also carries the version of its sender's snapshot. A node that was removed and is a member again with the
//! same boot ignores commands from before its return.

mod losses;
mod orphans;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::SortedMap;
use crate::ids::{Epoch, Kind, PartitionId, Version};
use crate::names::children::specification::Specification;
use crate::names::name::Name;
use crate::names::registry::claim::FencingToken;
use crate::names::registry::era::Era;
use crate::supervision::{Exit, Restart};

use self::orphans::{ORPHANED, Orphan};

/// Position of a batch among those of a directory: first by epoch, then by number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BatchPosition {
    /// Epoch of the directory's primary.
    pub epoch: Epoch,
    /// Number of the batch, rising by one.
    pub number: u64,
}

/// Commands from a directory's primary to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandBatch {
    /// The directory.
    pub directory: PartitionId,
    /// Position of this batch.
    pub position: BatchPosition,
    /// Version of the newest snapshot that the sender knew. The node is a member in it.
    pub snapshot_version: Version,
    /// The commands.
    pub commands: Vec<ChildCommand>,
}

/// A command to a node, resent until the node reports the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildCommand {
    /// Start this child. The node reports [`NodeReport::Started`] or [`NodeReport::NotStarted`].
    Start {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Specification of the child.
        spec: Arc<Specification>,
        /// State from the previous instance.
        #[serde(rename = "handed")]
        handover_state: Bytes,
    },
    /// Stop this child, or never start it. The node reports [`NodeReport::Ended`].
    Stop {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// True if the child is to run on another node afterwards. It may then hand over state.
        moves: bool,
    },
    /// The directory received the node's report about this start. The node stops resending it.
    Acknowledge {
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
    },
    /// The directory expects these children to run on this node, and these actors to hold these names. The node reports
    /// all that do not, and then reports [`NodeReport::Audited`].
    Audit {
        /// Names and numbers of the starts.
        running: Vec<(Name, FencingToken)>,
        /// Names and numbers of their actors.
        registered: Vec<(Name, u64)>,
    },
}

impl ChildCommand {
    /// Names of the children that run, or are to run, on the receiving node.
    fn names(&self) -> Vec<(&Name, FencingToken)> {
        match self {
            Self::Start { name, claim_number, .. } | Self::Stop { name, claim_number, .. } => {
                vec![(name, *claim_number)]
            }
            Self::Audit { running, .. } => {
                running.iter().map(|(name, claim_number)| (name, *claim_number)).collect()
            }
            Self::Acknowledge { .. } => Vec::new(),
        }
    }
}

/// A node's report about a command, or about an event on the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeReport {
    /// The child runs.
    Started {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Number of its actor.
        actor: u64,
    },
    /// The child did not start, and never will under this fencing token.
    NotStarted {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Reason of the failure.
        #[serde(rename = "why")]
        reason: ChildStartError,
    },
    /// The child no longer runs, and never will under this fencing token.
    Ended {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Result of the child. `None`: this node has no record of it.
        exit: Option<Exit>,
        /// State for the next instance.
        #[serde(rename = "handed")]
        handover_state: Option<Bytes>,
    },
    /// The actor that held a name has exited.
    HolderGone {
        /// The name.
        name: Name,
        /// Number of the actor.
        actor: u64,
    },
    /// The audit is complete.
    Audited,
    /// An operator has stopped the child. It starts again immediately, whatever its restart policy and limit.
    Restarted {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// State that the instance received and has not used.
        #[serde(rename = "handed")]
        handover_state: Bytes,
    },
    /// The restart backoff that a kind has set. It precedes the reports of failures, because a primary may not have the
    /// kind.
    Pauses {
        /// The kind.
        kind: Kind,
        /// Pause after the first failure.
        first: Duration,
        /// Longest pause.
        longest: Duration,
    },
    /// As [`Self::Ended`], with a failure that passes on a rejection by tumen. It counts against no restart limit.
    Refused {
        /// The name.
        name: Name,
        /// Fencing token of the instance.
        #[serde(rename = "number")]
        claim_number: FencingToken,
        /// Text of the failure.
        #[serde(rename = "why")]
        reason: String,
        /// State that the instance received and has not used.
        #[serde(rename = "handed")]
        handover_state: Bytes,
    },
}

/// Reason why an instance did not start.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error, Serialize, Deserialize)]
pub enum ChildStartError {
    /// No factory was registered for its kind on this node.
    #[error("the node has no factory for this kind of child")]
    NoSuchKind,
    /// The factory decided that the child is not to run. Its name becomes free.
    #[error("its factory decided that it should not run")]
    Ignored,
    /// The factory failed or panicked.
    #[error("its factory failed: {0}")]
    Failed(String),
    /// The factory did not return in time.
    #[error("its factory did not return in time")]
    TimedOut,
    /// The node runs the maximum number of children.
    #[error("the node has reached its limit of running children")]
    Full,
    /// The factory passed on a rejection by tumen that may be temporary. It counts against no limit.
    #[error("its factory failed: {0}")]
    Refused(String),
}

/// An action for the node's actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start an instance. Report the result with [`RunningChildren::handle_started`] or
    /// [`RunningChildren::handle_not_started`].
    Spawn {
        /// Id of the instance.
        instance: InstanceId,
        /// The name.
        name: Name,
        /// Specification of the child.
        spec: Arc<Specification>,
        /// State from the previous instance.
        handover_state: Bytes,
    },
    /// Stop an instance. Report the result with [`RunningChildren::handle_ended`].
    Stop {
        /// Id of the instance.
        instance: InstanceId,
        /// Number of its actor.
        actor: u64,
        /// True if the child is to run on another node afterwards. It may then hand over state.
        moves: bool,
    },
    /// Send this report to the primary of the directory.
    Report {
        /// The directory.
        directory: PartitionId,
        /// The report.
        report: NodeReport,
    },
    /// The instance `from` has the id `to` from now on. It keeps running.
    Renumber {
        /// The previous id.
        from: InstanceId,
        /// The new id.
        to: InstanceId,
    },
    /// All instances have stopped that ran when the node ceased to be a member or left its cluster.
    AllStopped,
}

/// Id of one start of a child, unique in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InstanceId {
    /// The directory that commanded the start.
    pub directory: PartitionId,
    /// Fencing token of the instance in that directory.
    pub number: FencingToken,
}

/// Maximum number of instances on one node.
pub const INSTANCES_MAX: usize = 1 << 20;

/// Maximum number of ticks before a report is resent.
const REPORT_PAUSE_MAX: u32 = 8;

#[derive(Clone, Debug)]
struct Instance {
    name: Name,
    restart: Restart,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    Starting {
        /// Set if the instance is to stop as soon as it runs. `Some(true)` if it moves to another node.
        stop: Option<bool>,
    },
    Running {
        actor: u64,
    },
    Stopping,
    /// The instance has exited. The node resends this report until the directory acknowledges it.
    Ended(NodeReport),
}

/// State machine of the children on one node.
#[derive(Clone, Debug, Default)]
pub struct RunningChildren {
    instances: SortedMap<InstanceId, Instance>,
    /// The instances that have exited, each with the number of ticks since then. A tick removes those that are
    /// acknowledged.
    ended: SortedMap<InstanceId, u32>,
    /// Instances that keep running without a directory, by name.
    orphans: SortedMap<Name, Orphan>,
    last_orphan: u64,
    eras: SortedMap<PartitionId, Era>,
    /// Instances from before a loss of their directory, which are stopping.
    outdated: BTreeSet<InstanceId>,
    newest_batches: SortedMap<PartitionId, BatchPosition>,
    /// Version of the snapshot that made this boot a serving member. `None`: it is not one.
    member_since: Option<Version>,
    /// Version of the snapshot that made this boot a member again, while instances from before its removal still run.
    member_again_since: Option<Version>,
}

impl RunningChildren {
    /// Applies the membership of this boot from a snapshot. If the boot may not serve, all its instances stop and none
    /// starts. If it may serve again, none starts until all previous instances have stopped: see
    /// [`Self::is_stopping_all`].
    pub fn handle_membership(&mut self, version: Version, serves: bool) -> Vec<Action> {
        match (self.member_since, serves) {
            (None, true) if self.instances.is_empty() => self.member_since = Some(version),
            (None, true) => {
                self.member_again_since.get_or_insert(version);
            }
            (None, false) => self.member_again_since = None,
            (Some(_), true) => {}
            (Some(_), false) => return self.stop_all(),
        }
        Vec::new()
    }

    /// The node left its cluster for another one, whose directories assign fencing tokens independently. All instances
    /// stop.
    pub fn handle_cluster_left(&mut self) -> Vec<Action> {
        self.newest_batches.clear();
        self.eras.clear();
        self.member_again_since = None;
        if self.member_since.is_some() { self.stop_all() } else { Vec::new() }
    }

    /// True while instances still run that have to stop because the node ceased to be a member. The node applies a
    /// snapshot only once this is false: with the next snapshot it may receive a lease, and no earlier instance may
    /// reply under that lease. [`Action::AllStopped`] signals that they have stopped.
    pub fn is_stopping_all(&self) -> bool {
        self.member_since.is_none() && !self.instances.is_empty()
    }

    fn stop_all(&mut self) -> Vec<Action> {
        self.member_since = None;
        // No directory requests a report about these instances again, because the directories remove the whole node.
        self.instances.retain(|_, instance| !matches!(instance.state, State::Ended(_)));
        let mut actions = Vec::new();
        for (id, instance) in &mut self.instances {
            instance.stop(*id, false, &mut actions);
        }
        actions.extend(self.finish_stop_all());
        actions
    }

    /// Processes a batch of commands. `holds` returns true if an actor of this node still runs and wants that name.
    pub fn handle_commands(
        &mut self,
        batch: CommandBatch,
        holds: impl Fn(&Name, u64) -> bool,
    ) -> Vec<Action> {
        let CommandBatch { directory, position, snapshot_version, commands } = batch;
        let newest_batch = self.newest_batches.entry(directory).or_default();
        if position <= *newest_batch || self.member_since.is_none_or(|since| snapshot_version < since) {
            return Vec::new();
        }
        *newest_batch = position;

        let mut actions = Vec::new();
        for command in commands {
            // The directory already knows instances that were kept running here.
            for (name, claim_number) in command.names() {
                actions.extend(self.handle_adopted(name, directory, claim_number));
            }

            match command {
                ChildCommand::Start { name, claim_number, spec, handover_state } => {
                    let id = InstanceId { directory, number: claim_number };
                    actions.extend(self.start(id, name, spec, handover_state));
                }
                ChildCommand::Stop { name, claim_number, moves } => {
                    let id = InstanceId { directory, number: claim_number };
                    match self.instances.get_mut(&id) {
                        Some(instance) => instance.stop(id, moves, &mut actions),
                        None => {
                            let report =
                                NodeReport::Ended { name, claim_number, exit: None, handover_state: None };
                            actions.push(Action::Report { directory, report });
                        }
                    }
                }
                ChildCommand::Acknowledge { claim_number } => {
                    let id = InstanceId { directory, number: claim_number };
                    let is_ended = |instance: &Instance| matches!(instance.state, State::Ended(_));
                    if self.instances.get(&id).is_some_and(is_ended) {
                        self.instances.remove(&id);
                    }
                }
                ChildCommand::Audit { running, registered } => {
                    for (name, claim_number) in running {
                        let known = self.instances.get(&InstanceId { directory, number: claim_number });
                        let report = match known.map(|instance| &instance.state) {
                            None => {
                                NodeReport::Ended { name, claim_number, exit: None, handover_state: None }
                            }
                            Some(State::Ended(report)) => report.clone(),
                            Some(State::Starting { .. } | State::Running { .. } | State::Stopping) => {
                                continue;
                            }
                        };
                        actions.push(Action::Report { directory, report });
                    }

                    let missing = registered.into_iter().filter(|(name, actor)| !holds(name, *actor));
                    actions.extend(missing.map(|(name, actor)| Action::Report {
                        directory,
                        report: NodeReport::HolderGone { name, actor },
                    }));
                    actions.push(Action::Report { directory, report: NodeReport::Audited });
                }
            }
        }
        actions
    }

    fn start(
        &mut self,
        id: InstanceId,
        name: Name,
        spec: Arc<Specification>,
        handover_state: Bytes,
    ) -> Option<Action> {
        let directory = id.directory;
        let claim_number = id.number;
        let send = |report| Some(Action::Report { directory, report });
        if let Some(instance) = self.instances.get(&id) {
            return match &instance.state {
                State::Running { actor } => send(NodeReport::Started { name, claim_number, actor: *actor }),
                State::Ended(report) => send(report.clone()),
                State::Starting { .. } | State::Stopping => None,
            };
        }
        if self.instances.len() >= INSTANCES_MAX {
            return send(NodeReport::NotStarted { name, claim_number, reason: ChildStartError::Full });
        }
        let state = State::Starting { stop: None };
        self.instances.insert(id, Instance { name: name.clone(), restart: spec.restart, state });
        Some(Action::Spawn { instance: id, name, spec, handover_state })
    }

    /// An instance runs.
    pub fn handle_started(&mut self, id: InstanceId, actor: u64) -> Vec<Action> {
        let Some(instance) = self.instances.get_mut(&id) else { return Vec::new() };
        let State::Starting { stop } = instance.state else { return Vec::new() };
        instance.state = State::Running { actor };
        let mut actions = Vec::new();
        match stop {
            Some(moves) => instance.stop(id, moves, &mut actions),
            None => {
                let report =
                    NodeReport::Started { name: instance.name.clone(), claim_number: id.number, actor };
                actions.push(Action::Report { directory: id.directory, report });
            }
        }
        actions
    }

    /// An instance could not be started.
    pub fn handle_not_started(&mut self, id: InstanceId, reason: ChildStartError) -> Vec<Action> {
        let Some(instance) = self.instances.get(&id) else { return Vec::new() };
        let report = NodeReport::NotStarted { name: instance.name.clone(), claim_number: id.number, reason };
        self.end(id, report)
    }

    /// An instance has exited, on its own or on a command.
    pub fn handle_ended(&mut self, id: InstanceId, exit: Exit, handover_state: Option<Bytes>) -> Vec<Action> {
        if id.directory == ORPHANED {
            // A later transfer of the name finds no instance here.
            self.orphans.retain(|_, orphan| orphan.id != id);
            return Vec::new();
        }
        let Some(instance) = self.instances.get(&id) else { return Vec::new() };
        let report = NodeReport::Ended {
            name: instance.name.clone(),
            claim_number: id.number,
            exit: Some(exit),
            handover_state,
        };
        self.end(id, report)
    }

    /// An instance has exited because an operator restarts it. `handover_state` is the handover state that it has not used.
    pub fn handle_restarted(&mut self, id: InstanceId, handover_state: Bytes) -> Vec<Action> {
        let Some(instance) = self.instances.get(&id) else {
            return self.handle_ended(id, Exit::Normal, None);
        };
        let report =
            NodeReport::Restarted { name: instance.name.clone(), claim_number: id.number, handover_state };
        self.end(id, report)
    }

    /// An instance has exited because tumen rejected one of its requests.
    pub fn handle_rejected(&mut self, id: InstanceId, reason: String, handover_state: Bytes) -> Vec<Action> {
        let Some(instance) = self.instances.get(&id) else {
            return self.handle_ended(id, Exit::Failed(reason), None);
        };
        let report = NodeReport::Refused {
            name: instance.name.clone(),
            claim_number: id.number,
            reason,
            handover_state,
        };
        self.end(id, report)
    }

    /// Returns whether a directory wants to stop an instance that is still starting, and if so, whether it moves.
    pub fn pending_stop(&self, id: InstanceId) -> Option<bool> {
        match self.instances.get(&id)?.state {
            State::Starting { stop } => stop,
            State::Running { .. } | State::Stopping | State::Ended(_) => None,
        }
    }

    fn end(&mut self, id: InstanceId, report: NodeReport) -> Vec<Action> {
        if self.outdated.remove(&id) || self.member_since.is_none() {
            self.instances.remove(&id);
            return self.finish_stop_all().into_iter().collect();
        }
        if let Some(instance) = self.instances.get_mut(&id) {
            instance.state = State::Ended(report.clone());
            self.ended.insert(id, 0);
        }
        vec![Action::Report { directory: id.directory, report }]
    }

    /// Resends the reports that a directory has not acknowledged, with exponential backoff.
    pub fn handle_tick(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.ended.retain(|id, ticks| {
            let Some(State::Ended(report)) = self.instances.get(id).map(|it| &it.state) else { return false };
            *ticks = ticks.wrapping_add(1);
            if ticks.is_power_of_two() || ticks.is_multiple_of(REPORT_PAUSE_MAX) {
                actions.push(Action::Report { directory: id.directory, report: report.clone() });
            }
            true
        });
        actions
    }

    /// Ids of all instances that are running, starting or stopping.
    pub fn instance_ids(&self) -> Vec<InstanceId> {
        let active_id = |(id, instance): (&InstanceId, &Instance)| {
            (!matches!(instance.state, State::Ended(_))).then_some(*id)
        };
        let orphans = self.orphans.values().map(|orphan| orphan.id);
        self.instances.iter().filter_map(active_id).chain(orphans).collect()
    }

    fn finish_stop_all(&mut self) -> Option<Action> {
        let all_stopped = self.member_since.is_none() && self.instances.is_empty();
        all_stopped.then(|| {
            self.member_since = self.member_again_since.take();
            Action::AllStopped
        })
    }

    /// Number of running instances, and number of those with the `Permanent` restart policy.
    pub fn running_counts(&self) -> (usize, usize) {
        let runs = |instance: &&Instance| matches!(instance.state, State::Running { .. });
        let singletons = |instance: &&Instance| instance.restart == Restart::Permanent;
        let running = || self.instances.values().filter(runs);
        (running().count(), running().filter(singletons).count())
    }

    /// Number of instances, including those that are starting or stopping.
    pub fn len(&self) -> usize {
        let is_active = |instance: &&Instance| !matches!(instance.state, State::Ended(_));
        self.instances.values().filter(is_active).count()
    }

    /// True if there are no instances.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Instance {
    fn stop(&mut self, id: InstanceId, moves: bool, actions: &mut Vec<Action>) {
        match &mut self.state {
            // A command to terminate the child is final and overrides a move.
            State::Starting { stop } => *stop = Some(stop.unwrap_or(true) && moves),
            State::Running { actor } => {
                actions.push(Action::Stop { instance: id, actor: *actor, moves });
                self.state = State::Stopping;
            }
            State::Stopping => {}
            State::Ended(report) => {
                actions.push(Action::Report { directory: id.directory, report: report.clone() });
            }
        }
    }
}
