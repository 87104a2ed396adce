//! The replicas on this node, and how the replicas of one partition stay up to date.
//!
//! ```text
//!  snapshots ─▶ Replication, Leadership ─┐                                            ┌─▶ ReplicaStorage: journal
//!  workers ───▶ WorkerLog ───────────────┼─▶ LocalReplica ─ ReplicaActions ─▶ Driver ─┼─▶ PeerQueues, StateSender
//!  other nodes ─▶ FrameReceiver ─────────┘                                            └─▶ the leader, callers
//! ```
//!
//! | Layer, from the lowest | Parts |
//! |---|---|
//! | what the node has | [`LocalNode`], [`ReplicaTable`], [`CapacityGuard`], [`Peers`], [`Transfers`], [`KeptCopies`], [`ReplicaStorage`] |
//! | the actions of replicas | [`PeerQueues`], [`StateSender`], [`Driver`] |
//! | disk | [`DiskWriter`], [`StateWriter`], [`Reclaimer`] |
//! | checks | [`Repairs`], [`AntiEntropy`], [`Comparisons`], [`Completeness`], [`TransferList`] |
//! | primaries and quorums | [`StalledDisks`], [`Floors`], [`Leadership`], [`UncountedReplicas`] |
//! | requests of other nodes | [`FrameReceiver`], [`StateReceiver`], [`ReplicaRequestHandler`] |
//!
//! No part knows [`Replication`].
//! This file starts everything and applies the snapshots. `Replication` belongs to the node and
//! not to the actors that use it. So a restarted worker or manager finds the same replicas, with the same store ids.

mod anti_entropy;
mod api;
mod capacity_guard;
mod comparison;
mod completeness;
mod damage;
mod driver;
mod leadership;
mod local_node;
mod peers;
mod perform;
pub mod phases;
mod questions;
mod reclaiming;
mod replica;
mod replica_table;
mod stalled_disks;
mod state_parts;
pub(crate) mod store;
mod stored_kinds;
pub(crate) mod transfer;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::membership::member::Member;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::replication::capacity::Resource;
use tumen_core::ids::PartitionId;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::replication::{Config, Phase};
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use self::anti_entropy::AntiEntropy;
pub(crate) use self::anti_entropy::{Fork, Inspection};
use self::capacity_guard::CapacityGuard;
use self::comparison::Comparisons;
use self::completeness::Completeness;
pub use self::damage::RepairStats;
use self::damage::Repairs;
pub(crate) use self::damage::reports::{ClusterDamage, DamageReport};
use self::driver::Driver;
pub use self::driver::{EpochReleaser, InSyncUpdateSender};
use self::leadership::Leadership;
use self::leadership::floor::Floors;
pub(crate) use self::leadership::state::FrozenState;
use self::leadership::uncounted::UncountedReplicas;
pub use self::leadership::worker_log::LockedLog;
use self::leadership::worker_log::LogServices;
pub(crate) use self::leadership::worker_log::OpenConsistentSnapshot;
pub use self::leadership::worker_log::{RunningRequest, WorkerLog};
use self::local_node::LocalNode;
use self::peers::Peers;
use self::perform::Perform;
use self::questions::ReplicaRequestHandler;
use self::reclaiming::Reclaimer;
pub(crate) use self::replica::KEYS_LEN_MAX;
pub use self::replica::NewKeys;
use self::replica::{Freshness, Queried, ReplicaActions};
pub(crate) use self::replica_table::ReplicaTable;
use self::stalled_disks::{Placement, StalledDisks};
use self::store::TableMaintenance;
pub use self::store::loading::{LoadError, LoadedReplicas};
pub use self::store::offline;
use self::store::states::StateWriter;
use self::store::storage::ReplicaStorage;
use self::store::writer::DiskWriter;
use self::transfer::StateSender;
pub use self::transfer::compress::CompressionStats;
use self::transfer::frame_receiver::FrameReceiver;
use self::transfer::kept::KeptCopies;
use self::transfer::listing::TransferList;
use self::transfer::peer_queue::PeerQueues;
use self::transfer::receiving::StateReceiver;
use self::transfer::schedule::Transfers;
pub use self::transfer::schedule::{Pace, TransferEvent};
use crate::calls::invariant_monitor::InvariantMonitor;
use crate::clock::Clock;
use crate::cluster::lease_guard::LeaseGuard;
use crate::opaque::Opaque;
use crate::overload::capacity::Usage;
use crate::transport::{Service, Transport};
use crate::{maintenance_timer, task};

