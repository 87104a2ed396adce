//! The kinds that have data on this node, and the deletion of a removed worker's data.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::deploys::stored_kinds::{DataKind, DataKinds};
use tumen_core::cluster::placement::snapshot::{GroupPlan, Mode, Snapshot};
use tumen_core::ids::{GroupId, Kind, PartitionId};

use super::Replication;
use super::perform::Perform;
use super::replica::{LocalReplica, ReplicaActions};
use crate::task;

/// Delay before the state of a replica is read again, if a state snapshot was being written.
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Replication {
    /// Returns the kinds that have data anywhere on this node, even in entries that aren't known to be committed.
    pub(crate) async fn stored_kinds(&self) -> DataKinds {
        let mut found = DataKinds::new();
        for replica in self.user_replicas() {
            let known = found.clone();
            found.extend(kinds_in(&replica, true, move |kind| !known.contains(kind)).await);
        }
        found
    }

    /// Returns the kinds that no member declares, and that have data in the replicas on this node that are in sync.
    pub(crate) async fn undeclared_kinds(&self, snapshot: &Arc<Snapshot>) -> DataKinds {
        let mut found = DataKinds::new();
        for replica in self.user_replicas() {
            // Any other replica may have missed a deletion.
            let assignment = snapshot.assignment(replica.partition);
            if !assignment.is_some_and(|it| it.is_in_sync(&self.parts.local.me)) {
                continue;
            }

            let known = found.clone();
            let snapshot = Arc::clone(snapshot);
            let wanted = move |kind: &DataKind| !known.contains(kind) && !kind.is_declared_in(&snapshot);
            found.extend(kinds_in(&replica, false, wanted).await);
        }
        found
    }

    /// Deletes the data of a worker that no member has, in the partitions that this node serves. Returns those in
    /// which a write quorum has the deletion in time.
    pub async fn delete_worker_data(&self, kind: &Kind, within: Duration) -> Vec<PartitionId> {
        let Some(kind_ids) = self.cluster_kinds().kind_ids() else { return Vec::new() };
        let mut deletions = Vec::new();
        for replica in self.user_replicas() {
            let mut out = ReplicaActions::default();
            let reached = replica.reset_worker(self.parts.local.now(), kind_ids.id_of(kind), &mut out);
            self.parts.driver.perform(&replica, out);
            deletions.push(async move {
                tokio::time::timeout(within, reached?).await.ok()?.ok()?;
                Some(replica.partition)
            });
        }
        task::join_all(deletions).await.into_iter().flatten().collect()
    }

    /// Returns whether a primary of this group acknowledges writes that no other replica has, as far as this program
    /// knows the group's kinds.
    pub(crate) fn acknowledges_early(&self, group: &GroupPlan) -> bool {
        let kinds = self.parts.replicas.kinds().of(group.id);
        if kinds.is_empty() {
            return group.spec.mode == Mode::Async;
        }
        kinds.iter().any(|kind| kind.mode.unwrap_or(group.spec.mode) == Mode::Async)
    }

    fn user_replicas(&self) -> Vec<Arc<LocalReplica>> {
        let all = self.parts.replicas.all();
        all.iter().filter(|replica| replica.partition.group == GroupId::Users).cloned().collect()
    }
}

async fn kinds_in(
    replica: &LocalReplica,
    with_log: bool,
    wanted: impl Fn(&DataKind) -> bool + Send + 'static,
) -> DataKinds {
    loop {
        if let Some(contents) = replica.kind_contents(with_log) {
            return contents.kinds(wanted).await;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
