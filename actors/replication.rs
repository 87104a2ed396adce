//! The replicas on this node, and how the replicas of one partition stay up to date.
//!
//! ```text
//!  PartitionManager ─ snapshots ─▶ Replication ─ perform ─┬─▶ leadership: LocalReplica ─▶ ReplicaLog, Primary (core)
//!  PartitionWorker ── WorkerLog ─▶      │  ▲              ├─▶ store: journal, copies.redb
//!  other nodes ◀── frames, state snapshots ┘              └─▶ transfer: other nodes
//! ```
//!
//! | Part | Its state | Its files |
//! |---|---|---|
//! | [`store`] | [`Disk`]: queued changes, journal, failure | records, journal, trimming, loading |
//! | [`transfer`] | messages for each node, running and waiting [`Transfers`] | peer queue, frames, schedule, compress, listing |
//! | [`leadership`] | [`LocalReplica`]: log, state, primary | local replica, in-sync updates, state |
//! | [`capacity_guard`] | [`CapacityGuard`]: last measurement, write gate | [`reclaiming`] frees room |
//! | [`damage`] | [`DamageReports`], attempts, progress of the scrub | fetching, giving up, reports, scrub |
//! | [`peers`] | [`Peers`]: the connections | [`questions`] answers them |
//!
//! [`shared`] connects them. This file starts everything and applies the snapshots. `Replication` belongs to the node and
//! not to the actors that use it. So a restarted worker or manager finds the same replicas, with the same store ids.

mod capacity_guard;
mod comparison;
mod completeness;
mod damage;
mod leadership;
mod legacy;
mod peers;
pub mod phases;
mod questions;
mod reclaiming;
mod replica;
mod replica_table;
mod shared;
mod stalled_disks;
mod state_parts;
mod store;
pub(crate) mod transfer;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tumen_core::cluster::departures::Departures;
use tumen_core::cluster::mark::Mark;
use tumen_core::cluster::member::Member;
use tumen_core::cluster::recovery::{HeldReplica, Lineage};
use tumen_core::cluster::release::Release;
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::ids::{GroupId, Kind, PartitionId};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{Config, Phase};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use self::capacity_guard::CapacityGuard;
use self::comparison::Comparisons;
pub use self::damage::RepairStats;
use self::damage::reports::DamageReports;
pub(crate) use self::damage::reports::{ClusterDamage, DamageReport};
use self::leadership::in_sync_updates::InSyncUpdateQueue;
pub(crate) use self::leadership::worker_log::LockedLog;
pub use self::leadership::worker_log::{RunningRequest, WorkerLog};
use self::peers::Peers;
use self::phases::{MODES, PhaseStats, ReplicationStats};
use self::questions::ReplicaRequestHandler;
use self::replica::{Freshness, LocalReplica, ReplicaActions};
use self::replica_table::ReplicaTable;
use self::shared::Shared;
pub use self::shared::{EpochReleaser, InSyncUpdateSender, Replication};
use self::stalled_disks::StalledDisks;
pub use self::store::loading::{LoadError, LoadedReplicas};
pub use self::store::offline;
use self::store::{Disk, TableUpkeep};
pub use self::transfer::compress::CompressionStats;
use self::transfer::peer_queue::PeerQueues;
use self::transfer::schedule::Transfers;
pub use self::transfer::schedule::{Pace, TransferEvent};
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::lease_guard::LeaseGuard;
use crate::task;
use crate::transport::{Service, Transport};
use crate::upkeep;

/// Interval at which expired client sessions are removed.
const EXPIRE_EVERY: Duration = Duration::from_secs(1);
/// Maximum time for serialising the states of all replicas together.
const EXPORT_WITHIN: Duration = Duration::from_secs(30);

/// State of this node's replicas, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// State of each replica.
    pub replicas: Vec<ReplicaStatus>,
    /// Number of replicas that were found damaged on disk since the node started. The other replicas restore them.
    pub replicas_rebuilt: u64,
    /// Reason why the disk accepts no further writes, if that has happened.
    pub disk_failed: Option<String>,
}

