//! What readiness, metrics, the doctor and the caller of a stop learn about the arbiter and its copy.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::ClusterId;
use tumen_core::time::UnixMillis;

use super::Runtime;
use crate::node::arbiter::arbitration::reverting::{self, NotReverted};
use crate::node::arbiter::cluster_copy::CopyClient;
use crate::node::arbiter::outage::{PAUSED, is_paused};

/// Timeout for probing whether the store accepts parts. `tumen doctor` must not hang on an unreachable arbiter.
const PROBE_WITHIN: Duration = Duration::from_secs(2);

/// The place and the time of each copy of a previous cluster.
type FormerCopies = Vec<(usize, Option<UnixMillis>)>;

impl Runtime {
    /// Returns whether this node reaches its majority, and runs no actors because the arbiter's record was not renewed.
    pub fn is_paused_by_arbiter(&self) -> bool {
        is_paused(&self.parts)
    }

    /// Returns the clusters whose data this one has taken over through the arbiter, as far as its record lists them.
    pub fn earlier_clusters(&self) -> Vec<ClusterId> {
        let Some(arbitration) = &self.parts.arbitration else { return Vec::new() };
        let state = arbitration.state.lock();
        state.watch.known().iter().flat_map(|record| record.ancestors.clusters()).collect()
    }

    /// Returns a readable explanation if the arbiter is the reason why this node serves nothing. The text begins with
    /// the cause.
    pub fn arbiter_outage(&self) -> Option<String> {
        let parts = &self.parts;
        let Some(failure) = parts.arbitration.as_ref()?.failure() else {
            let is_lasting = is_paused(parts) && parts.view.connectivity.is_cut_off();
            return is_lasting.then(|| PAUSED.to_owned());
        };

        let effect = if !parts.view.snapshots.newest().is_some_and(|it| it.names(&parts.id)) {
            "this node has not joined its cluster"
        } else if is_paused(parts) {
            "this node runs no actors until the arbiter works again"
        } else if parts.view.outage.lacks_majority() {
            "this node reaches no majority of the voters either"
        } else if parts.identity.info.is_caller() {
            "members run no actors without the arbiter"
        } else {
            return None;
        };
        Some(format!("{failure}; {effect}"))
    }

    /// Returns whether this node would be ready if its arbiter worked, and sees no sign that others serve without it.
    pub fn waits_only_for_arbiter(&self) -> bool {
        let parts = &self.parts;
        let Some(arbitration) = &parts.arbitration else { return false };
        let Some(snapshot) = parts.view.snapshots.newest() else { return false };

        let replication = &parts.runtime.replication;
        is_paused(parts)
            && !parts.view.outage.is_deserted()
            && arbitration.has_written()
            && arbitration.was_held_by(Lineage::from(&*snapshot))
            && replication.replicas().unreadable().is_empty()
            && replication.completeness().check_caught_up(&snapshot).is_none()
    }

    /// Returns whether the arbiter's record shows that no other node is serving without this one, as between the crash of
    /// the other pod and this pod's takeover.
    pub fn sees_no_other_server(&self) -> bool {
        let guard = self.lease_guard();
        let arbitration = self.parts.arbitration.as_ref().filter(|_| !guard.is_leaving());
        arbitration.is_some_and(|it| it.sees_no_other_server(guard.now(), guard.lease_end()))
    }

    /// Returns the length of the arbiter's copy in bytes, and the time since it was last current. `None`: this node doesn't
    /// write the copy.
    pub fn arbiter_copy(&self) -> Option<(usize, Duration)> {
        let progress = (*self.copy_client()?.progress.lock())?;
        Some((progress.len, self.parts.clock.now().since(progress.current_at)))
    }

    /// Probes the arbiter's places for the copy's parts, and returns the error if the arbiter rejects the access.
    pub fn arbiter_parts_rejection(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async {
            tokio::time::timeout(PROBE_WITHIN, self.copy_client()?.store.find_rejection()).await.ok()?
        })
    }

    /// Lists the copies of previous clusters in the arbiter. Returns `None` if this node keeps no copy in an arbiter.
    pub fn former_copies(&self) -> BoxFuture<'_, Option<Result<FormerCopies, String>>> {
        Box::pin(async {
            Some(self.copy_client()?.store.former_copies().await.map_err(|err| err.to_string()))
        })
    }

    /// Deletes the copy of a previous cluster. Returns false if the place has none.
    pub fn delete_former_copy(&self, place: usize) -> BoxFuture<'_, Option<Result<bool, String>>> {
        Box::pin(async move {
            Some(self.copy_client()?.store.delete_former(place).await.map_err(|err| err.to_string()))
        })
    }

    /// Returns the cluster to the copy of a previous cluster. All nodes pause for two to three windows of the arbiter.
    ///
    /// # Errors
    /// The place has no such copy, the cluster can't be taken over, or the store has failed.
    pub fn restore_former_copy(&self, place: usize) -> BoxFuture<'_, Result<(), NotReverted>> {
        Box::pin(reverting::revert(Arc::clone(&self.parts), place))
    }

    /// Returns why the stop of this node has not stored the last copy, on which its cluster depends.
    pub fn last_copy_failure(&self) -> Option<String> {
        self.copy_client()?.last_failure.lock().as_ref().map(ToString::to_string)
    }

    fn copy_client(&self) -> Option<&CopyClient> {
        self.parts.arbitration.as_ref()?.copy_client.as_ref()
    }
}
