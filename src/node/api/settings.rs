//! Changes of the settings at run time: those that the whole cluster shares, the
//! [floor of the write quorum](tumen_core::cluster::replication::quorum_floor), the lease, the format of the data, and this node's secrets.

use std::time::Duration;

use tumen_actors::task;
use tumen_core::Version;
use tumen_core::cluster::configuration::settings::{ClusterSetting, Difference};
use tumen_core::cluster::consensus::lease::{self, Origin};
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::deploys::format::Format;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::deploys::version;
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::replication::quorum_floor::{self, Floor};

use super::admin::Admin;
use crate::audit;
use crate::config::{Reading, lease_setting};
use crate::error::{Error, Result};
use crate::node::configuration::cluster_settings::{SET_WITHIN, SettingChanged};
use crate::node::membership::cluster_client::{ClusterClient, unexpected_response};
use crate::node::security::secrets::SecretsReloaded;

/// Maximum time until a majority has the setting.
const STORE_WITHIN: Duration = Duration::from_secs(5);

/// Maximum time in which the leader must have the switch applied by every member.
const UPGRADE_WITHIN: Duration = Duration::from_secs(25);

/// The cluster's lease. [`Admin::lease`] returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The length that the leader grants.
    pub length: Duration,
    /// Why the lease has this length.
    pub reason: LeaseReason,
    /// The length that the lease will have after the change that is in progress.
    pub changing_to: Option<Duration>,
}

/// Why a cluster's lease has its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LeaseReason {
    /// The lease is automatic, and has its minimum length.
    Automatic,
    /// The lease is automatic, and was lengthened because of slow round trips, slow disks, late renewals, or a
    /// large number of members.
    Lengthened,
    /// A user has set the length.
    Set,
    /// The cluster has kept the lease that it had before an upgrade, or it was bootstrapped with an older
    /// data format.
    Inherited,
}

/// Result of [`Admin::upgrade_cluster`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeOutcome {
    /// The format that the cluster writes from now on.
    pub format: Format,
    /// Version of the current snapshot (partition assignment).
    pub version: Version,
    /// `false` if the cluster had this format and this version of tumen already.
    pub changed: bool,
}

impl LeaseReason {
    /// Returns the name that this reason has in JSON and in metrics.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Automatic => "automatic",
            Self::Lengthened => "lengthened",
            Self::Set => "set",
            Self::Inherited => "inherited",
        }
    }
}