/// State of one replica, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Partition of the replica.
    pub partition: PartitionId,
    /// Phase of this node as primary, if it is the primary.
    pub phase: Option<Phase>,
}

impl Replication {
    /// Continues with these replicas and serves the requests of other nodes immediately.
    pub fn new(
        config: Config,
        pace: Pace,
        clock: Clock,
        lease_guard: LeaseGuard,
        invariant_monitor: InvariantMonitor,
        transport: Transport,
        loaded: LoadedReplicas,
    ) -> Self {
        let LoadedReplicas { disk, replicas, cluster, replicated_kinds, budget } = loaded;
        let me = transport.local().node.clone();
        let has_disk = disk.is_some();
        let shared = Shared {
            transfers: Transfers::new(clock.now(), me.clone(), pace),
            replicas: ReplicaTable::new(
                me.clone(),
                clock,
                config,
                replicated_kinds,
                has_disk,
                replicas,
                cluster,
            ),
            stalled_disks: StalledDisks::new(me.clone()),
            peers: Peers::new(transport.clone()),
            me,
            clock,
            lease_guard,
            transport,
            invariant_monitor,
            disk: disk.map(Arc::new),
            peer_queues: PeerQueues::default(),
            in_sync_updates: InSyncUpdateQueue::default(),
            epoch_releaser: OnceLock::new(),
            departures: RwLock::default(),
            floors: Mutex::default(),
            kept_copies: transfer::kept::KeptCopies::default(),
            capacity: CapacityGuard::new(budget),
            newest_snapshot: arc_swap::ArcSwapOption::default(),
            damage: DamageReports::default(),
            phase_stats: PhaseStats::new(),
            comparisons: Comparisons::default(),
            repairs: damage::Repairs::default(),
            has_caught_up: false.into(),
            stopping: CancellationToken::new(),
        };
        let replication = Self { shared: Arc::new(shared) };
        let transport = &replication.shared.transport;
        transport.serve(Service::Replication, Arc::new(replication.clone()));
        transport.serve_bulk(Service::Handover, Arc::new(replication.clone()));
        transport.serve(Service::Handover, Arc::new(ReplicaRequestHandler::new(replication.clone())));
        replication
    }

    /// Starts the tasks that run timers, send steps to the leader, and write to disk. They end with [`Self::stop`].
    pub fn start(&self, update_sender: InSyncUpdateSender, epoch_releaser: EpochReleaser) {
        if !self.has_replicated_kinds() || self.shared.epoch_releaser.set(epoch_releaser).is_err() {
            return;
        }
        let this = self.clone();
        self.spawn(async move { this.run_timers().await });
        let this = self.clone();
        self.spawn(async move { this.run_in_sync_updates(update_sender).await });
        // The next three tasks watch for the stop themselves, because a write must not be cancelled halfway.
        let this = self.clone();
        task::spawn(async move { this.run_reclaiming().await });
        let Some(disk) = &self.shared.disk else { return };
        let handles = || (self.clone(), Arc::clone(disk));
        let (this, disk) = handles();
        task::spawn(async move { this.run_disk_writer(disk).await });
        let (this, disk) = handles();
        task::spawn(async move {
            if let Err(error) = disk.run_trimming(&this.shared.replicas, &this.shared.stopping).await {
                this.handle_disk_failed(&disk, &error);
            }
        });
        let (this, disk) = handles();
        self.spawn(async move {
            TableUpkeep::new(&disk, &this.shared.replicas, &this.shared.capacity).run_checkpoints().await;
        });
        for len_max in [store::SMALL_MERGE_LEN, u64::MAX] {
            let (this, disk) = handles();
            self.spawn(async move {
                let tables = TableUpkeep::new(&disk, &this.shared.replicas, &this.shared.capacity);
                let error = tables.run_merges(len_max).await;
                this.handle_disk_failed(&disk, &error);
            });
        }
        let this = self.clone();
        self.spawn(async move { this.run_repairs().await });
        let (this, disk) = handles();
        self.spawn(async move { this.run_state_writer(disk).await });
    }

