//! Connects the coordinator and the partitions to Raft, to the leader, and to this node's own partitions and lease.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tumen_core::MonotonicTime;
use tumen_core::cluster::consensus::control::{Command, ControlState};
use tumen_core::cluster::consensus::lease::{Release, Reply, Setting};
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest, RequestResult};
use tumen_core::cluster::deploys::kinds::KnownKinds;
use tumen_core::cluster::health::PausedFailback;
use tumen_core::cluster::placement::coordinator::Urgency;
use tumen_core::cluster::placement::snapshot::{GroupPlan, Snapshot};
use tumen_core::ids::{Boot, NodeName, PartitionId, Term};

use crate::calls::ClusterKinds;
use crate::cluster::assignment_coordinator::{CoordinatorEnvironment, ProposalOutcome};
use crate::cluster::consensus::CommitError;
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::node::membership::cluster_view::SnapshotConsumer;
use crate::node::parts::NodeParts;
use crate::node::recovery::power_cuts;
use crate::opaque::Opaque;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::partitions::partition_manager::ManagerListener;
use crate::replication::{EpochReleaser, InSyncUpdateSender};

/// Timeout for the empty command that follows all proposals, and the delay before it is retried.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);
const FLUSH_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The surroundings of the coordinator and of the partition manager.
pub(crate) struct NodeEnvironment {
    parts: Weak<Opaque<NodeParts>>,
    kinds: ClusterKinds,
}

impl NodeEnvironment {
    pub(crate) fn new(parts: &Arc<Opaque<NodeParts>>) -> Self {
        Self { parts: Arc::downgrade(parts), kinds: parts.runtime.replication.cluster_kinds().clone() }
    }
}

impl CoordinatorEnvironment for NodeEnvironment {
    fn commit(&self, command: Command, within: Duration) -> BoxFuture<'static, ProposalOutcome> {
        let parts = self.parts.upgrade();
        let proposing = parts.as_ref().and_then(|it| Arc::clone(&it.raft.proposing).try_read_owned().ok());
        Box::pin(async move {
            let Some((parts, _proposing)) = parts.zip(proposing) else { return ProposalOutcome::Unknown };
            let deadline = parts.clock.now() + within + parts.raft.consensus().allowance().for_message();
            match parts.raft.consensus().commit(command, deadline).await {
                Ok(outcome) => ProposalOutcome::Committed(outcome),
                Err(CommitError::TooLong { len, max }) => ProposalOutcome::TooLong { len, max },
                Err(error) => {
                    tracing::debug!(%error, "proposal not committed");
                    ProposalOutcome::Unknown
                }
            }
        })
    }

    fn acknowledges_early(&self, group: &GroupPlan) -> bool {
        self.parts.upgrade().is_some_and(|parts| parts.runtime.replication.acknowledges_early(group))
    }

    fn record_failovers(
        &self,
        partitions: BTreeSet<PartitionId>,
        within: Duration,
    ) -> BoxFuture<'static, bool> {
        let parts = self.parts.upgrade();
        Box::pin(async move {
            let Some(parts) = parts else { return false };
            power_cuts::record_failovers(&parts, &partitions, within).await
        })
    }

    fn flush_proposals(&self) -> Option<BoxFuture<'static, ()>> {
        // Stop once this node no longer leads. The first entry of a later term flushes the proposals too.
        let leads =
            |parts: &Arc<Opaque<NodeParts>>| parts.raft.consensus().leadership().borrow().first_entry_applied;
        let proposing = Arc::clone(&self.parts.upgrade().filter(leads)?.raft.proposing);
        let parts = Weak::clone(&self.parts);
        Some(Box::pin(async move {
            drop(proposing.write().await);
            // A proposal that has timed out may still be in the log. It is applied before this one.
            while let Some(parts) = parts.upgrade().filter(leads) {
                let deadline = parts.clock.now() + FLUSH_WITHIN;
                if parts.raft.consensus().commit(Command::UpdateInSync(Vec::new()), deadline).await.is_ok() {
                    return;
                }
                tokio::time::sleep(FLUSH_RETRY_DELAY).await;
            }
        }))
    }

    fn control_state(&self) -> Arc<ControlState> {
        self.parts
            .upgrade()
            .map(|parts| Arc::clone(&parts.raft.consensus().state().borrow().state))
            .unwrap_or_default()
    }

    fn known_kinds(&self) -> Arc<KnownKinds> {
        self.kinds.known()
    }

    fn known_lease(&self) -> Option<Setting> {
        Some(self.parts.upgrade()?.identity.lease.setting())
    }

    fn voters(&self, term: Term) -> Option<BTreeSet<NodeName>> {
        self.parts.upgrade()?.view.voters.announced_in(term)
    }

    fn exited_boot(&self) -> Option<Boot> {
        let parts = self.parts.upgrade()?;
        let store = parts.raft.store();
        let voters = parts.raft.consensus().metrics().borrow().voters.clone();
        // The directory could be a copy, whose original still runs. Other voters or an arbiter would then have let that
        // boot serve, so only a sole voter relies on its lock (L24).
        let is_sole_voter = voters.len() == 1 && voters.contains_key(&store.store_id());
        store.previous_boot().filter(|_| is_sole_voter && parts.arbitration.is_none())
    }

    fn take_last_contact(&self, term: Term) -> Option<MonotonicTime> {
        self.parts.upgrade()?.raft.consensus().take_last_contact(term)
    }

    fn send_request(
        &self,
        to: NodeName,
        request: ClusterRequest,
        within: Duration,
    ) -> BoxFuture<'static, Option<RequestResult>> {
        let parts = self.parts.upgrade();
        Box::pin(async move {
            let parts = parts?;
            parts.leader_requests.send_to_node(&to, request, within).await
        })
    }

    fn release_locally(&self, partitions: Vec<Release>, urgency: Urgency) {
        if let Some(parts) = self.parts.upgrade() {
            super::deferred_releases::handle_request(&parts, partitions, urgency);
        }
    }

    fn report_failbacks(&self, paused: Vec<PausedFailback>) {
        if let Some(parts) = self.parts.upgrade() {
            parts.view.paused_failbacks.set(paused);
        }
    }

    fn reply_locally(&self, reply: Reply) {
        if let Some(parts) = self.parts.upgrade() {
            parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Reply(reply));
        }
    }
}

