//! Settings that the whole cluster shares: changes at run time, and comparison with the settings with which this node was
//! started.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use tumen_actors::node::{ConfigFailure, NotReady};
use tumen_core::cluster::configuration::settings::{ClusterSetting, Difference, DifferenceKind, Lowered};
use tumen_core::cluster::configuration::{Json, Key};
use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::placement::snapshot::{GroupPlan, Mode, Snapshot};
use tumen_core::partitions::replication::PartitionState;
use tumen_core::reserved::ConfigKey;
use tumen_core::{GroupId, PartitionId, Version};

use crate::config::Config;
use crate::error::{Error, Result};
use crate::node::membership::cluster_client::{ClusterClient, unexpected_response};
use crate::node::topics::subscription::{AssignmentsUpdated, Subscription};

/// Maximum time in which the leader must have a setting applied by every member.
pub(crate) const SET_WITHIN: Duration = Duration::from_secs(25);
/// Maximum time for the partitions to open in a new mode after that. A partition that does not open acknowledges no writes.
const OPEN_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time until a majority knows that a guarantee was lowered.
const STORE_WITHIN: Duration = Duration::from_secs(5);
/// Interval between two checks whether a partition has opened.
const POLL_EVERY: Duration = Duration::from_millis(20);
/// Maximum number of partitions that are checked concurrently.
const CONCURRENT_REPORTS: usize = 64;

/// Result of [`Admin::set_cluster_setting`](crate::node::Admin::set_cluster_setting).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettingChanged {
    /// Version of the current snapshot, which contains the new value.
    pub version: Version,
    /// `true` if the setting had a different value before.
    pub changed: bool,
}

/// The part of a node that changes the cluster's settings, and compares them with its own. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterSettings {
    cluster: ClusterClient,
    config: Arc<Config>,
}

impl ClusterSettings {
    pub(crate) const fn new(cluster: ClusterClient, config: Arc<Config>) -> Self {
        Self { cluster, config }
    }

