//! Brings the replicas of the partitions that this node leads up to date, and compares them, one partition at a time.
//!
//! ```text
//!  partition ─▶ replicas have the log up to its end ─▶ hold ─▶ the furthest position ─▶ hashes there ─▶ report
//!                 └ not in time: behind                   └ one was further: repeat
//! ```
//!
//! Writes continue during a comparison. The replicas only pause applying their logs for a moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tumen_core::ids::{GroupId, NodeName, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replica_check::{CopyReport, Found, PartitionReport, Report, pick_position};
use tumen_core::partitions::replication::Phase;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};

use super::anti_entropy::AntiEntropy;
use super::capacity_guard::CapacityGuard;
use super::damage::on_thread;
use super::driver::Driver;
use super::local_node::LocalNode;
use super::peers::Peers;
use super::perform::{Perform, drive_blocking};
use super::replica::LocalReplica;
use super::replica_table::ReplicaTable;
use super::store::storage::ReplicaStorage;
use crate::table::Table;
use crate::task;

/// Maximum wait for the replicas of a partition whose nodes are reachable.
const UP_TO_DATE_WITHIN: Duration = Duration::from_secs(30);
/// Interval at which the replicas are checked during that wait.
const UP_TO_DATE_POLL_EVERY: Duration = Duration::from_millis(20);
/// How long a replica freezes its state.
const HOLD_FOR: Duration = Duration::from_secs(4);
/// Maximum time until a replica reaches the position of the comparison. It is less than [`HOLD_FOR`].
const HASH_WITHIN: Duration = Duration::from_secs(2);
/// Interval at which a replica that hasn't reached the position yet is checked again.
const POLL_EVERY: Duration = Duration::from_millis(5);
/// Timeout for another node's response.
const REQUEST_WITHIN: Duration = Duration::from_secs(3);
/// Maximum wait for another node's report about all partitions that it leads.
const REPORT_WITHIN: Duration = Duration::from_secs(600);
/// The waits for a hash and for a report are a second longer for this many bytes that have to be read.
const HASHED_PER_SECOND: u64 = 4 << 20;
/// Number of times that a partition is compared if a replica was past the position.
const TRIES_MAX: u32 = 3;
/// Number of comparisons that may run or wait. Further ones are rejected.
const COMPARISONS_MAX: u32 = 4;

/// Comparisons of replicas that run or wait.
pub(super) struct Comparisons {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    peers: Arc<Peers>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    anti_entropy: Arc<AntiEntropy>,
    /// Held while replicas are compared, because a state can be frozen at only one position.
    lock: tokio::sync::Mutex<()>,
    /// Number of comparisons that run or wait.
    count: AtomicU32,
}

