//! The methods that [`Admin`](crate::Admin) and [`ClusterConfig`](crate::ClusterConfig) have taken over, so that programs which call them on the node still compile.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_core::cluster::configuration::settings::Difference;
use tumen_core::cluster::placement::drains::Progress;
use tumen_core::partitions::transfers::messages::Shown;

use crate::state::Imported;
use crate::{
    AcceptLossOutcome, ClusterSetting, ClusterState, ConfigEvent, ConfigValue, ConfigVersion, CreateOutcome,
    Epoch, ExpectedVersion, Format, GroupInfo, InvariantReport, Mode, Node, NodeName, Partition, PartitionId,
    PartitionStats, Preview, RebalanceOutcome, Recovered, ReplicaComparison, Replicas, RequestStats, Result,
    SecretsReloaded, SettingChanged, Subscription, Survey, SyncTask, TopicInfo, UpgradeOutcome, Version,
    WorkerRegistration,
};

impl Node {
    #[doc(hidden)]
    pub async fn set_cluster_setting(&self, setting: ClusterSetting) -> Result<SettingChanged> {
        self.admin().set_cluster_setting(setting).await
    }

    #[doc(hidden)]
    pub fn setting_differences(&self) -> Vec<Difference> {
        self.admin().setting_differences()
    }