    pub(crate) async fn change_setting(&self, setting: ClusterSetting) -> Result<SettingChanged> {
        setting.validate().map_err(AskError::from)?;

        if setting == ClusterSetting::Mode(Mode::Async) {
            self.keep_async_through_upgrade().await?;
        }

        let reopens_partitions = matches!(setting, ClusterSetting::Mode(_));
        let (before, after) = self.lowered_before_and_after(&setting);
        if after.mode > before.mode || after.replication > before.replication {
            // This happens before the guarantee is lowered. Otherwise nodes that were started with the old value would be
            // not ready for a moment.
            self.store_lowered(&after).await?;
        }

        match self.cluster.request_leader(ClusterRequest::ChangeSetting(setting), SET_WITHIN).await? {
            ClusterReply::SettingApplied { version, changed } => {
                if (after.mode < before.mode || after.replication < before.replication)
                    && let Err(error) = self.store_lowered(&after).await
                {
                    tracing::debug!(%error, "record of the lower setting not removed, it has no effect");
                }
                if reopens_partitions {
                    self.wait_until_open(version).await;
                }
                Ok(SettingChanged { version, changed })
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Records the choice of `async` in a cluster whose upgrade would otherwise take that mode for the old default.
    async fn keep_async_through_upgrade(&self) -> Result<()> {
        if self.cluster.snapshot().is_none_or(|snapshot| snapshot.is_at(Release::V0_2_0)) {
            return Ok(());
        }
        let key = Key::new(ConfigKey::AsyncChosen.name()).map_err(ConfigFailure::from)?;
        let json = Json::new("true").map_err(ConfigFailure::from)?;
        self.cluster.runtime().configure_reserved(key, json, STORE_WITHIN).await?;
        Ok(())
    }

    pub(crate) fn differences(&self) -> Vec<Difference> {
        self.cluster.snapshot().map(|snapshot| self.differences_to(&snapshot)).unwrap_or_default()
    }

    fn differences_to(&self, snapshot: &Snapshot) -> Vec<Difference> {
        let mut differences = self.config.started_with().differences(&snapshot.users().spec, &self.lowered());
        differences.extend(self.config.lease_difference(self.lease_under(snapshot)));
        differences
    }

    /// The runtime may not have applied the snapshot yet.
    pub(crate) fn lease_under(&self, snapshot: &Snapshot) -> lease::Setting {
        self.cluster.runtime().lease_setting().under(snapshot)
    }

    /// Returns the guarantees that an operator has lowered, as far as this node knows.
    fn lowered(&self) -> Lowered {
        Lowered::of(self.cluster.runtime().configuration().view().configuration())
    }

    /// Returns the lowered guarantees before and after a change of this setting.
    fn lowered_before_and_after(&self, setting: &ClusterSetting) -> (Lowered, Lowered) {
        let before = self.lowered();
        let after = self.cluster.snapshot().map(|snapshot| before.after(&snapshot.users().spec, setting));
        (before, after.unwrap_or(before))
    }

    async fn store_lowered(&self, lowered: &Lowered) -> Result<()> {
        let key = Key::new(Lowered::KEY).map_err(ConfigFailure::from)?;
        let json = serde_json::to_string(lowered).map_err(Error::failed)?;
        let json = Json::new(&json).map_err(ConfigFailure::from)?;
        self.cluster.runtime().configure_reserved(key, json, STORE_WITHIN).await?;
        Ok(())
    }

    /// Returns a reason for not being ready if this node was started with a stronger guarantee than the cluster gives. The
    /// node works nevertheless. The reason warns operators before they rely on the guarantee.
    pub(crate) fn weaker_guarantee(&self) -> Option<NotReady> {
        let weaker = |difference: &Difference| difference.kind == DifferenceKind::Stronger;
        let difference = self.differences().into_iter().find(weaker)?;
        Some(NotReady::PromisesLess(difference.to_string()))
    }

    /// Returns the configuration of this node with the present settings of the cluster.
    #[cfg(feature = "http")]
    pub(crate) fn effective_config(&self) -> Config {
        let mut config = Config::clone(&self.config);
        if let Some(snapshot) = self.cluster.snapshot() {
            let spec = &snapshot.users().spec;
            config.partitions = spec.partitions;
            config.partitioner = spec.partitioner.clone();
            config.replication = spec.replication;
            config.strategy.clone_from(&spec.strategy);
            config.mode = spec.mode;
            config.lease = self.lease_under(&snapshot).length;
        }
        config
    }

    /// Waits until each replicated partition is open in the epoch of this snapshot or a later one. A partition in mode
    /// `strong` opens once a majority of the replicas has stored all acknowledged writes on disk.
    async fn wait_until_open(&self, version: Version) {
        let deadline = Instant::now() + OPEN_WITHIN;
        while self.cluster.runtime().snapshots().version() < version && Instant::now() < deadline {
            tokio::time::sleep(POLL_EVERY).await;
        }
        let Some(snapshot) = self.cluster.snapshot() else { return };
        let replicated = |group: &GroupId| snapshot.group(*group).is_some_and(is_replicated);
        let partitions: Vec<PartitionId> = snapshot
            .partitions()
            .map(|(partition, _)| partition)
            .filter(|id| replicated(&id.group))
            .collect();
        let opening = partitions.into_iter().map(|partition| async move {
            while Instant::now() < deadline && !self.is_open(partition).await {
                tokio::time::sleep(POLL_EVERY).await;
            }
        });
        stream::iter(opening).buffer_unordered(CONCURRENT_REPORTS).collect::<()>().await;
    }

    async fn is_open(&self, partition: PartitionId) -> bool {
        let state = self.cluster.report(partition).await.map(|report| report.state);
        // A lost partition waits for an operator.
        matches!(state, Some(PartitionState::Serving | PartitionState::Stalled | PartitionState::Lost))
    }
}

const fn is_replicated(group: &GroupPlan) -> bool {
    group.spec.replicated
}

/// Logs each change of a setting, and each setting with which this node was started differently. The node shuts down if
/// it cannot take part in the cluster with its own settings.
pub(crate) async fn watch_settings(
    settings: ClusterSettings,
    mut snapshots: Subscription<AssignmentsUpdated>,
) {
    let mut known = None;
    let mut differing = Vec::new();
    while let Some(AssignmentsUpdated { snapshot, .. }) = snapshots.next().await {
        let spec = snapshot.users().spec.clone();
        if let Some(before) = known.replace(spec.clone()) {
            let changed = [
                ("mode", before.mode.to_string(), spec.mode.to_string()),
                ("replication", before.replication.to_string(), spec.replication.to_string()),
                ("strategy", before.strategy, spec.strategy),
            ];
            for (setting, from, to) in changed.iter().filter(|(_, from, to)| from != to) {
                tracing::info!(setting, from, to, version = %snapshot.version, "cluster setting changed");
            }
        }

        let differences = settings.differences_to(&snapshot);
        if differences == differing {
            continue;
        }

        for difference in &differences {
            tracing::warn!(setting = difference.setting, "{difference}");
        }
        if let Some(fixed) = differences.iter().find(|difference| difference.kind == DifferenceKind::Fixed) {
            return settings.cluster.runtime().fail(fixed.to_string()).await;
        }
        differing = differences;
    }
}