impl Comparisons {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        capacity: &Arc<CapacityGuard>,
        peers: &Arc<Peers>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
        anti_entropy: &Arc<AntiEntropy>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            capacity: Arc::clone(capacity),
            peers: Arc::clone(peers),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            anti_entropy: Arc::clone(anti_entropy),
            lock: tokio::sync::Mutex::default(),
            count: AtomicU32::default(),
        }
    }

    /// Compares the replicas of the users' partitions that this node leads, or of one partition, after bringing them up
    /// to date. It waits for other comparisons on this node, because only one runs at a time. `None`: too many wait
    /// already.
    pub(crate) async fn full_sync(&self, only: Option<PartitionId>) -> Option<Report> {
        let permit = self.take_permit()?;
        let _one_at_a_time = self.lock.lock().await;
        let mut report = Report::default();
        for replica in self.replicas.all().iter() {
            let users = replica.partition.group == GroupId::Users;
            if only.map_or(users, |only| only == replica.partition)
                && ReplicationProgress::of(replica).is_some()
            {
                report.partitions.extend(self.sync_partition(replica.partition).await);
            }
        }
        drop(permit);
        Some(report)
    }

    /// Runs [`Self::full_sync`] on all these nodes, each for the partitions that it leads. Also returns the nodes that
    /// did not respond.
    pub(crate) async fn full_sync_on(
        &self,
        nodes: &[NodeName],
        only: Option<PartitionId>,
    ) -> (Report, Vec<NodeName>) {
        // Other nodes store about as much as this one.
        let within =
            REPORT_WITHIN + Duration::from_secs(self.capacity.usage().stored.total() / HASHED_PER_SECOND);
        let reports = nodes.iter().map(|node| async move {
            if *node == self.local.me {
                return (node, self.full_sync(only).await);
            }
            let request = only.map_or(ReplicaRequest::FullSync, ReplicaRequest::SyncPartition);
            match self.peers.ask(node, request, within).await {
                Ok(ReplicaRequestReply::Report(report)) => (node, Some(report)),
                Ok(_) | Err(_) => (node, None),
            }
        });

        let mut all = Report::default();
        let mut silent = Vec::new();
        for (node, report) in task::join_all(reports).await {
            match report {
                Some(report) => all.merge(report),
                None => silent.push(node.clone()),
            }
        }
        (all, silent)
    }

    /// `None`: this node no longer leads the partition.
    async fn sync_partition(&self, partition: PartitionId) -> Option<PartitionReport> {
        // Clients read the state of the primary's workers, so the others are compared with that.
        let replica = self.replicas.get(partition)?;
        if partition.group == GroupId::Users {
            self.anti_entropy.follow_forks(&replica).await;
        }

        let late = self.bring_up_to_date(partition).await?;
        let mut tries = 0;
        loop {
            tries += 1;
            let Compared { report, passed } = self.compare(partition, &late).await?;
            if report.differs() {
                let fence = replica.sealed_fence();
                self.driver.drive(&replica, |out| replica.prompt_comparisons(self.local.now(), &fence, out));
            }
            if !passed || tries >= TRIES_MAX {
                return Some(report);
            }
        }
    }

    /// Waits until every replica has the log up to its present end. Returns the replicas that were late, with their
    /// last sequence.
    async fn bring_up_to_date(&self, partition: PartitionId) -> Option<Vec<(NodeName, u64)>> {
        let start = ReplicationProgress::of(&*self.replicas.get(partition)?)?;
        let deadline = self.local.now() + UP_TO_DATE_WITHIN;
        loop {
            let progress = ReplicationProgress::of(&*self.replicas.get(partition)?)
                .filter(|progress| progress.fence == start.fence)?;
            let late: Vec<_> =
                progress.acknowledged.into_iter().filter(|(_, acked)| *acked < start.log_end).collect();
            // An unreachable node isn't waited for.
            let is_catching_up = late.iter().any(|(node, _)| self.peers.is_connected(node));
            if !is_catching_up || self.local.now() >= deadline {
                return Some(late);
            }
            tokio::time::sleep(UP_TO_DATE_POLL_EVERY).await;
        }
    }

    /// Compares all replicas at one position.
    async fn compare(&self, partition: PartitionId, late: &[(NodeName, u64)]) -> Option<Compared> {
        let replica = self.replicas.get(partition)?;
        let progress = ReplicationProgress::of(&replica)?;
        let is_late = |node: &NodeName| late.iter().find(|(late, _)| late == node).map(|(_, acked)| *acked);
        let nodes: Vec<NodeName> = progress.acknowledged.into_iter().map(|(node, _)| node).collect();

        let up_to_date = nodes.iter().filter(|node| is_late(node).is_none());
        let holds = up_to_date.map(|node| async move {
            match self.peers.ask(node, ReplicaRequest::PauseApply(partition), REQUEST_WITHIN).await {
                Ok(ReplicaRequestReply::AppliedThrough(position)) => position,
                Ok(_) | Err(_) => None,
            }
        });
        let positions = task::join_all(holds).await;
        let own = self.hold_local_state(partition);
        // A partition without any usable replica must appear in the report too.
        let at = pick_position(positions.into_iter().flatten().chain(own)).unwrap_or(LogPosition::ZERO);

        // This sends them the commit index immediately.
        let now = self.local.now();
        let disk_lags = self.storage.check_lag();
        self.driver.drive(&replica, |out| self.driver.run_replica_timers(now, &replica, disk_lags, out));

        let within = time_to_hash(&replica);
        let hash_requests = nodes.iter().map(|node| async move {
            if !self.peers.is_connected(node) {
                return None;
            }
            if let Some(acked) = is_late(node) {
                return Some(Found::Behind(LogPosition::new(at.epoch, acked)));
            }
            match self.peers.ask(node, ReplicaRequest::Hash { partition, at }, within).await {
                Ok(ReplicaRequestReply::StateHash(found)) => Some(found),
                Ok(_) | Err(_) => None,
            }
        });
        let (own, others) = tokio::join!(self.hash_local_state(partition, at), task::join_all(hash_requests));

        let passed = others.iter().flatten().chain([&own]).any(|found| matches!(found, Found::Passed(_)));
        let hash = match own {
            Found::Hash(hash) => Some(hash),
            Found::Behind(_) | Found::Passed(_) | Found::Missing => None,
        };
        let reports = nodes.into_iter().zip(others);
        let report = |(node, found): (NodeName, Option<Found>)| {
            let differs = matches!(found, Some(Found::Hash(other)) if Some(other) != hash);
            let is_incomparable = differs && self.lacks_kind(&node, partition);
            CopyReport::of(node, at, hash, if is_incomparable { Some(Found::Missing) } else { found })
        };
        let reports = reports.map(report).collect();
        let primary = self.local.me.clone();
        let report = PartitionReport { partition, primary, position: at, hash, copies: reports };
        Some(Compared { report, passed })
    }

    /// Returns whether a node is missing a kind of this node. It then keeps that kind's changes as bytes, and so has another hash.
    fn lacks_kind(&self, node: &NodeName, partition: PartitionId) -> bool {
        let Some(snapshot) = self.local.newest_snapshot() else { return false };
        let Some(member) = snapshot.member(node.as_str()) else { return false };
        let mut kinds = self.replicas.kinds().of(partition.group).iter();
        let is_hosted = |kind: &str| member.info.hosted().any(|hosted| hosted == kind);
        partition.group == GroupId::Users && kinds.any(|kind| !is_hosted(kind.name.as_str()))
    }

    /// Briefly freezes a replica's state, and returns its position.
    pub(super) fn hold_local_state(&self, partition: PartitionId) -> Option<LogPosition> {
        let replica = self.replicas.get(partition)?;
        self.driver.drive(&replica, |out| replica.hold_state(self.local.now(), HOLD_FOR, out))
    }

    /// Returns the hash of a replica's state at the position at which it was frozen.
    pub(super) async fn hash_local_state(&self, partition: PartitionId, at: LogPosition) -> Found {
        let Some(replica) = self.replicas.get(partition) else { return Found::Missing };
        let deadline = self.local.now() + HASH_WITHIN;
        loop {
            let now = self.local.now();
            let hashing =
                drive_blocking(&self.driver, &replica, move |replica, out| replica.hash_at(now, at, out));
            let Ok(found) = hashing.await else { return Found::Missing };
            match found {
                Found::Behind(_) if self.local.now() < deadline => tokio::time::sleep(POLL_EVERY).await,
                Found::Hash(_) | Found::Missing => {
                    // Check the files too, because hashing reads neither indexes nor filters, and stops at the first
                    // damage.
                    let table = replica.table();
                    let is_intact =
                        on_thread(&table, Table::check_files).await.is_ok() && table.damage().is_none();
                    return if is_intact { found } else { Found::Missing };
                }
                found => return found,
            }
        }
    }

    /// `None`: too many wait already.
    fn take_permit(&self) -> Option<ComparisonPermit<'_>> {
        let before = self.count.fetch_add(1, Ordering::SeqCst);
        // If there are too many, dropping the permit undoes the increment.
        let permit = ComparisonPermit(&self.count);
        (before < COMPARISONS_MAX).then_some(permit)
    }
}

/// Maximum wait for the hash of a replica of the same size.
fn time_to_hash(replica: &LocalReplica) -> Duration {
    REQUEST_WITHIN + Duration::from_secs(replica.state_len() / HASHED_PER_SECOND)
}

/// A comparison that runs or waits.
struct ComparisonPermit<'a>(&'a AtomicU32);

impl Drop for ComparisonPermit<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Progress of a primary's replicas.
struct ReplicationProgress {
    /// Fence of the primary.
    fence: Fence,
    /// Last sequence of its log.
    log_end: u64,
    /// The other nodes that should have a replica, each with the last sequence that it acknowledged.
    acknowledged: Vec<(NodeName, u64)>,
}

impl ReplicationProgress {
    /// `None`: this node is not the primary, or does not serve.
    fn of(replica: &LocalReplica) -> Option<Self> {
        replica.read_primary(|logic| {
            (logic.phase() == Phase::Serving).then(|| Self {
                fence: *logic.fence(),
                log_end: logic.own_replica().last().sequence,
                acknowledged: logic.progress().map(|(node, acked)| (node.clone(), acked)).collect(),
            })
        })?
    }
}

/// The result of one try.
struct Compared {
    report: PartitionReport,
    /// True if a replica was past the position.
    passed: bool,
}
