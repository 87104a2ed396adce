//! Purges deleted data. Each node does so independently, for the partitions of which it has a replica.
//!
//! ```text
//!  the ends of the logs ─ running calls end ─▶ primaries erase stored replies ─ a write quorum has that ─▶ files are rewritten
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::store::set_aside;
use tumen_actors::{codec, task};
#[cfg(feature = "http")]
use tumen_core::NodeName;
use tumen_core::cluster::backup::restore::Confirm;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::CallError;
use tumen_core::partitions::session::erasure::{ERASE, Erase, Erased};
use tumen_core::{ConfigVersion, GroupId, PartitionId};

use super::leftovers::deleted_owners;
use crate::error::{Error, Result};
use crate::node::membership::cluster_client::ClusterClient;
#[cfg(feature = "http")]
use crate::node::membership::peer_query::PeerQuery;
use crate::node::workers::message_names::is_unknown_type;
use crate::node::workers::partition_client::PartitionClient;
#[cfg(feature = "http")]
use crate::reports::purge::ClusterPurge;
use crate::reports::purge::NodePurge;

#[cfg(feature = "http")]
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);
const ERASE_WITHIN: Duration = Duration::from_secs(15);
/// Number of primaries to which a node sends requests concurrently.
const CONCURRENCY: usize = 32;
/// Number of places that a node names as left.
const LEFT_MAX: usize = 32;

/// The part of a node that purges its data, and requests a purge from the other nodes. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Purges {
    cluster: ClusterClient,
    partitions: PartitionClient,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// A running purge may have passed what was deleted since, so each request leads to a further one.
    is_requested: bool,
    has_all_keys: bool,
    is_running: bool,
    /// The last result, and the partitions that it covers.
    last: Option<(NodePurge, BTreeSet<PartitionId>)>,
}

impl Purges {
    pub(crate) fn new(cluster: ClusterClient, partitions: PartitionClient) -> Self {
        Self { cluster, partitions, progress: Arc::default() }
    }

    /// Begins a purge on all nodes. See [`Erase::has_all_keys`].
    #[cfg(feature = "http")]
    pub(crate) async fn begin(&self, has_all_keys: bool) -> Result<ClusterPurge> {
        let query = if has_all_keys { PeerQuery::BEGIN_PURGE_WITH_ALL_KEYS } else { PeerQuery::BEGIN_PURGE };
        self.ask_all(query, &|| self.begin_here(has_all_keys)).await
    }

    /// Returns the last purge of all nodes.
    #[cfg(feature = "http")]
    pub(crate) async fn status(&self) -> Result<ClusterPurge> {
        self.ask_all(PeerQuery::LAST_PURGE, &|| self.own()).await
    }

    /// `here` responds for this node.
    #[cfg(feature = "http")]
    async fn ask_all(&self, query: PeerQuery, here: &(dyn Fn() -> NodePurge + Sync)) -> Result<ClusterPurge> {
        let mut nodes = BTreeSet::from_iter(self.cluster.live_nodes());
        // A node that has been down for long is no member, but may still be a voter.
        nodes.extend(self.cluster.runtime().voters());
        nodes.extend(self.cluster.require_snapshot()?.members.iter().map(|member| member.name().clone()));
        let asked: Vec<_> = nodes.iter().map(|node| self.ask(node, query, here)).collect();
        let responses = task::join_all(asked).await;
        Ok(ClusterPurge { nodes: nodes.iter().map(ToString::to_string).zip(responses).collect() })
    }

    #[cfg(feature = "http")]
    async fn ask(
        &self,
        node: &NodeName,
        query: PeerQuery,
        here: &(dyn Fn() -> NodePurge + Sync),
    ) -> NodePurge {
        if node == self.cluster.own_name() {
            return here();
        }
        let response = self.cluster.ask_json(node, query, &[], RESPONSE_WITHIN).await;
        response.unwrap_or_else(|| not_purged("it did not answer, or runs a version before 0.1.7"))
    }

    /// Begins a purge on this node, and reports that it is running.
    pub(crate) fn begin_here(&self, has_all_keys: bool) -> NodePurge {
        let mut progress = self.progress.lock();
        progress.is_requested = true;
        progress.has_all_keys |= has_all_keys;
        if !std::mem::replace(&mut progress.is_running, true) {
            task::spawn(self.clone().run());
        }
        NodePurge { running: true, ..NodePurge::default() }
    }

    /// Returns the last purge of this node.
    pub(crate) fn own(&self) -> NodePurge {
        let progress = self.progress.lock();
        if progress.is_running {
            return NodePurge { running: true, ..NodePurge::default() };
        }
        let Some((report, covered)) = &progress.last else {
            return not_purged("it has finished no purge since its start");
        };
        let mut report = report.clone();
        if !self.cluster.runtime().replication().partitions().iter().all(|it| covered.contains(it)) {
            report.left.push("replicas that have arrived since the purge began".into());
        }
        report
    }

    async fn run(self) {
        while let Some(has_all_keys) = self.take_request() {
            let partitions = self.cluster.runtime().replication().partitions();
            let report = self.purge(&partitions, has_all_keys).await;
            tracing::info!(left = ?report.left, "purge of deleted data finished");
            self.progress.lock().last = Some((report, BTreeSet::from_iter(partitions)));
        }
    }