/// # Settings, upgrades and secrets
impl Admin<'_> {
    /// Changes a setting of the running cluster: the mode, the number of replicas, or the strategy that
    /// places the replicas. The voters commit the change together with a partition assignment (snapshot), so
    /// it survives restarts. From then on, the new value takes precedence over the values with which nodes
    /// are started.
    ///
    /// - A new **mode** is in effect when this method returns. Its guarantee covers both the writes that are
    ///   acknowledged afterwards and those that were acknowledged before. Each partition pauses briefly
    ///   (twice for `strong`), and calls wait in the meantime.
    /// - **Replicas** are created or removed after this method returns. [`Node::health`](crate::Node::health)
    ///   shows when all replicas count for quorums.
    ///
    /// # Errors
    /// The value is invalid, a primary did not stop serving in time, or the cluster has no leader.
    /// In these cases, nothing changed.
    ///
    /// After [`Error::NoAnswer`], the change may still be applied. It is safe to retry the call.
    pub async fn set_cluster_setting(self, setting: ClusterSetting) -> Result<SettingChanged> {
        let what = format!("set cluster setting {setting}");
        let done = self.node.cluster_settings().change_setting(setting).await;
        audit::record_program_call(self.node.name(), &what, &done);
        done
    }

    /// Returns the settings for which this node was started with a different value than the cluster has. The
    /// cluster's value is the one that applies. The result contains only settings that were configured
    /// explicitly on this node, and is empty until the node knows a snapshot.
    pub fn setting_differences(self) -> Vec<Difference> {
        self.node.cluster_settings().differences()
    }

    /// Returns the minimum write quorum: see [`Admin::set_min_replicas`]. It is 1 until this node knows a partition
    /// assignment.
    pub fn min_replicas(self) -> u32 {
        self.node.snapshot().map_or(1, |snapshot| self.floor().in_force(&snapshot))
    }

    /// Sets the minimum write quorum. If nodes fail or stop, a partition stalls instead of acknowledging writes on
    /// fewer replicas than this. `None` restores the default, which is 2 once a partition has had three replicas,
    /// and 1 otherwise. The default falls again when nodes leave for good.
    ///
    /// A partition that already has fewer replicas keeps running, and enforces the minimum once it has reached it. An
    /// operator can also take a partition below the minimum by lowering the replication, by draining nodes that leave
    /// the cluster, or with [`Admin::accept_loss`].
    ///
    /// # Errors
    /// The number is zero or exceeds a majority of the replicas, the number is above 1 in mode `async`, a
    /// member's version is too old for this setting, or the voters have no majority. Nothing changed, and it
    /// is safe to retry the call.
    pub async fn set_min_replicas(self, replicas: Option<u32>) -> Result<SettingChanged> {
        let done = self.store_floor(replicas).await;
        let value =
            replicas.map_or_else(|| quorum_floor::DEFAULT.to_owned(), |replicas| replicas.to_string());
        audit::record_program_call(
            self.node.name(),
            &format!("set cluster setting {} {value}", quorum_floor::SETTING),
            &done,
        );
        done
    }

    async fn store_floor(self, replicas: Option<u32>) -> Result<SettingChanged> {
        let snapshot = self.node.snapshot().ok_or(AskError::NoPlan)?;
        if let Some(replicas) = replicas {
            quorum_floor::validate(&snapshot, replicas).map_err(AskError::from)?;
        }
        let changed = self.floor().setting() != replicas;
        self.node
            .runtime()
            .configure_reserved(quorum_floor::key(), quorum_floor::value(replicas), STORE_WITHIN)
            .await?;
        Ok(SettingChanged { version: snapshot.version, changed })
    }

    fn floor(self) -> Floor {
        Floor::of(self.node.runtime().configuration().view().configuration())
    }

    /// Returns the lease that is currently in effect, and the reason for its length. Returns `None` if this
    /// node doesn't know a snapshot yet.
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
        let changing_to = setting.is_changing().then_some(setting.target);
        Some(LeaseStatus { length: setting.length, reason, changing_to })
    }

    /// Changes the [lease](crate::config::Config#structfield.lease) of the running cluster, and waits until the new
    /// lease is in effect. Requests continue during the change. With `None`, the cluster chooses the length and adapts
    /// it to the network. The setting survives restarts.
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
    /// The length is less than twice `election_timeout_max`, more than 60 s, or not less than this node's
    /// `stop_deadline`. The method also fails if a member's version is too old to follow the change, another
    /// change is in progress, or the cluster has no leader. In these cases, nothing changed.
    ///
    /// After [`Error::NoAnswer`], the change may still be applied. It is safe to retry the call.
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
            other => Err(unexpected_response(&other)),
        }
    }

    /// Returns the format in which the cluster stores its data, or `None` if this node doesn't know a
    /// snapshot yet.
    pub fn data_format(self) -> Option<Format> {
        self.node.snapshot().map(|snapshot| snapshot.format())
    }

    /// Returns the cluster's version, such as `0.3.0`, or `None` if this node doesn't know a snapshot yet. The cluster
    /// stores nothing that this version of tumen can't read.
    pub fn cluster_version(self) -> Option<String> {
        self.node.snapshot().map(|snapshot| snapshot.cluster_version().release.to_string())
    }

    /// Raises the cluster's version to that of its nodes, as `tumen cluster upgrade` does.
    /// You need this only with the setting `upgrade = "manual"`. Requests continue meanwhile.
    /// **The upgrade cannot be undone**: afterwards the cluster rejects nodes with an older version.
    ///
    /// # Errors
    /// Some nodes run an older version, or the cluster has no leader. In these cases, nothing changed. The
    /// error lists the nodes with an older version, including stopped nodes.
    ///
    /// After [`Error::NoAnswer`], the upgrade may still happen. It is safe to retry the call.
    pub async fn upgrade_cluster(self) -> Result<UpgradeOutcome> {
        let done = request_upgrade(self.node.cluster()).await;
        audit::record_program_call(self.node.name(), "upgrade the cluster", &done);
        done
    }

    /// Reloads the files with cookies, HTTP tokens and certificates. A file may contain several secrets, one per line.
    /// The node presents the first secret and accepts all of them, so you can rotate a secret node by node while the
    /// old one is still valid. Existing sessions between nodes stay open, even if their cookie is no longer valid.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// node.admin().reload_secrets().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Secrets`]: a file is invalid. The node keeps all of its current secrets.
    pub async fn reload_secrets(self) -> Result<SecretsReloaded> {
        let node = self.node.clone();
        let reading = task::spawn_blocking_io(move || node.config().read_secrets(Reading::Reload));
        let read = reading.await.map_err(|err| Error::Secrets(err.to_string()))?;
        let (secrets, warnings) = read.map_err(|err| {
            Error::Secrets(err.problems().iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
        })?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(self.node.secrets().replace(secrets))
    }
}

async fn request_upgrade(cluster: &ClusterClient) -> Result<UpgradeOutcome> {
    let snapshot = cluster.snapshot().ok_or(AskError::NoPlan)?;
    // An older leader would accept the request without raising the version to this node's.
    let older = snapshot.members_before(Release::CURRENT);
    if !older.is_empty() {
        return Err(AskError::OlderNodes(older).into());
    }

    let (version, changed) = match cluster.request_leader(ClusterRequest::Upgrade, UPGRADE_WITHIN).await? {
        ClusterReply::SettingApplied { version, changed } => (version, changed),
        other => return Err(unexpected_response(&other)),
    };

    // The leader also responds if an older node has joined first, so the snapshot says what was reached.
    let reached = cluster.snapshot_from(version, UPGRADE_WITHIN).await?;
    if reached.is_at(Release::CURRENT) {
        if !version::has_consent(cluster.runtime().configuration().view().configuration()) {
            let (key, value) = version::consent();
            cluster.runtime().configure_reserved(key, value, STORE_WITHIN).await?;
        }
    } else if !changed {
        return Err(AskError::OlderNodes(reached.members_before(Release::CURRENT)).into());
    }
    Ok(UpgradeOutcome { format: Format::NEWEST, version, changed })
}