impl ManagerListener for NodeEnvironment {
    fn snapshot_applied(&self, snapshot: &Arc<Snapshot>) {
        if let Some(parts) = self.parts.upgrade() {
            parts.view.applied_snapshot.record_applied(
                SnapshotConsumer::Partitions,
                snapshot,
                &parts.runtime.ports.lease_keeper,
            );
        }
    }

    fn released(&self, releases: Vec<Release>) {
        if let Some(parts) = self.parts.upgrade() {
            parts.runtime.lease.record_released(parts.clock.now(), releases);
            parts.runtime.ports.lease_keeper.cast(LeaseKeeperMsg::Wake);
        }
    }

    fn unanswered_releases(&self) -> Vec<Release> {
        self.parts.upgrade().map(|parts| parts.runtime.lease.releases()).unwrap_or_default()
    }
}

/// Returns a function that sends in-sync updates to the leader. Without a response the outcome is unknown, and the
/// primaries retry.
pub(crate) fn in_sync_update_sender(parts: &Arc<Opaque<NodeParts>>) -> InSyncUpdateSender {
    let parts = Arc::downgrade(parts);
    Arc::new(move |updates, within| {
        let parts = parts.upgrade();
        Box::pin(async move {
            let Some(parts) = parts.filter(|parts| parts.view.snapshots.cluster().is_some()) else {
                return Vec::new();
            };
            let updates = power_cuts::record(&parts, updates, within).await;
            if updates.is_empty() {
                return Vec::new();
            }

            match parts.leader_requests.send_to_leader(ClusterRequest::UpdateInSync(updates), within).await {
                Ok(ClusterReply::Records(records)) => records,
                Ok(other) => {
                    tracing::warn!(answer = ?other, "unexpected response from the leader to a change of replica sets");
                    Vec::new()
                }
                Err(error) => {
                    tracing::debug!(%error, "replica sets not changed, the primaries retry");
                    Vec::new()
                }
            }
        })
    })
}

/// Returns a function that releases an epoch through the partition manager, as if the leader had requested it.
pub(crate) fn epoch_releaser(parts: &Arc<Opaque<NodeParts>>) -> EpochReleaser {
    let manager = parts.runtime.ports.manager.clone();
    Arc::new(move |partition, epoch| {
        // If no manager is running now, the caller retries the release later.
        manager.cast(PartitionManagerMsg::RequestRelease(vec![Release { partition, epoch }]));
    })
}