    #[doc(hidden)]
    pub fn set_cluster_wide<T: Serialize>(
        &self,
        key: &str,
        value: T,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<T> {
        self.cluster_config().set(key, value)
    }

    #[doc(hidden)]
    pub fn compare_and_set_cluster_wide<T: Serialize>(
        &self,
        key: &str,
        expected: ExpectedVersion,
        value: T,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<T> {
        self.cluster_config().compare_and_set(key, expected, value)
    }

    #[doc(hidden)]
    pub fn delete_cluster_wide(
        &self,
        key: &str,
    ) -> impl Future<Output = Result<ConfigVersion>> + Send + use<> {
        self.cluster_config().delete(key)
    }

    #[doc(hidden)]
    pub fn get_cluster_wide<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>> {
        self.cluster_config().get(key)
    }

    #[doc(hidden)]
    pub fn config_value(&self, key: &str) -> Option<ConfigValue> {
        self.cluster_config().value(key)
    }

    #[doc(hidden)]
    pub fn config_values(&self, prefix: &str) -> Vec<(String, ConfigValue)> {
        self.cluster_config().values(prefix)
    }

    #[doc(hidden)]
    pub fn config_version(&self) -> ConfigVersion {
        self.cluster_config().version()
    }

    #[doc(hidden)]
    pub async fn await_cluster_wide(&self, version: ConfigVersion) -> Result<()> {
        self.cluster_config().wait_for(version).await
    }

    #[doc(hidden)]
    pub fn watch_cluster_wide(&self, prefix: impl Into<String>) -> Subscription<ConfigEvent> {
        self.cluster_config().watch(prefix)
    }

    #[doc(hidden)]
    pub async fn drain(&self) -> Result<Version> {
        self.admin().drain().await
    }

    #[doc(hidden)]
    pub async fn drain_node(&self, node: NodeName, leave: bool) -> Result<Version> {
        self.admin().drain_node(node, leave).await
    }

    #[doc(hidden)]
    pub async fn begin_drain(&self, node: &NodeName, leave: bool) -> Result<()> {
        self.admin().begin_drain(node, leave).await
    }

    #[doc(hidden)]
    pub async fn drain_progress(&self, node: &NodeName) -> Result<Progress> {
        self.admin().drain_progress(node).await
    }

    #[doc(hidden)]
    pub async fn undrain_node(&self, node: &NodeName) -> Result<bool> {
        self.admin().undrain_node(node).await
    }

    #[doc(hidden)]
    pub async fn set_weight(&self, node: &NodeName, weight: u32) -> Result<bool> {
        self.admin().set_weight(node, weight).await
    }

    #[doc(hidden)]
    pub fn found_without_missing(&self) -> bool {
        self.admin().found_without_missing()
    }

    #[doc(hidden)]
    pub fn join_other_cluster(&self) -> bool {
        self.admin().join_other_cluster()
    }

    #[doc(hidden)]
    pub fn groups(&self) -> Vec<GroupInfo> {
        self.admin().groups()
    }

    #[doc(hidden)]
    pub async fn reload_secrets(&self) -> Result<SecretsReloaded> {
        self.admin().reload_secrets().await
    }

    #[doc(hidden)]
    pub async fn create_partitions(&self) -> Result<CreateOutcome> {
        self.admin().create_partitions().await
    }

    #[doc(hidden)]
    pub async fn rebalance_partitions(&self) -> Result<RebalanceOutcome> {
        self.admin().rebalance_partitions().await
    }

    #[doc(hidden)]
    pub async fn preview(&self, add: u32, remove: Vec<NodeName>) -> Result<Preview> {
        self.admin().preview(add, remove).await
    }

    #[doc(hidden)]
    pub fn node_up(&self, address: &str) {
        self.admin().node_up(address);
    }

    #[doc(hidden)]
    pub fn set_seeds<S: AsRef<str>>(&self, seeds: impl IntoIterator<Item = S>) -> Result<()> {
        self.admin().set_seeds(seeds)
    }

    #[doc(hidden)]
    pub fn node_down(&self, node: &NodeName) {
        self.admin().node_down(node);
    }

    #[doc(hidden)]
    pub fn lost_partitions(&self) -> Vec<Partition> {
        self.admin().lost_partitions()
    }

    #[doc(hidden)]
    pub async fn accept_loss(&self, partition: PartitionId) -> Result<AcceptLossOutcome> {
        self.admin().accept_loss(partition).await
    }

    #[doc(hidden)]
    pub async fn move_child(&self, name: impl AsRef<[u8]>) -> Result<()> {
        self.admin().move_child(name).await
    }

    #[doc(hidden)]
    pub fn current_epoch(&self) -> Version {
        self.admin().current_epoch()
    }

    #[doc(hidden)]
    pub fn partition(&self, name: &str) -> Result<Partition> {
        self.admin().partition(name)
    }

    #[doc(hidden)]
    pub fn partitions_for_node(&self, node: &str) -> Result<Vec<Partition>> {
        self.admin().partitions_for_node(node)
    }

    #[doc(hidden)]
    pub fn list_partitions(&self) -> Vec<Partition> {
        self.admin().list_partitions()
    }

    #[doc(hidden)]
    pub fn partition_stats(&self) -> PartitionStats {
        self.admin().partition_stats()
    }

    #[doc(hidden)]
    pub fn get_replicas(&self, index: u32) -> Result<Replicas> {
        self.admin().get_replicas(index)
    }

    #[doc(hidden)]
    pub fn ledger(&self) -> RequestStats {
        self.admin().ledger()
    }

    #[doc(hidden)]
    pub fn invariants(&self) -> InvariantReport {
        self.admin().invariants()
    }

    #[doc(hidden)]
    pub fn replication_mode(&self) -> Mode {
        self.admin().replication_mode()
    }

    #[doc(hidden)]
    pub async fn survey_recovery(&self) -> Result<Survey> {
        self.admin().survey_recovery().await
    }

    #[doc(hidden)]
    pub async fn recover_cluster(&self, stopped: &BTreeSet<NodeName>, gives_up: bool) -> Result<Recovered> {
        self.admin().recover_cluster(stopped, gives_up).await
    }

    #[doc(hidden)]
    pub fn full_sync(&self) -> SyncTask {
        self.admin().full_sync()
    }

    #[doc(hidden)]
    pub async fn full_sync_everywhere(&self) -> Result<ReplicaComparison> {
        self.admin().full_sync_everywhere().await
    }

    #[doc(hidden)]
    pub async fn push_partition(&self, partition: PartitionId) -> Result<ReplicaComparison> {
        self.admin().push_partition(partition).await
    }

    #[doc(hidden)]
    pub async fn moves(&self) -> (Vec<Shown>, Vec<NodeName>) {
        self.admin().moves().await
    }

    #[doc(hidden)]
    pub fn topics(&self) -> Vec<TopicInfo> {
        self.admin().topics()
    }

    #[doc(hidden)]
    pub fn data_format(&self) -> Option<Format> {
        self.admin().data_format()
    }

    #[doc(hidden)]
    pub async fn upgrade_cluster(&self) -> Result<UpgradeOutcome> {
        self.admin().upgrade_cluster().await
    }

    #[doc(hidden)]
    pub async fn lookup_worker(
        &self,
        partition: PartitionId,
        epoch: Epoch,
        id: &str,
    ) -> Result<Option<WorkerRegistration>> {
        self.admin().lookup_worker(partition, epoch, id).await
    }

    #[doc(hidden)]
    pub async fn registered_workers(&self, partition: PartitionId) -> Result<Vec<WorkerRegistration>> {
        self.admin().registered_workers(partition).await
    }

    #[doc(hidden)]
    pub fn state(&self) -> ClusterState {
        self.admin().state()
    }

    #[doc(hidden)]
    pub async fn export_state(&self) -> Result<ClusterState> {
        self.admin().export_state().await
    }

    #[doc(hidden)]
    pub async fn import_state(&self, state: &ClusterState, overwrite: bool) -> Result<Imported> {
        self.admin().import_state(state, overwrite).await
    }
}
