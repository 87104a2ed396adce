//! The format of the cluster's data, and the switch that ends an upgrade.

use std::time::Duration;

use tumen_core::Version;
use tumen_core::cluster::coordinator::AskError;
use tumen_core::cluster::format::{Format, older_members};
use tumen_core::cluster::requests::{ClusterReply, ClusterRequest};

use super::admin::Admin;
use super::cluster_client::ClusterClient;
use super::leader_requests::unexpected_answer;
use crate::audit;
use crate::error::Result;

/// Maximum time in which the leader must have the switch applied by every member.
const UPGRADE_WITHIN: Duration = Duration::from_secs(25);

/// Result of [`Admin::upgrade_cluster`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeOutcome {
    /// The format that the cluster writes from now on.
    pub format: Format,
    /// Version of the present snapshot.
    pub version: Version,
    /// `false` if the cluster had this format already.
    pub changed: bool,
}

impl Admin<'_> {
    /// Returns the format in which the cluster stores its data. `None`: this node knows no snapshot yet.
    pub fn data_format(self) -> Option<Format> {
        self.node.snapshot().map(|snapshot| snapshot.format())
    }

    /// Switches the cluster to the newest format of its data, as `tumen cluster upgrade` does. Requests go on meanwhile.
    /// **The switch is final**: afterwards the cluster refuses nodes that can't read that format.
    ///
    /// # Errors
    /// Nothing changed: the error names the nodes that run an older version, even if they are stopped, or the cluster has no
    /// leader. [`Error::NoAnswer`](crate::Error::NoAnswer): the switch may still happen. Repeating the call is safe.
    pub async fn upgrade_cluster(self) -> Result<UpgradeOutcome> {
        let done = request_upgrade(self.node.cluster()).await;
        audit::record_program_call(self.node.name(), "upgrade the cluster's data format", &done);
        done
    }
}

async fn request_upgrade(cluster: &ClusterClient) -> Result<UpgradeOutcome> {
    // A leader with an older version cannot read the request.
    let older = older_members(cluster.snapshot().as_deref().ok_or(AskError::NoPlan)?);
    if !older.is_empty() {
        return Err(AskError::OlderNodes(older).into());
    }
    match cluster.request_leader(ClusterRequest::Upgrade, UPGRADE_WITHIN).await? {
        ClusterReply::SettingApplied { version, changed } => {
            Ok(UpgradeOutcome { format: Format::NEWEST, version, changed })
        }
        other => Err(unexpected_answer(&other)),
    }
}