    fn take_request(&self) -> Option<bool> {
        let mut progress = self.progress.lock();
        progress.is_running = std::mem::take(&mut progress.is_requested);
        let has_all_keys = std::mem::take(&mut progress.has_all_keys);
        progress.is_running.then_some(has_all_keys)
    }

    async fn purge(&self, partitions: &[PartitionId], has_all_keys: bool) -> NodePurge {
        let mut report = NodePurge { left: self.set_aside().await, ..NodePurge::default() };
        let replication = self.cluster.runtime().replication();
        for kind in replication.cluster_kinds().unregistered() {
            report.left.push(format!("the changes of {kind}, which this program lacks"));
        }

        let starts = partitions.iter().map(|partition| (*partition, LogPosition::ZERO)).collect();
        let ends = self.erase_all(starts, has_all_keys, &mut report).await;
        let deleted = self.find_deleted_owners(partitions, &mut report).await;
        // A call in flight may still need its stored reply.
        tokio::time::sleep(self.partitions.call_options().within).await;

        // Later deletions don't count, or an application that keeps deleting could never be purged. This comes before the ends
        // of the logs are read, so the files lose every message that has finished by now.
        if !deleted.is_empty() {
            let remaining = self.find_deleted_owners(partitions, &mut report).await;
            report.left.extend(remaining.intersection(&deleted).map(|id| {
                format!(
                    "messages, effects or dead letters of the deleted entity {id:?}; let them finish, or drop them with `tumen \
                     entity delete KIND KEY --force --drop-messages`"
                )
            }));
        }
        let ends = self.erase_all(ends, has_all_keys, &mut report).await;
        report.left.extend(replication.purge_files(&ends).await);

        if report.left.len() > LEFT_MAX {
            let further = report.left.split_off(LEFT_MAX).len();
            report.left.push(format!("{further} further places"));
        }
        report
    }

    /// Returns the deleted entities that have messages in these partitions, and reports the partitions that can't tell.
    async fn find_deleted_owners(
        &self,
        partitions: &[PartitionId],
        report: &mut NodePurge,
    ) -> BTreeSet<String> {
        let mut deleted = BTreeSet::new();
        let of_users = Vec::from_iter(partitions.iter().copied().filter(|it| it.group == GroupId::Users));
        for chunk in of_users.chunks(CONCURRENCY) {
            let searches: Vec<_> = chunk.iter().map(|it| deleted_owners(&self.partitions, *it)).collect();
            for (partition, result) in chunk.iter().zip(task::join_all(searches).await) {
                match result {
                    Ok(found) => deleted.extend(found),
                    Err(err) => report.left.push(format!("the messages in {partition}: {err}")),
                }
            }
        }
        deleted
    }

    /// Erases the replies up to these positions. Returns the last positions of the logs in which that succeeded, and
    /// reports the rest.
    async fn erase_all(
        &self,
        through: BTreeMap<PartitionId, LogPosition>,
        has_all_keys: bool,
        report: &mut NodePurge,
    ) -> BTreeMap<PartitionId, LogPosition> {
        report.kept_replies = 0;
        report.kept_messages = 0;

        let mut ends = BTreeMap::new();
        for chunk in Vec::from_iter(through).chunks(CONCURRENCY) {
            let calls: Vec<_> = chunk
                .iter()
                .map(|&(partition, through)| self.erase(partition, Erase { through, has_all_keys }))
                .collect();
            let results = task::join_all(calls).await;
            for ((partition, _), result) in chunk.iter().zip(results) {
                match result {
                    Ok(erased) => {
                        report.kept_replies += erased.kept_replies;
                        report.kept_messages += erased.kept_messages;
                        ends.insert(*partition, erased.end);
                    }
                    Err(Error::Call(failure)) if is_unknown_type(&failure.clone().into()) => {
                        report.left.push(format!("{partition}: its primary runs a version before 0.1.7"));
                    }
                    Err(err) => report.left.push(format!("{partition}: {err}")),
                }
            }
        }
        ends
    }

    async fn erase(&self, partition: PartitionId, request: Erase) -> Result<Erased> {
        let options = CallOptions { within: ERASE_WITHIN, idempotent: true, ..CallOptions::default() };
        let router = self.cluster.runtime().router();
        let reply = router.call_partition(partition, ERASE, codec::encode(&request), options).await?;
        let erased: Erased = codec::decode(&reply, reply.len()).map_err(Error::failed)?;

        // A failover could bring the replies back.
        let LogPosition { epoch, sequence } = erased.end;
        let confirmed = self
            .partitions
            .confirm(partition, Confirm { version: ConfigVersion::ZERO, epoch, sequence })
            .await?;
        if confirmed == epoch { Ok(erased) } else { Err(CallError::Fenced { changed: true }.into()) }
    }

    /// Lists what this node has quarantined. It may be the last copy of some writes, so only an operator removes it.
    async fn set_aside(&self) -> Vec<String> {
        let Some(dir) = self.cluster.runtime().replication().data_dir().map(Path::to_owned) else {
            return Vec::new();
        };
        let Ok(Ok(entries)) = task::spawn_blocking_io(move || set_aside::list(&dir)).await else {
            return vec!["data that was set aside, which cannot be listed".into()];
        };
        entries
            .iter()
            .map(|it| format!("{}, which was set aside; see `tumen set-aside remove`", it.name))
            .collect()
    }
}

fn not_purged(reason: &str) -> NodePurge {
    NodePurge { left: vec![format!("all its files: {reason}")], ..NodePurge::default() }
}
