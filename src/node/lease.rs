//! The setting `lease`: the length in force, the reason for it, and its change.

use std::time::Duration;

use tumen_core::NodeName;
use tumen_core::cluster::coordinator::AskError;
use tumen_core::cluster::lease::{self, Origin};
use tumen_core::cluster::release::Release;
use tumen_core::cluster::requests::ClusterReply;

use super::admin::Admin;
use super::cluster_settings::{SET_WITHIN, SettingChanged};
use super::leader_requests::unexpected_answer;
use crate::audit;
use crate::config::lease_setting;
use crate::error::Result;

/// The cluster's lease. [`Admin::lease`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The length that the leader grants.
    pub length: Duration,
    /// Why the lease has this length.
    pub reason: LeaseReason,
    /// The length after the change that is under way.
    pub changing_to: Option<Duration>,
    /// The members that are too old to follow a change, including stopped ones. The lease can't change while there are any.
    pub older_nodes: Vec<NodeName>,
}

/// Why a cluster's lease has its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseReason {
    /// The lease is automatic, and as short as it gets.
    Automatic,
    /// The lease is automatic, and longer because of slow round trips or disks, late renewals, many members or older nodes.
    Lengthened,
    /// A user has set the length.
    Set,
    /// The cluster keeps the lease that it had before its upgrade, or it began in an older format.
    Inherited,
}

impl LeaseReason {
    /// Returns the name in JSON and metrics.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Lengthened => "lengthened",
            Self::Set => "set",
            Self::Inherited => "inherited",
        }
    }
}

impl Admin<'_> {
    /// Returns the lease in force, and the reason for its length. `None`: this node knows no snapshot yet.
    pub fn lease(self) -> Option<LeaseStatus> {
        let snapshot = self.node.snapshot()?;
        let setting = self.node.cluster_settings().lease_under(&snapshot);
        let shortest = lease::AUTOMATIC_MIN.max(self.node.config().lease_min());
        let reason = match setting.origin {
            Origin::Automatic if setting.length > shortest => LeaseReason::Lengthened,
            Origin::Automatic => LeaseReason::Automatic,
            Origin::Set => LeaseReason::Set,
            Origin::Inherited => LeaseReason::Inherited,
        };
        let older_nodes = snapshot.members_before(Release::V0_1_6);
        let changing_to = (setting.is_changing() && older_nodes.is_empty()).then_some(setting.target);
        Some(LeaseStatus { length: setting.length, reason, changing_to, older_nodes })
    }

    /// Changes the [lease](crate::config::Config#structfield.lease) of the running cluster, and waits until it is in force.
    /// Requests continue meanwhile. With `None` the cluster chooses the length, and adapts it to its network. The setting
    /// survives restarts.
    ///
    /// ```no_run
    /// # async fn change(node: tumen::Node) -> tumen::Result<()> {
    /// node.admin().set_lease(Some(std::time::Duration::from_secs(2))).await?;
    /// node.admin().set_lease(None).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Nothing changed: the length is below twice `election_timeout_max`, above 60 s or not below this node's
    /// `stop_deadline`, a member is too old to follow, another change is under way, or the cluster has no leader.
    /// [`Error::NoAnswer`](crate::Error::NoAnswer): the change may still be applied. Repeating the call is safe.
    pub async fn set_lease(self, length: Option<Duration>) -> Result<SettingChanged> {
        let done = self.request_lease(length).await;
        let what = format!("set cluster setting lease {}", lease_setting::show(length));
        audit::record_program_call(self.node.name(), &what, &done);
        done
    }

    async fn request_lease(self, length: Option<Duration>) -> Result<SettingChanged> {
        if let Some(length) = length {
            self.node.config().check_lease(length).map_err(AskError::from)?;
        }
        match self.node.runtime().set_lease(length, SET_WITHIN).await? {
            ClusterReply::SettingApplied { version, changed } => Ok(SettingChanged { version, changed }),
            other => Err(unexpected_answer(&other)),
        }
    }
}
