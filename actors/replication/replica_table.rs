//! The replicas on this node by partition, and what applies to all of them: their cluster, its generation, and the modes
//! of its groups.

pub(super) mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock};
use tumen_core::SortedMap;
use tumen_core::cluster::placement::snapshot::{Mode, Snapshot};
use tumen_core::ids::{ClusterId, Generation, GroupId, Kind, NodeBoot, NodeName, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::replica_set::ReplicaId;
use tumen_core::partitions::replication::{AckPolicy, Config};
use tumen_core::sorting::CollectOrdered;

use super::leadership::kinds::{ReplicatedKind, ReplicatedKindsByGroup};
use super::local_node::LocalNode;
use super::replica::{self, LocalReplica};
use crate::clock::{self, Clock};
use crate::store::Store;

/// The node belongs to no cluster until its next snapshot: it is new, or has left its cluster.
const NO_GENERATION: u64 = u64::MAX;

/// The replicas on this node.
pub(crate) struct ReplicaTable {
    me: NodeName,
    clock: Clock,
    config: Config,
    kinds: ReplicatedKindsByGroup,
    store: Option<Store>,
    replicas: RwLock<foldhash::HashMap<PartitionId, Arc<LocalReplica>>>,
    /// A sorted cache of the replicas, because periodic checks need the list about 30 times a second. It changes only
    /// under a lock of `replicas`.
    sorted: Mutex<Option<Arc<[Arc<LocalReplica>]>>>,
    /// Replication mode of each group in the newest snapshot.
    modes: RwLock<SortedMap<GroupId, Mode>>,
    /// Cluster to which these replicas belong, if it is known.
    cluster: Mutex<Option<ClusterId>>,
    /// Generation of the cluster to which this node belongs; see [`Self::is_of_this_side`].
    generation: AtomicU64,
    /// True once a snapshot has confirmed the cluster. Until then, replicas that were loaded from disk respond to
    /// nothing.
    is_confirmed: AtomicBool,
}

impl ReplicaTable {
    /// Continues with these replicas of this cluster.
    pub(super) fn new(
        me: NodeName,
        clock: Clock,
        config: Config,
        kinds: ReplicatedKindsByGroup,
        store: Option<Store>,
        replicas: BTreeMap<PartitionId, Arc<LocalReplica>>,
        cluster: Option<ClusterId>,
    ) -> Self {
        Self {
            me,
            clock,
            config,
            kinds,
            store,
            replicas: RwLock::new(replicas.into_iter().collect()),
            sorted: Mutex::default(),
            modes: RwLock::default(),
            cluster: Mutex::new(cluster),
            generation: AtomicU64::new(NO_GENERATION),
            is_confirmed: AtomicBool::new(cluster.is_none()),
        }
    }

    pub(super) const fn config(&self) -> &Config {
        &self.config
    }

    /// The replicated kinds of this node.
    pub(super) const fn kinds(&self) -> &ReplicatedKindsByGroup {
        &self.kinds
    }

    pub(super) fn get(&self, partition: PartitionId) -> Option<Arc<LocalReplica>> {
        self.replicas.read().get(&partition).cloned()
    }

    pub(super) fn len(&self) -> usize {
        self.replicas.read().len()
    }

    /// All replicas, sorted by partition. The order of the map differs between runs, and callers search this list.
    pub(super) fn all(&self) -> Arc<[Arc<LocalReplica>]> {
        let replicas = self.replicas.read();
        let sort = || {
            let mut all: Vec<_> = replicas.values().cloned().collect();
            all.sort_unstable_by_key(|replica| replica.partition);
            all.into()
        };
        Arc::clone(self.sorted.lock().get_or_insert_with(sort))
    }

    /// Returns the partition's replica on this node and creates it if there is none.
    pub(super) fn get_or_create(&self, partition: PartitionId) -> Arc<LocalReplica> {
        if let Some(replica) = self.get(partition) {
            return replica;
        }
        let mut replicas = self.replicas.write();
        *self.sorted.lock() = None;

        let new = || {
            let id = ReplicaId { node: self.me.clone(), life: clock::new_store_id(&self.clock) };
            let mut config = self.config.clone();
            let kinds = self.kinds.of(partition.group).clone();
            let modes = self.modes.read();
            if let Some(mode) = modes.get(&partition.group) {
                config.mode = kinds.mode_of_log(*mode);
            }
            // `acks_of` reads the modes too, and a second read lock deadlocks behind a waiting writer.
            drop(modes);
            config.sends_commit_index_at_once = partition.group == GroupId::Names;
            let replica = LocalReplica::new(partition, id, self.acks_of(partition.group), config, kinds);
            Arc::new(replica.stored_in(self.store.clone()))
        };
        Arc::clone(replicas.entry(partition).or_insert_with(new))
    }

    /// Removes a replica and calls `end` with it. No new replica of the partition can be created before `end` returns.
    pub(super) fn remove(&self, partition: PartitionId, end: impl FnOnce(&LocalReplica)) {
        let mut replicas = self.replicas.write();
        if let Some(replica) = replicas.remove(&partition) {
            *self.sorted.lock() = None;
            end(&replica);
        }
    }

    /// Returns whether a replica acknowledges entries before or after its disk has them. While the mode is unknown, it
    /// acknowledges afterwards, which is always safe.
    fn acks_of(&self, group: GroupId) -> AckPolicy {
        if self.store.is_none() {
            return AckPolicy::WithoutDisk;
        }
        let modes = self.modes.read();
        let of_log = |mode: &Mode| replica::acks_of(self.kinds.of(group).mode_of_log(*mode));
        modes.get(&group).map_or(AckPolicy::AfterDisk, of_log)
    }

    /// A snapshot sets the modes of the groups. New replicas start with them.
    pub(super) fn set_modes(&self, snapshot: &Snapshot) {
        let modes = snapshot.groups.iter().map(|group| (group.id, group.spec.mode)).collect();
        *self.modes.write() = modes;
    }

    /// Cluster to which these replicas belong, if it is known.
    pub(super) fn cluster(&self) -> MutexGuard<'_, Option<ClusterId>> {
        self.cluster.lock()
    }

    /// Returns whether the replicas that were read from disk belong to this node's present cluster.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(Ordering::Acquire)
    }

    /// Lets the replicas that were loaded from disk respond to requests.
    pub(super) fn confirm(&self) {
        self.is_confirmed.store(true, Ordering::Release);
    }

    /// Sets this node's generation from a snapshot.
    pub(super) fn handle_generation(&self, generation: Generation) {
        self.generation.store(generation.0, Ordering::SeqCst);
    }

    /// This node left its cluster.
    pub(super) fn handle_generation_left(&self) {
        self.generation.store(NO_GENERATION, Ordering::SeqCst);
    }

    /// Returns whether a primary may change the replicas here (R18).
    ///
    /// A primary addresses its replicas by node name, so it also reaches a restarted node that will join another cluster. Its
    /// fence doesn't show that, because each cluster begins with the same generation and epochs.
    pub(super) fn accepts_primary(&self, local: &LocalNode, sender: &NodeBoot, fence: &Fence) -> bool {
        self.is_of_this_side(fence) && local.newest_snapshot().is_some_and(|it| it.names(sender))
    }

    /// Returns whether this fence comes from this node's side of the cluster. Each side has a generation of its own.
    pub(super) fn is_of_this_side(&self, fence: &Fence) -> bool {
        self.generation.load(Ordering::SeqCst) == fence.generation.0
    }

    /// Returns whether a partition has a log under this snapshot. That doesn't depend on the kinds of this program.
    pub(crate) fn has_log(&self, snapshot: &Snapshot, partition: PartitionId) -> bool {
        snapshot.has_log(partition, self.kinds.cluster_kinds().kind_ids().as_ref())
    }

    /// The replicated kinds that must not run in the users' partitions under this snapshot, each with the reason.
    pub(crate) fn held_kinds(&self, snapshot: &Snapshot) -> BTreeMap<Kind, &'static str> {
        let kinds = self.kinds.of(GroupId::Users);
        let kind_ids = kinds.kind_ids();
        let obstacle = |kind: &ReplicatedKind| match &kind_ids {
            Some(_) => snapshot.kind_obstacle(&kind.name, kind.mode),
            None => {
                Some("its node cannot tell the kinds in the cluster's data apart, see `GET /ready` there")
            }
        };
        kinds.iter().filter_map(|kind| Some((kind.name.clone(), obstacle(kind)?))).collect_map()
    }
}
