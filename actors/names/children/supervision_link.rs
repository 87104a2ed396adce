//! Messages between the agents of directories and the supervisors of nodes.
//!
//! ```text
//!  DirectoryAgent, beside the directory's primary ─ Commands ─▶ DistributedSupervisor of a node
//!        ▲──────────────────────────────────────── Reports ──────────┘
//! ```
//!
//! Any message may be lost. Commands without a report are sent again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use ractor::ActorRef;
use serde::{Deserialize, Serialize};
use tumen_core::SortedMap;
use tumen_core::backoff::Backoff;
use tumen_core::call_chain::child_label;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeBoot, PartitionId};
use tumen_core::names::children::planner::MoveOrder;
use tumen_core::names::children::running_children::{ChildStartError, CommandBatch, InstanceId, NodeReport};
use tumen_core::names::registry::directory::Change;
use tumen_core::names::{ChildStatus, FencingToken, Name, Reason, directory_of};
use tumen_core::supervision::Exit;

use super::start_gate::{StartGate, Urgency};
use crate::actor_port::ActorPort;
use crate::cluster::snapshots::Snapshots;
use crate::names::registry::table::NameTable;
use crate::transport::{Deadline, IncomingRequest, Serve, Service, Transport};
use crate::{call_chain, codec};

/// Deadline for sending a message.
const SEND_WITHIN: Duration = Duration::from_secs(2);
/// Delays between the notifications that somebody is waiting for a child.
const URGE_PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
/// Maximum number of orders in one message.
pub(crate) const ORDERS_MAX: usize = 1024;
/// The longest message, in bytes.
const MESSAGE_LEN_MAX: usize = 8 << 20;

/// Messages between a directory's primary and a node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SupervisionMessage {
    /// Commands of the primary for one boot of a node.
    Commands {
        /// Cluster of the directory.
        cluster: ClusterId,
        /// Boot to which the commands apply. A later boot ignores them.
        to: NodeBoot,
        /// The commands.
        batch: CommandBatch,
    },
    /// A node's reports, for several directories.
    Reports {
        /// Cluster of the directories.
        cluster: ClusterId,
        /// Reports for each directory.
        reports: Vec<(PartitionId, Vec<NodeReport>)>,
    },
    /// A mover's orders for one directory.
    Moves { cluster: ClusterId, directory: PartitionId, orders: Vec<MoveOrder> },
    /// Somebody waits for a child that the receiver is to start. Needs `Mark::LimitsStarts`.
    Awaited { name: Name, urgency: Urgency },
    /// A mover's optional moves for children of the receiver.
    Offers { cluster: ClusterId, orders: Vec<MoveOrder> },
}

/// Messages of the distributed supervisor.
#[derive(Debug)]
pub enum DistributedSupervisorMsg {
    /// This node is stopping. The supervisor stops its children, and then drops the channel.
    NodeStopping(tokio::sync::oneshot::Sender<()>),
    /// A snapshot was committed.
    Snapshot(Arc<Snapshot>),
    /// This node left its cluster.
    LeftCluster,
    /// This directory has lost data, and continues with what is left.
    DirectoryLost(PartitionId),
    /// The directory of a name has adopted the child that continues to run here under it.
    Adopted(Name, FencingToken),
    /// Another holder has this name, so the child that still runs here under the name must stop.
    NameLost(Name, Reason),
    /// Check whether another side of the cluster has the names of children that run here.
    CheckConflicts,
    /// A directory's primary sent commands.
    Commands(CommandBatch),
    /// The child with this actor number has started.
    ChildStarted(u64),
    /// The child with this actor number had started, and has now exited.
    ChildExited(u64, Exit),
    /// A child did not start.
    StartFailed(InstanceId, ChildStartError),
    /// Check that the directories have each instance that runs here.
    CheckInstances,
    /// The interval timer has expired.
    Tick,
    /// The delay after an agent's failure is over.
    RestartAgents,
    /// Reports of started children wait to be sent.
    SendReports,
    /// A mover offers these moves.
    Offers(Vec<MoveOrder>),
    /// A mover requests the list of children that have long work in progress.
    ListBusy(tokio::sync::oneshot::Sender<Vec<Name>>),
}

crate::supervision::counted_message!(DistributedSupervisorMsg);

/// Messages of a directory's agent.
#[derive(Debug)]
pub enum DirectoryAgentMsg {
    /// The table on this node has reached this primary's epoch.
    Begin,
    /// Committed steps wait in the agent's queue.
    Steps,
    /// The agent missed steps.
    StepsMissed,
    /// A newer snapshot arrived.
    Snapshot(Arc<Snapshot>),
    /// A node sent reports.
    Reports(NodeBoot, Vec<NodeReport>),
    /// These changes could not be logged, or the outcome is unknown.
    CommitFailed(Vec<Change>),
    /// The state machine's timer has expired.
    Wake,
    /// An operator wants a child to start now, although it is in backoff or has permanently failed.
    Restart(Name),
    /// A mover sent orders.
    Moves(Vec<MoveOrder>),
}

impl ractor::Message for DirectoryAgentMsg {}

/// Sends these messages, and passes received ones to the supervisor and the agents of this node.
pub(crate) struct SupervisionLink {
    pub(crate) me: NodeBoot,
    pub(crate) snapshots: Snapshots,
    pub(crate) transport: Transport,
    pub(crate) supervisor: ActorPort<DistributedSupervisorMsg>,
    /// Agents of the directories that this node leads.
    pub(crate) agents: DashMap<PartitionId, ActorRef<DirectoryAgentMsg>>,
    pub(crate) start_gate: StartGate,
}