    /// Ends all tasks.
    pub fn stop(&self) {
        self.shared.stopping.cancel();
        self.shared.disk.iter().for_each(|disk| disk.files.close());
    }

    /// Applies a new snapshot to the replicas. This must happen before any other component acts on the snapshot, so
    /// that a deposed primary sends nothing further.
    pub fn handle_snapshot(&self, snapshot: &Arc<Snapshot>) {
        self.shared.replicas.kinds().common_encoding().handle_snapshot(snapshot);
        let has_disk = |member: &Member| member.info.weight == 0 || !member.info.shows(Mark::InMemory);
        self.shared
            .disk
            .iter()
            .for_each(|disk| disk.files.set_lifts_limit(snapshot.members.iter().all(has_disk)));
        self.shared.newest_snapshot.store(Some(Arc::clone(snapshot)));
        self.shared.transfers.set_all_read_frames(snapshot.oldest_release() >= Release::V0_1_1);
        if !self.has_replicated_kinds() {
            return;
        }
        self.shared.replicas.handle_generation(snapshot.generation);
        self.shared.stalled_disks.follow_snapshot(snapshot);
        self.handle_cluster(snapshot);
        self.handle_own_status(snapshot);
        self.cluster_kinds().handle_snapshot(snapshot);
        let numbering = self.cluster_kinds().numbering();
        if let Some(disk) = &self.shared.disk {
            disk.store_snapshot(snapshot, numbering.as_ref(), &self.shared.me, self.cluster_kinds());
        }
        let now = self.now();
        self.update_floors();
        let leaving = self.departures().leaving(snapshot);
        let mut unneeded = Vec::new();
        let index = snapshot.member_index(self.shared.me.as_str()).map(|at| at as u32);
        for (partition, assignment) in snapshot.partitions() {
            if !snapshot.has_log(partition, numbering.as_ref()) {
                continue;
            }
            let wanted = index.is_some_and(|me| assignment.copies.contains(&me));
            if !wanted && !assignment.is_in_sync(&self.shared.me) {
                unneeded.push(partition);
            }
            let Some(replica) = self.replica(partition) else { continue };
            let mut out = ReplicaActions::default();
            replica.handle_record(now, assignment.record(), &mut out);
            let (wanted, gone) = self.shared.stalled_disks.wanted_and_unavailable(
                &self.shared.replicas,
                snapshot,
                partition,
                assignment,
            );
            replica.handle_assignment(now, wanted, gone, &mut out);
            replica.handle_leaving(now, &leaving, &mut out);
            replica.handle_replication(now, snapshot, &mut out);
            self.perform(&replica, out);
        }
        let nodes = u32::try_from(snapshot.members.len()).unwrap_or(u32::MAX);
        self.start_transfers(self.shared.transfers.handle_members(now, nodes));
        self.drop_unneeded_transfers();
        self.handle_modes(snapshot);
        unneeded.retain(|partition| self.replica(*partition).is_some());
        *self.shared.replicas.unneeded() = unneeded;
    }

    /// This node left its cluster: deletes all replicas.
    pub fn handle_left(&self) {
        // The former cluster's nodes may still send messages. They are ignored from now on.
        self.shared.replicas.handle_generation_left();
        self.delete_all_replicas();
        self.shared.in_sync_updates.handle_left();
        self.cluster_kinds().handle_left();
        *self.shared.replicas.cluster() = None;
    }

    /// A snapshot names this node's cluster. Replicas of another cluster are set aside.
    fn handle_cluster(&self, snapshot: &Snapshot) {
        let Some(disk) = &self.shared.disk else { return };
        let mut known = self.shared.replicas.cluster();
        if let Some(other) = known.filter(|known| *known != snapshot.cluster) {
            tracing::warn!(
                former = %other, cluster = %snapshot.cluster,
                "replicas on this node belong to another cluster, setting them aside"
            );
            if !self.set_foreign_replicas_aside(disk) {
                return;
            }
            self.delete_all_replicas();
        }
        if known.replace(snapshot.cluster) != Some(snapshot.cluster) {
            disk.store_cluster(snapshot.cluster);
        }
    }

