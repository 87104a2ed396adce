//! Messages between the agents of directories and the supervisors of nodes.
//!
//! ```text
//!  DirectoryAgent, beside the directory's primary ─ Commands ─▶ DistributedSupervisor of a node
//!        ▲──────────────────────────────────────── Reports ──────────┘
//! ```
//!
//! Any message may be lost. Commands without a report are sent again.

use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use ractor::ActorRef;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeBoot, PartitionId};
use tumen_core::names::directory::Change;
use tumen_core::names::running_children::{ChildStartError, CommandBatch, InstanceId, NodeReport};
use tumen_core::names::{FencingToken, Name, Reason};

use crate::actor_port::ActorPort;
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::transport::{Deadline, IncomingRequest, Serve, Service, Transport};

/// Deadline for sending a message.
const SEND_WITHIN: Duration = Duration::from_secs(2);
/// The longest message, in bytes.
const MESSAGE_LEN_MAX: usize = 8 << 20;

/// Messages between a directory's primary and a node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum SupervisionMessage {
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
}

/// Messages of the distributed supervisor.
#[derive(Debug)]
pub enum DistributedSupervisorMsg {
    /// This node stops. The supervisor ends its children, and then drops the channel.
    NodeStopping(tokio::sync::oneshot::Sender<()>),
    /// A snapshot was committed.
    Snapshot(Arc<Snapshot>),
    /// This node left its cluster.
    LeftCluster,
    /// This directory continues with less than it had.
    DirectoryLost(PartitionId),
    /// The directory of a name has adopted the child that continues to run here under it.
    Adopted(Name, FencingToken),
    /// Another holder has this name, so the child that continues to run here under it must end.
    NameLost(Name, Reason),
    /// Check whether another side of the cluster has the names of children that run here.
    CheckConflicts,
    /// A directory's primary sent commands.
    Commands(CommandBatch),
    /// A child did not start. ractor sends a supervisor no event for a child that ends before it has started.
    StartFailed(InstanceId, ChildStartError),
    /// Check that the directories have each instance that runs here.
    CheckInstances,
    /// The interval timer has expired.
    Tick,
    /// The pause after an agent's failure has ended.
    RestartAgents,
    /// Reports of started children wait to be sent.
    SendReports,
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
    /// An operator wants a child to start now that pauses or was given up.
    Restart(Name),
}

impl ractor::Message for DirectoryAgentMsg {}

/// Sends these messages, and passes received ones to the supervisor and the agents of this node.
pub(super) struct SupervisionLink {
    pub(super) me: NodeBoot,
    pub(super) snapshots: Snapshots,
    pub(super) transport: Transport,
    pub(super) supervisor: ActorPort<DistributedSupervisorMsg>,
    /// Agents of the directories that this node leads.
    pub(super) agents: DashMap<PartitionId, ActorRef<DirectoryAgentMsg>>,
}

impl SupervisionLink {
    /// Cluster of this node. `None`: it has none at present.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.snapshots.cluster()
    }

    /// Sends a message to the supervisor, or to the directory agents, of a node. The message may be lost.
    pub(super) fn send(&self, to: &NodeBoot, message: SupervisionMessage) {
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

    fn receive(&self, from: &NodeBoot, message: SupervisionMessage) {
        match message {
            // Messages of the cluster that this node has left are dropped: their senders do not know yet that it left.
            SupervisionMessage::Commands { cluster, .. } | SupervisionMessage::Reports { cluster, .. }
                if self.cluster() != Some(cluster) => {}
            SupervisionMessage::Commands { to, batch, .. } => {
                if to == self.me {
                    self.supervisor.cast(DistributedSupervisorMsg::Commands(batch));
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