impl SupervisionLink {
    /// Cluster of this node. `None`: it has none at present.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.snapshots.cluster()
    }

    /// Sends a message to the supervisor, or to the directory agents, of a node. The message may be lost.
    pub(crate) fn send(&self, to: &NodeBoot, message: SupervisionMessage) {
        if *to == self.me {
            return self.receive(&self.me, message);
        }
        let deadline = Deadline::after(SEND_WITHIN);
        let frame = match codec::try_pack(&message, MESSAGE_LEN_MAX) {
            Ok(frame) => frame,
            Err(error) => return tracing::error!(%to, %error, "supervision message is too long, not sent"),
        };
        let encode = |buffer: &mut bytes::BytesMut| buffer.extend_from_slice(&frame);
        drop(self.transport.send_request(&to.node, Service::Supervision, deadline, encode));
    }

    /// Sends orders to the primaries of their directories. Returns those that no primary takes.
    pub(crate) fn send_orders(&self, orders: Vec<MoveOrder>) -> Vec<MoveOrder> {
        let Some(snapshot) = self.snapshots.newest() else { return Vec::new() };
        let mut by_directory: SortedMap<PartitionId, Vec<MoveOrder>> = SortedMap::new();
        for order in orders {
            by_directory.entry(directory_of(&order.name)).or_default().push(order);
        }

        let mut unsent = Vec::new();
        for (directory, orders) in by_directory {
            let Some(primary) = primary_for_orders(&snapshot, directory) else {
                unsent.extend(orders);
                continue;
            };
            for orders in orders.chunks(ORDERS_MAX).map(<[_]>::to_vec) {
                self.send(
                    primary.id(),
                    SupervisionMessage::Moves { cluster: snapshot.cluster, directory, orders },
                );
            }
        }
        unsent
    }

    /// Runs `wait`, a wait for a child. If that child is queued to start, it is moved ahead of the children that nobody
    /// waits for.
    pub(crate) async fn urging<T>(&self, table: &NameTable, name: &Name, wait: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            result = wait => result,
            never = self.urge(table, name) => match never {},
        }
    }

    async fn urge(&self, table: &NameTable, name: &Name) -> Infallible {
        let chain = call_chain::current();
        let urgency = if chain.actors().is_empty() { Urgency::Call } else { Urgency::Actor };
        let _loan = self.start_gate.lend(&chain);

        let mut watch = None;
        let mut pause = URGE_PAUSES.first;
        while let Some(snapshot) = self.snapshots.newest()
            && snapshot.servers().any(|it| it.info.shows(Mark::LimitsStarts))
        {
            let watch = watch.get_or_insert_with(|| table.watch(name));
            if let Some((_, ChildStatus::Starting { node })) = table.child_status(name)
                && snapshot.member(node.node.as_str()).is_some_and(|it| it.info.shows(Mark::LimitsStarts))
            {
                self.send(&node, SupervisionMessage::Awaited { name: name.clone(), urgency });
            }
            // After a change, the notification may reach the node before the start command does, so it is resent soon.
            let has_changed = tokio::time::timeout(pause, watch.changed()).await.is_ok();
            pause = if has_changed { URGE_PAUSES.first } else { URGE_PAUSES.next(pause) };
        }
        std::future::pending().await
    }

    fn receive(&self, from: &NodeBoot, message: SupervisionMessage) {
        match message {
            // Messages of the cluster that this node has left are dropped: their senders do not know yet that it left.
            SupervisionMessage::Commands { cluster, .. }
            | SupervisionMessage::Reports { cluster, .. }
            | SupervisionMessage::Moves { cluster, .. }
            | SupervisionMessage::Offers { cluster, .. }
                if self.cluster() != Some(cluster) => {}
            SupervisionMessage::Commands { to, batch, .. } => {
                if to == self.me {
                    self.supervisor.cast(DistributedSupervisorMsg::Commands(batch));
                }
            }
            SupervisionMessage::Offers { orders, .. } => {
                self.supervisor.cast(DistributedSupervisorMsg::Offers(orders));
            }
            SupervisionMessage::Awaited { name, urgency } => {
                self.start_gate.urge(&child_label(&name), urgency);
            }
            SupervisionMessage::Moves { directory, orders, .. } => {
                if let Some(agent) = self.agents.get(&directory) {
                    drop(agent.cast(DirectoryAgentMsg::Moves(orders)));
                }
            }
            SupervisionMessage::Reports { reports, .. } => {
                for (directory, reports) in reports {
                    if let Some(agent) = self.agents.get(&directory) {
                        // An agent that has just stopped needs no reports.
                        drop(agent.cast(DirectoryAgentMsg::Reports(from.clone(), reports)));
                    }
                }
            }
        }
    }
}

impl Serve for SupervisionLink {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for incoming in batch.drain(..) {
            match codec::decode::<SupervisionMessage>(&incoming.body, MESSAGE_LEN_MAX) {
                Ok(message) => {
                    let from = incoming.from().clone();
                    self.receive(&from, message);
                }
                Err(error) => {
                    tracing::warn!(from = %incoming.from(), %error, "malformed supervision message dropped");
                }
            }
            incoming.reply.send(&[]);
        }
    }
}

/// Returns the primary of a directory.
pub(crate) fn primary_for_orders(snapshot: &Snapshot, directory: PartitionId) -> Option<&Member> {
    snapshot.primary(snapshot.assignment(directory)?)
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<SupervisionMessage>("children_supervision_link::SupervisionMessage");
    }
}