    /// A snapshot sets the modes of the groups. From then on replicas that were read from disk answer requests.
    fn handle_modes(&self, snapshot: &Snapshot) {
        self.shared.replicas.set_modes(snapshot);
        for replica in self.replicas() {
            let Some(group) = snapshot.group(replica.partition.group) else { continue };
            let Some(epoch) = snapshot.epoch_of(replica.partition) else { continue };
            self.drive(&replica, |out| replica.set_mode(snapshot.generation, epoch, group.spec.mode, out));
        }
        self.shared.replicas.confirm();
    }

    fn delete_all_replicas(&self) {
        for replica in self.replicas() {
            let fence = replica.primary_status().borrow().fence;
            if let Some(fence) = fence {
                replica.step_down(&fence, &mut ReplicaActions::default());
            }
            self.delete_replica(replica.partition);
        }
    }

    /// Nodes stop or leave on purpose, or have returned.
    pub fn handle_departures(&self, departures: Departures, snapshot: Option<&Snapshot>) {
        let leaving = snapshot.map(|snapshot| departures.leaving(snapshot)).unwrap_or_default();
        *self.shared.departures.write() = departures;
        for replica in self.replicas() {
            self.drive(&replica, |out| replica.handle_leaving(self.now(), &leaving, out));
        }
    }

