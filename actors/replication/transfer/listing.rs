//! Lists the state snapshots and missing entries that are being transferred, for operators.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeName;
use tumen_core::partitions::transfers::Handover;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply, Shown};
use tumen_core::partitions::transfers::progress::{CatchUp, Outgoing};
use tumen_core::sorting::SharedSort;

use super::schedule::{Transfers, millis};
use crate::replication::local_node::LocalNode;
use crate::replication::peers::Peers;
use crate::replication::replica_table::ReplicaTable;
use crate::task;

/// Maximum wait for another node's list of transfers.
const TRANSFERS_WITHIN: Duration = Duration::from_secs(2);

/// Collects the transfers of this node and of others.
pub(in crate::replication) struct TransferList {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    peers: Arc<Peers>,
    transfers: Arc<Transfers>,
}

impl TransferList {
    pub(in crate::replication) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        peers: &Arc<Peers>,
        transfers: &Arc<Transfers>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            transfers: Arc::clone(transfers),
        }
    }

    /// State snapshots that this node sends or receives, and missing entries that it sends to connected nodes.
    pub(crate) fn local_transfers(&self) -> Vec<Shown> {
        let now = self.local.now();
        let mut transfers = self.transfers.list(now);
        for replica in self.replicas.all().iter() {
            let backlogs: Vec<_> =
                replica.read_primary(|logic| logic.backlogs().collect()).unwrap_or_default();
            for missing in backlogs.into_iter().filter(|missing| self.peers.is_connected(&missing.node)) {
                let partition = replica.partition;
                let from = self.local.me.clone();
                transfers.push(Shown {
                    handover: Handover { partition, from, to: missing.node },
                    waits: false,
                    age_ms: millis(now.since(missing.since)),
                    bytes_done: missing.sent_len,
                    bytes_total: Some(missing.sent_len + missing.unsent_len),
                });
            }
        }
        transfers
    }

    /// Returns the transfers between these nodes, each listed once, and the nodes that did not respond.
    pub(crate) async fn transfers_of(&self, nodes: &[NodeName]) -> (Vec<Shown>, Vec<NodeName>) {
        let requests = nodes.iter().map(|node| async move {
            if *node == self.local.me {
                return (node, Some(self.local_transfers()));
            }
            match self.peers.ask(node, ReplicaRequest::ListTransfers, TRANSFERS_WITHIN).await {
                Ok(ReplicaRequestReply::Transfers(transfers)) => (node, Some(transfers)),
                Ok(_) | Err(_) => (node, None),
            }
        });
        let lists = task::join_all(requests).await;

        let silent: Vec<NodeName> = lists
            .iter()
            .filter(|(_, transfers)| transfers.is_none())
            .map(|(node, _)| (*node).clone())
            .collect();

        let mut all = Vec::new();
        for (node, transfers) in lists {
            // A sender also lists the transfers that are waiting. A receiver's list is used only if the sender did not
            // respond.
            let mut transfers = transfers.unwrap_or_default();
            transfers.retain(|transfer| {
                transfer.handover.from == *node || silent.contains(&transfer.handover.from)
            });
            all.extend(transfers);
        }
        all.shared_sort_by(Ord::cmp);
        (all, silent)
    }

    /// Returns the progress of the members that receive replicas. Senders that don't respond
    /// are left out.
    pub(crate) async fn catch_ups(&self, snapshot: &Snapshot) -> Vec<CatchUp> {
        let requests = snapshot.members.iter().map(|member| async move {
            if *member.name() == self.local.me {
                return self.local_outgoing();
            }
            match self.peers.ask(member.name(), ReplicaRequest::ListOutgoing, TRANSFERS_WITHIN).await {
                Ok(ReplicaRequestReply::Outgoing(parts)) => parts,
                Ok(_) | Err(_) => Vec::new(),
            }
        });
        CatchUp::sum(task::join_all(requests).await.into_iter().flatten())
    }

    /// Returns the progress of the transfers that this node sends, by receiver.
    pub(in crate::replication) fn local_outgoing(&self) -> Vec<(NodeName, Outgoing)> {
        let mut transfers = self.local_transfers();
        transfers.retain(|transfer| transfer.handover.from == self.local.me);
        self.transfers.meters().outgoing(self.local.now(), &transfers)
    }
}
