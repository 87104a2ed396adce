//! The types that openraft works with: commands, store ids and nodes.

use std::io::Cursor;
use std::sync::Arc;

use openraft::EntryPayload;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::consensus::control::{Command, CommandOutcome};
use tumen_core::cluster::consensus::voters::Voters;
use tumen_core::ids::{NodeName, StoreId};
use tumen_core::sorting::CollectOrdered;

openraft::declare_raft_types!(
    /// A voter's id is its store id, so a node that has lost its data can never vote again under the old id.
    pub(crate) TypeConfig:
        D = Proposal,
        R = CommandOutcome,
        NodeId = u64,
        Node = VoterNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = super::round_trips::PatientRuntime,
);

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type RaftEntry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, VoterNode>;
pub(crate) type Membership = openraft::Membership<u64, VoterNode>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<u64, VoterNode>;

/// A command that is to be committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// Id of the call that proposed the command. The call uses it to find out whether the command reached the log.
    pub(crate) id: u64,
    /// The command.
    pub(crate) command: Arc<Command>,
}

/// The node that has the voter's store. openraft requires a default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterNode {
    /// The node. `None` only in openraft's default value.
    pub node: Option<NodeName>,
}

impl VoterNode {
    pub(crate) const fn of(node: NodeName) -> Self {
        Self { node: Some(node) }
    }
}

/// Returns the voters of a membership. During a joint change these are the future voters.
pub(crate) fn voters_of(membership: &Membership) -> Voters {
    let target = membership.get_joint_config().last();
    let voter = |store_id: &u64| {
        let node = membership.get_node(store_id)?.node.clone()?;
        Some((StoreId(*store_id), node))
    };
    target.into_iter().flatten().filter_map(voter).collect_map()
}

/// Returns the command of a log entry, if it has one.
pub(crate) fn command_of(entry: &RaftEntry) -> Option<&Command> {
    match &entry.payload {
        EntryPayload::Normal(proposal) => Some(&proposal.command),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}