/// Interval at which expired client sessions are removed.
const EXPIRE_EVERY: Duration = Duration::from_secs(1);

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

/// The replicas on this node. Cheap to clone.
#[derive(Clone)]
pub struct Replication {
    parts: Arc<Opaque<Parts>>,
}

/// Each part knows only parts that [`Replication::new`] creates before it.
struct Parts {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    capacity: Arc<CapacityGuard>,
    transfers: Arc<Transfers>,
    kept_copies: Arc<KeptCopies>,
    storage: Arc<ReplicaStorage>,
    state_sender: Arc<StateSender>,
    driver: Arc<Driver>,
    disk_writer: Arc<DiskWriter>,
    state_writer: Arc<StateWriter>,
    reclaimer: Reclaimer,
    repairs: Arc<Repairs>,
    anti_entropy: Arc<AntiEntropy>,
    comparisons: Arc<Comparisons>,
    completeness: Completeness,
    stalled_disks: Arc<StalledDisks>,
    floors: Arc<Floors>,
    leadership: Leadership,
    uncounted: UncountedReplicas,
    transfer_list: Arc<TransferList>,
}

impl std::fmt::Debug for Replication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replication").field("me", &self.parts.local.me).finish_non_exhaustive()
    }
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
        let local = Arc::new(LocalNode::new(transport.local().clone(), clock, lease_guard));
        let disk = disk.map(Arc::new);
        let transfers = Arc::new(Transfers::new(clock.now(), local.me.clone(), pace));
        let replicas = Arc::new(ReplicaTable::new(
            local.me.clone(),
            clock,
            config,
            replicated_kinds,
            disk.as_ref().map(|disk| disk.store.clone()),
            replicas,
            cluster,
        ));
        let capacity = Arc::new(CapacityGuard::new(budget));
        let peers = Arc::new(Peers::new(transport));
        let kept_copies = Arc::new(KeptCopies::default());

        let storage = Arc::new(ReplicaStorage::new(&local, &replicas, disk));
        let peer_queues = PeerQueues::new(&local, &replicas, &peers, &transfers, &storage);
        let state_sender = Arc::new(StateSender::new(&local, &replicas, &peers, &transfers, &kept_copies));
        let driver =
            Arc::new(Driver::new(&local, &replicas, &storage, &state_sender, peer_queues, invariant_monitor));

        let disk_writer = Arc::new(DiskWriter::new(&local, &replicas, &storage, &driver));
        let state_writer = Arc::new(StateWriter::new(&local, &replicas, &capacity, &storage, &driver));
        let reclaimer = Reclaimer::new(&local, &replicas, &capacity, &storage, &driver, &state_writer);
        let repairs = Arc::new(Repairs::new(&local, &replicas, &capacity, &peers, &storage, &state_writer));
        let anti_entropy = Arc::new(AntiEntropy::new(&local, &replicas, &peers, &storage, &driver));
        let comparisons = Arc::new(Comparisons::new(
            &local,
            &replicas,
            &capacity,
            &peers,
            &storage,
            &driver,
            &anti_entropy,
        ));
        let completeness = Completeness::new(&local, &replicas);
        let stalled_disks = Arc::new(StalledDisks::new(&local, &replicas, &driver));
        let floors = Arc::new(Floors::new(&local, &replicas));
        let log_services: Arc<Opaque<LogServices>> =
            Arc::new(LogServices::new(&local, &replicas, &capacity, &storage, &driver));
        let leadership =
            Leadership::new(&local, &replicas, &storage, &driver, &stalled_disks, &floors, &log_services);
        let uncounted = UncountedReplicas::new(&local, &replicas, &storage, &driver, &repairs);
        let transfer_list = Arc::new(TransferList::new(&local, &replicas, &peers, &transfers));

        let frame_receiver = Arc::new(FrameReceiver::new(&local, &replicas, &capacity, &storage, &driver));
        let state_receiver = Arc::new(StateReceiver::new(
            &local,
            &replicas,
            &capacity,
            &transfers,
            &kept_copies,
            &storage,
            &driver,
        ));
        let questions = Arc::new(ReplicaRequestHandler::new(
            &local,
            &repairs,
            &anti_entropy,
            &comparisons,
            &transfer_list,
            &state_receiver,
        ));
        peers.transport().serve(Service::Replication, frame_receiver);
        peers.transport().serve_bulk(Service::Handover, state_receiver);
        peers.transport().serve(Service::Handover, questions);

        let parts = Parts {
            local,
            replicas,
            capacity,
            transfers,
            kept_copies,
            storage,
            state_sender,
            driver,
            disk_writer,
            state_writer,
            reclaimer,
            repairs,
            anti_entropy,
            comparisons,
            completeness,
            stalled_disks,
            floors,
            leadership,
            uncounted,
            transfer_list,
        };
        Self { parts: Arc::new(parts) }
    }

    /// Starts the tasks that run timers, send in-sync updates to the leader, and write to disk. [`Self::stop`] stops
    /// them.
    pub fn start(&self, update_sender: InSyncUpdateSender, epoch_releaser: EpochReleaser) {
        if self.parts.replicas.kinds().is_empty() || !self.parts.driver.set_epoch_releaser(epoch_releaser) {
            return;
        }

        let this = self.clone();
        self.parts.local.spawn(async move { this.run_timers().await });
        let this = self.clone();
        self.parts.local.spawn(async move { this.parts.driver.run_in_sync_updates(update_sender).await });
        let this = self.clone();
        self.parts.local.spawn(async move { this.parts.anti_entropy.run().await });

        // The next three tasks watch for the stop themselves, because a write must not be cancelled halfway.
        let this = self.clone();
        task::spawn(async move { this.parts.reclaimer.run_reclaiming().await });

        let Some(disk) = self.parts.storage.disk() else { return };
        let handles = || (self.clone(), Arc::clone(disk));
        let (this, disk) = handles();
        task::spawn(async move { this.parts.disk_writer.run_disk_writer(disk).await });
        let (this, disk) = handles();
        task::spawn(async move {
            if let Err(error) = disk.run_trimming(&this.parts.replicas, &this.parts.local.stopping).await {
                this.parts.storage.handle_disk_failed(&disk, &error);
            }
        });

        let (this, disk) = handles();
        self.parts.local.spawn(async move {
            TableMaintenance::new(&disk, &this.parts.replicas, &this.parts.capacity).run_checkpoints().await;
        });
        for len_max in [store::SMALL_MERGE_LEN, u64::MAX] {
            let (this, disk) = handles();
            self.parts.local.spawn(async move {
                let tables = TableMaintenance::new(&disk, &this.parts.replicas, &this.parts.capacity);
                let error = tables.run_merges(len_max).await;
                this.parts.storage.handle_disk_failed(&disk, &error);
            });
        }

        let this = self.clone();
        self.parts.local.spawn(async move { this.parts.repairs.run_repairs().await });
        let (this, disk) = handles();
        self.parts.local.spawn(async move { this.parts.state_writer.run_state_writer(disk).await });
    }

    /// Stops all tasks.
    pub fn stop(&self) {
        self.parts.local.stopping.cancel();
        self.parts.storage.disk().iter().for_each(|disk| disk.files.close());
    }

    /// Applies a new snapshot to the replicas. This must happen before any other component acts on the snapshot, so
    /// that a deposed primary sends nothing further.
    pub fn handle_snapshot(&self, snapshot: &Arc<Snapshot>) {
        let has_disk = |member: &Member| member.info.weight == 0 || !member.info.shows(Mark::InMemory);
        self.parts
            .storage
            .disk()
            .iter()
            .for_each(|disk| disk.files.set_lifts_limit(snapshot.members.iter().all(has_disk)));
        self.parts.local.set_snapshot(snapshot);

        if self.parts.replicas.kinds().is_empty() {
            return;
        }

        self.parts.replicas.handle_generation(snapshot.generation);
        self.parts.stalled_disks.follow_snapshot(snapshot);
        // Replicas of another cluster must be gone before any of them receives this snapshot.
        self.handle_cluster(snapshot);
        self.parts.completeness.handle_own_status(snapshot);

        self.cluster_kinds().handle_snapshot(snapshot);
        let kind_ids = self.cluster_kinds().kind_ids();
        if let Some(disk) = self.parts.storage.disk() {
            disk.store_snapshot(snapshot, kind_ids.as_ref());
        }

        let now = self.parts.local.now();
        // Update the minimum write quorums before the primaries receive the snapshot, because they may request a change
        // immediately (Q4).
        self.parts.floors.update_floors();

        let urgent = self.parts.local.departures().urgent_copies(snapshot);
        self.parts.transfers.set_urgent(now, urgent);

        let leaving = self.parts.local.departures().leaving(snapshot);
        let mut unneeded = Vec::new();
        let index = snapshot.member_index(self.parts.local.me.as_str()).map(|at| at as u32);
        for (partition, assignment) in snapshot.partitions() {
            if !snapshot.has_log(partition, kind_ids.as_ref()) {
                continue;
            }
            let wanted = index.is_some_and(|me| assignment.copies.contains(&me));
            if !wanted {
                unneeded.push(partition);
            }

            let Some(replica) = self.parts.replicas.get(partition) else { continue };
            let mut out = ReplicaActions::default();
            let record = assignment.record();
            // The record comes first, so that a newer epoch deposes the primary before it acts on the placement.
            replica.tell_primary(&mut out, |logic| logic.handle_record(now, record));
            let Placement { wanted, gone } =
                self.parts.stalled_disks.placement(snapshot, partition, assignment);
            replica.tell_primary(&mut out, |logic| logic.handle_assignment(now, wanted, gone));
            replica.handle_leaving(now, &leaving, &mut out);
            replica.handle_replication(now, snapshot, &mut out);
            self.parts.driver.perform(&replica, out);
        }

        let nodes = u32::try_from(snapshot.members.len()).unwrap_or(u32::MAX);
        self.parts
            .state_sender
            .start_transfers(&self.parts.driver, self.parts.transfers.handle_members(now, nodes));
        self.parts.state_sender.drop_unneeded_transfers();

        self.handle_modes(snapshot);
        self.parts.uncounted.set_unneeded(unneeded);
    }

    /// Deletes all replicas, because this node has left its cluster.
    pub fn handle_left(&self) {
        // The previous cluster's nodes may still send messages. They are ignored from now on.
        self.parts.replicas.handle_generation_left();
        self.parts.driver.handle_left();
        self.cluster_kinds().handle_left();
        *self.parts.replicas.cluster() = None;
    }

    /// Records the cluster that a snapshot belongs to. Replicas from another cluster are quarantined.
    fn handle_cluster(&self, snapshot: &Snapshot) {
        let Some(disk) = self.parts.storage.disk() else { return };
        let mut known = self.parts.replicas.cluster();
        if let Some(other) = known.filter(|known| *known != snapshot.cluster) {
            tracing::warn!(
                former = %other, cluster = %snapshot.cluster,
                "replicas on this node belong to another cluster, setting them aside"
            );
            if !self.parts.storage.set_foreign_replicas_aside(disk) {
                return;
            }
            self.parts.driver.delete_all_replicas();
        }

        if known.replace(snapshot.cluster) != Some(snapshot.cluster) {
            disk.store_cluster(snapshot.cluster);
        }
    }

    /// Applies the groups' replication modes from a snapshot. From then on, replicas that were loaded from disk respond
    /// to requests.
    fn handle_modes(&self, snapshot: &Snapshot) {
        self.parts.replicas.set_modes(snapshot);
        for replica in self.parts.replicas.all().iter() {
            let Some(group) = snapshot.group(replica.partition.group) else { continue };
            let Some(epoch) = snapshot.epoch_of(replica.partition) else { continue };
            self.parts
                .driver
                .drive(replica, |out| replica.set_mode(snapshot.generation, epoch, group.spec.mode, out));
        }
        // This comes last, because the mode decides whether a response waits for the disk.
        self.parts.replicas.confirm();
    }

    /// Handles nodes that are stopping or leaving on purpose, or have returned.
    pub fn handle_departures(&self, departures: Departures, snapshot: Option<&Snapshot>) {
        let leaving = snapshot.map(|snapshot| departures.leaving(snapshot)).unwrap_or_default();
        self.parts.local.set_departures(departures);
        for replica in self.parts.replicas.all().iter() {
            self.parts
                .driver
                .drive(replica, |out| replica.handle_leaving(self.parts.local.now(), &leaving, out));
        }
    }

    /// Runs a query on the committed state of any replica. Also returns the replica's position, and how long ago that
    /// was certainly the newest committed state (`None` if it never was). Returns `None` while another thread is
    /// working on the whole state.
    pub fn query(
        &self,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Option<(Reply, LogPosition, Option<Duration>)> {
        let Some(replica) = self.parts.replicas.get(partition) else {
            let reason = format!("this node has no replica of {partition}");
            return Some((Err(CallError::NoPartition(reason)), LogPosition::ZERO, None));
        };

        let read_at = self.parts.local.now();
        let Queried { reply, position, freshness } =
            replica.query(read_at, message, body, self.parts.local.lease_guard.restore_pause())?;

        // A killed process must not forget what a reader has seen.
        if !self.parts.storage.write_journal(std::slice::from_ref(&replica)) {
            return Some((Err(CallError::NotReady), position, None));
        }

        // The value is taken first and its age computed afterwards. So a process that froze in between notices that the
        // value is old or that the lease has expired.
        let age = match freshness {
            Freshness::Primary => self.parts.local.lease_guard.age_of(read_at),
            Freshness::Unknown => None,
            Freshness::ConfirmedAt(at) => Some(self.parts.local.now().since(at)),
        };
        Some((reply, position, age))
    }

    async fn run_timers(&self) {
        let config = self.parts.replicas.config();
        let mut ticks = maintenance_timer::Ticks::every(config.retry_every);
        let mut last_tick = self.parts.local.now();

        loop {
            ticks.tick().await;
            let now = self.parts.local.now();
            let expires = now.is_in_later_period(last_tick, EXPIRE_EVERY);
            let has_heartbeats = now.is_in_later_period(last_tick, config.heartbeat_every);
            last_tick = now;

            let disk_lags = self.parts.storage.check_lag();
            self.parts.stalled_disks.apply_stalled_disks();

            let includes_quiet = has_heartbeats || expires || disk_lags;
            for replica in self.parts.replicas.all().iter().filter(|it| includes_quiet || !it.is_quiet()) {
                let mut out = ReplicaActions::default();
                self.parts.driver.run_replica_timers(now, replica, disk_lags, &mut out);
                if expires {
                    // Don't expire sessions during a restore, whose mark is stored as a session.
                    if !self.parts.local.lease_guard.restore_pause().blocks_calls() {
                        replica.expire_sessions(now, &mut out);
                    }
                    self.parts.driver.repeat_release(replica);
                }
                self.parts.driver.perform(replica, out);
            }
            self.parts.driver.send_heartbeats();

            if expires {
                self.parts.kept_copies.expire(&self.parts.replicas, now);
                self.parts.state_sender.drop_unneeded_transfers();
            }
        }
    }

    /// Records a measurement.
    pub(crate) fn handle_usage(&self, usage: Usage) {
        let on_disk = usage.budgets.iter().find(|budget| budget.resource == Resource::Disk);
        if let (Some(disk), Some(budget)) = (self.parts.storage.disk(), on_disk) {
            disk.set_capacity(budget.limit);
        }
        self.parts.capacity.handle_usage(usage);
    }

    pub(crate) fn replicas(&self) -> &ReplicaTable {
        &self.parts.replicas
    }

    pub(crate) fn capacity(&self) -> &CapacityGuard {
        &self.parts.capacity
    }

    pub(crate) fn storage(&self) -> &ReplicaStorage {
        &self.parts.storage
    }

    pub(crate) fn disk_writer(&self) -> &DiskWriter {
        &self.parts.disk_writer
    }

    pub(crate) fn repairs(&self) -> &Repairs {
        &self.parts.repairs
    }

    pub(crate) fn anti_entropy(&self) -> &AntiEntropy {
        &self.parts.anti_entropy
    }

    pub(crate) fn completeness(&self) -> &Completeness {
        &self.parts.completeness
    }

    pub(crate) fn stalled_disks(&self) -> &StalledDisks {
        &self.parts.stalled_disks
    }

    pub(crate) fn floors(&self) -> &Floors {
        &self.parts.floors
    }

    pub(crate) fn leadership(&self) -> &Leadership {
        &self.parts.leadership
    }

    pub(crate) fn uncounted(&self) -> &UncountedReplicas {
        &self.parts.uncounted
    }
}