    /// Answers a message from the committed state of any replica. Also returns the replica's position, and the time
    /// since that was certainly the newest committed state (`None`: it never was).
    pub fn query(
        &self,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> (Reply, LogPosition, Option<Duration>) {
        let Some(replica) = self.replica(partition) else {
            let why = format!("this node has no replica of {partition}");
            return (Err(CallError::NoPartition(why)), LogPosition::ZERO, None);
        };
        let read_at = self.now();
        let (reply, position, freshness) =
            replica.query(read_at, message, body, self.shared.lease_guard.restore_pause());
        if !self.write_journal([&replica]) {
            return (Err(CallError::NotReady), position, None);
        }
        // The value is taken first and its age computed afterwards. So a process that froze in between notices that the
        // value is old or that the lease has expired.
        let age = match freshness {
            Freshness::Primary => self.shared.lease_guard.age_of(read_at),
            Freshness::Unknown => None,
            Freshness::ConfirmedAt(at) => Some(self.now().since(at)),
        };
        (reply, position, age)
    }

    /// The table of this node's replica, if reading it may wait for the disk.
    pub(crate) fn table_with_files(&self, partition: PartitionId) -> Option<crate::table::Table> {
        self.shared.disk.as_ref()?;
        Some(self.replica(partition)?.table()).filter(|table| table.read().has_files())
    }

    /// All replicas on this node, and the state of its disk.
    pub fn status(&self) -> Status {
        let status = |replica: Arc<LocalReplica>| ReplicaStatus {
            partition: replica.partition,
            phase: replica.primary_status().borrow().phase,
        };
        let failed = self.shared.disk.as_ref().and_then(|disk| disk.failed());
        Status {
            replicas: self.replicas().into_iter().map(status).collect(),
            replicas_rebuilt: self
                .shared
                .disk
                .as_ref()
                .map_or(0, |disk| disk.rebuilt.load(Ordering::Relaxed)),
            disk_failed: failed.map(ToString::to_string),
        }
    }

    /// Figures of the replicas here, by mode, in the order of [`MODES`].
    pub fn stats(&self) -> [ReplicationStats; MODES.len()] {
        let mut stats = [ReplicationStats::default(); MODES.len()];
        for replica in self.replicas() {
            replica.add_to_stats(&mut stats);
        }
        self.shared.phase_stats.add_to(&mut stats);
        stats
    }

    /// Maximum number of a partition's entries that may wait for W replicas. Further writes are refused as overloaded.
    /// In `async` a crash of this node loses at most this many entries of each partition that it leads.
    pub fn lag_max(&self) -> u64 {
        self.shared.replicas.config().pending_entries_max
    }

    /// Contents of each replica on this node, by partition.
    pub fn replica_contents(&self) -> Vec<HeldReplica> {
        self.replicas().iter().map(|replica| replica.contents()).collect()
    }

    /// Cluster and generation of the replicas that were read from disk. `None`: there are none, or no primary has ever
    /// contacted them.
    pub fn lineage(&self) -> Option<Lineage> {
        let cluster = (*self.shared.replicas.cluster())?;
        let generation = self.replicas().iter().map(|replica| replica.generation()).max()?;
        Some(Lineage { cluster, generation })
    }

    /// Returns the state of each replica of the users' partitions on this node, for each kind that merges, with all
    /// committed entries applied. Empty states are left out. Callers use this once the node no longer replies in the
    /// former cluster, and before they delete its replicas.
    /// [`Router::transfer_states`](crate::partitions::Router::transfer_states) then has the states merged into the next
    /// cluster.
    ///
    /// A replica that can't serialise its state is left out, with a warning in the log. So are replicas that aren't
    /// finished after 30 s. All states are in memory at the same time, each once.
    pub async fn export_states(&self) -> Vec<(PartitionId, Kind, Bytes)> {
        let mut states = Vec::new();
        if !self.shared.replicas.kinds().of(GroupId::Users).any_can_merge() {
            return states;
        }
        let deadline = Instant::now() + EXPORT_WITHIN;
        for replica in self.replicas() {
            let partition = replica.partition;
            if partition.group != GroupId::Users {
                continue;
            }
            let exported = Arc::clone(&replica);
            let exporting = task::spawn_blocking(move || exported.export_states());
            let exported_states = match tokio::time::timeout_at(deadline, exporting).await {
                Ok(Ok(Ok(exported_states))) => exported_states,
                Ok(Ok(Err(why))) => {
                    tracing::warn!(
                        %partition, error = %why,
                        "replica is broken, its state is not transferred to the joined cluster"
                    );
                    continue;
                }
                Ok(Err(why)) => {
                    tracing::warn!(
                        %partition, error = %why,
                        "reading a replica failed, its state is not transferred to the joined cluster"
                    );
                    continue;
                }
                Err(_) => {
                    tracing::warn!(
                        %partition,
                        "reading a replica took too long, its state is not transferred to the joined cluster"
                    );
                    continue;
                }
            };
            for (kind, state) in exported_states {
                match state {
                    Ok(state) => states.push((partition, kind, state)),
                    Err(why) => {
                        tracing::warn!(
                            %partition, %kind, error = %why,
                            "state cannot be exported, it is not transferred to the joined cluster"
                        );
                    }
                }
            }
        }
        states
    }

    async fn run_timers(&self) {
        let mut ticks = upkeep::Ticks::every(self.shared.replicas.config().retry_every);
        let mut expired = self.now();
        loop {
            ticks.tick().await;
            let now = self.now();
            let expires = now.since(expired) >= EXPIRE_EVERY;
            let disk_lags = self.shared.disk.as_deref().is_some_and(Disk::check_lag);
            self.apply_stalled_disks();
            for replica in self.replicas() {
                let mut out = ReplicaActions::default();
                self.run_replica_timers(now, &replica, disk_lags, &mut out);
                if expires {
                    // The mark of a restore is a session.
                    if !self.shared.lease_guard.restore_pause().blocks_calls() {
                        replica.expire_sessions(now, &mut out);
                    }
                    self.repeat_release(&replica);
                }
                self.perform(&replica, out);
            }
            if expires {
                self.shared.kept_copies.expire(&self.shared.replicas, now);
                self.drop_unneeded_transfers();
                expired = now;
            }
        }
    }
}
