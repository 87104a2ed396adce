//! After a directory has [lost data](tumen_core::names::registry::era), it starts no child until each node has stopped
//! its old instances, and has resubmitted what it knew of the directory. This exchange is the *roll call*.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;
use tumen_core::names::registry::era::{self, Era};
use tumen_core::names::registry::request::Request;
use tumen_core::partitions::fence::Fence;

use crate::names::registry::directory_client::DirectoryClient;
use crate::names::registry::peer_requests::{PeerReply, PeerRequest, PeerRequests};
use crate::{maintenance_timer, task};

const RETRY_AFTER: Duration = Duration::from_millis(50);
const REOPEN_WITHIN: Duration = Duration::from_secs(5);

/// Runs the roll call for a directory's primary. Cheap to clone.
#[derive(Clone)]
pub(crate) struct RollCall {
    pub(crate) peers: PeerRequests,
    pub(crate) directories: DirectoryClient,
}

impl RollCall {
    /// Returns once the primary that `snapshot` names may start children. The table must have reached its epoch.
    pub(crate) async fn run(&self, snapshot: &Snapshot, fence: Fence) {
        let directory = fence.partition;
        let era = Era::of(snapshot, directory);
        let key = era::key_of(directory);
        let has_reopened = || Era::read(self.peers.table.meta(&key).as_ref()) >= era;
        // If each side serves, instances outlive a loss, and the directory adopts them.
        if self.peers.each_side_serves || has_reopened() {
            return;
        }

        tracing::info!(%directory, "directory may have lost entries, its children start once their previous instances have stopped");
        let mut responses = Vec::new();
        for member in snapshot.servers() {
            responses.push(self.ask(member.id(), fence, era));
        }
        let vacated = task::join_all(responses).await.into_iter().flatten().collect();

        let request = Request::Reopen { key: key.clone(), era, vacated };
        while !has_reopened() {
            if let Err(error) = self.directories.send(&request, Instant::now() + REOPEN_WITHIN).await {
                tracing::debug!(%directory, %error, "directory not reopened, retrying");
                maintenance_timer::sleep(RETRY_AFTER).await;
            }
        }
    }

    /// Waits until a node responds or is removed. Returns the node if it has no instance.
    async fn ask(&self, node: &NodeBoot, fence: Fence, era: Era) -> Option<NodeBoot> {
        while self.peers.table.is_member(node) {
            let reply = if *node == self.peers.me {
                Some(self.peers.respond_to_roll_call(fence, era))
            } else {
                self.peers.send(&node.node, &PeerRequest::RollCall { boot: node.boot, fence, era }).await
            };
            if let Some(PeerReply::Present { is_vacated }) = reply {
                return is_vacated.then(|| node.clone());
            }
            maintenance_timer::sleep(RETRY_AFTER).await;
        }
        None
    }
}
