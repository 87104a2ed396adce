//! This node's view of its cluster: the newest snapshots, the leader, the voters, and the nodes that it reaches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::health::PausedFailback;
use tumen_core::cluster::membership::local_view::Connectivity;
use tumen_core::cluster::placement::coordinator::LaggingReplicas;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, Epoch, NodeBoot, NodeName, PartitionId, Term, Version};

use crate::actor_port::ActorPort;
use crate::cluster::consensus::{self, Metrics};
use crate::cluster::health_monitor::Health;
use crate::cluster::lease_keeper::LeaseKeeperMsg;
use crate::cluster::snapshots::Snapshots;
use crate::node::health::events::{Event, Events};
use crate::watch;

/// This node's view of its cluster.
pub(crate) struct ClusterView {
    pub(crate) snapshots: Snapshots,
    pub(crate) applied_snapshot: AppliedSnapshot,
    /// This node's connectivity: whether it is partitioned, and which nodes it reaches.
    pub(crate) connectivity: watch::Sender<Arc<Connectivity>>,
    pub(crate) outage: Outage,
    pub(crate) lost_partitions: LostPartitionTracker,
    pub(crate) health: Health,
    /// The failbacks that this node has paused while it is the leader.
    pub(crate) paused_failbacks: watch::Sender<Vec<PausedFailback>>,
    /// The last reports of all nodes about their replicas that lag.
    pub(crate) lagging: Mutex<LaggingReplicas>,
    pub(crate) events: Events,
    leader: watch::Sender<(Term, Option<NodeName>)>,
    /// The voters, as the leader of this term announced them.
    announced_voters: watch::Sender<(Term, BTreeSet<NodeName>)>,
    /// The last voters that each peer has announced, even if this node ignored that peer then.
    offered_voters: Mutex<SortedMap<NodeName, (Term, BTreeSet<NodeName>)>>,
    connected_peers: Mutex<BTreeSet<NodeBoot>>,
    /// Version of the newest snapshot that is being pulled. Zero: none.
    pulling_version: AtomicU64,
}

impl ClusterView {
    pub(crate) fn new(snapshots: Snapshots, applied_snapshot: AppliedSnapshot, health: Health) -> Self {
        Self {
            snapshots,
            applied_snapshot,
            connectivity: watch::Sender::default(),
            outage: Outage::default(),
            lost_partitions: LostPartitionTracker::default(),
            health,
            paused_failbacks: watch::Sender::default(),
            lagging: Mutex::default(),
            events: Events::default(),
            leader: watch::Sender::default(),
            announced_voters: watch::Sender::default(),
            offered_voters: Mutex::default(),
            connected_peers: Mutex::default(),
            pulling_version: AtomicU64::new(0),
        }
    }

    /// Returns the leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeName> {
        self.leader.borrow().1.clone()
    }

    /// Returns the newest term of a leader that this node knows.
    pub(crate) fn leader_term(&self) -> Term {
        self.leader.borrow().0
    }

    /// Records the leader. The newest term wins. Within a term the later announcement wins, because in Raft a greater
    /// candidate can replace a lesser one in the same term.
    pub(crate) fn learn_leader(&self, leader: Option<&NodeName>, term: Term) {
        let changed = self.leader.send_if_modified(|(known, who)| {
            let newer = term > *known || (term == *known && leader.is_some() && who.as_ref() != leader);
            if newer {
                *known = term;
                *who = leader.cloned();
            }
            newer
        });
        if changed {
            self.events.publish(Event::LeaderChanged { leader: leader.cloned(), term });
        }
    }

    /// Replaces the leader by that of another cluster, whose terms are unrelated.
    pub(crate) fn replace_leader(&self, leader: NodeName, term: Term) {
        self.leader.send_replace((term, Some(leader)));
    }

    /// Forgets the leader and the voters. Nodes of another cluster announce them from now on.
    pub(crate) fn forget_leader(&self) {
        self.leader.send_replace((Term::ZERO, None));
        self.announced_voters.send_replace((Term::ZERO, BTreeSet::new()));
    }

    /// Records the voters that the leader of `term` announced, unless a later term's are known. Returns true if the
    /// recorded term or voters have changed.
    pub(crate) fn learn_voters(&self, term: Term, nodes: BTreeSet<NodeName>) -> bool {
        self.announced_voters.send_if_modified(|known| {
            let is_newer = term >= known.0 && *known != (term, nodes.clone());
            if is_newer {
                *known = (term, nodes);
            }
            is_newer
        })
    }

    /// Keeps a peer's announcement of the voters for [`Self::learn_voters_of`].
    pub(crate) fn offer_voters(&self, peer: &NodeName, term: Term, voters: &BTreeSet<NodeName>) {
        self.offered_voters.lock().insert(peer.clone(), (term, voters.clone()));
    }

    /// Records the voters that a snapshot's leader has announced. A node with an arbiter ignores a leader until it has read
    /// that leader's claim, and would otherwise never learn the voters, or become ready.
    pub(crate) fn learn_voters_of(&self, snapshot: &Snapshot) {
        let mut offered = self.offered_voters.lock();
        offered.retain(|peer, _| snapshot.member(peer.as_str()).is_some() || self.has_session_with(peer));
        if let Some((term, voters)) = offered.get(&snapshot.leader).filter(|(term, _)| *term == snapshot.term)
        {
            self.learn_voters(*term, voters.clone());
        }
    }

    fn has_session_with(&self, peer: &NodeName) -> bool {
        self.connected_peers.lock().iter().any(|it| it.node == *peer)
    }

    /// Returns the voters that the leader of this term announced, if it did.
    pub(crate) fn announced_voters(&self, term: Term) -> Option<BTreeSet<NodeName>> {
        let (known, announced) = self.announced_voters.borrow().clone();
        (known == term).then_some(announced)
    }

    /// Returns true if a leader that is at least as new as the node's own log announced voters without this node.
    pub(crate) fn is_excluded_from_voters(&self, node: &NodeName, own: &Metrics) -> bool {
        let (term, announced) = self.announced_voters.borrow().clone();
        term >= own.term && !announced.is_empty() && !announced.contains(node)
    }

    /// Returns the voters, as far as this node knows: by the leader's announcement, or by the node's own log if that is
    /// newer.
    pub(crate) fn voters(&self, consensus: &consensus::Handle) -> BTreeSet<NodeName> {
        let (term, announced) = self.announced_voters.borrow().clone();
        let metrics = consensus.metrics();
        let own = metrics.borrow();
        if announced.is_empty() || (own.running && own.term > term) {
            return own.voters.values().cloned().collect();
        }
        announced
    }

    /// Records whether a session with this boot is up.
    pub(crate) fn record_session(&self, id: &NodeBoot, up: bool) {
        let mut connected = self.connected_peers.lock();
        if up {
            connected.insert(id.clone())
        } else {
            connected.remove(id)
        };
    }

    /// Returns true if a session with this boot is up.
    pub(crate) fn is_connected(&self, id: &NodeBoot) -> bool {
        self.connected_peers.lock().contains(id)
    }

    /// Returns true if any session is up.
    pub(crate) fn has_session(&self) -> bool {
        !self.connected_peers.lock().is_empty()
    }

    /// Returns the version of the snapshot that this node applies. It is zero if the node only has a snapshot of a cluster
    /// that does not list it.
    pub(crate) fn applied_version(&self, me: &NodeBoot) -> Version {
        let snapshot = self.snapshots.newest();
        snapshot.filter(|snapshot| snapshot.names(me)).map_or(Version::ZERO, |snapshot| snapshot.version)
    }

    /// Begins to pull a snapshot. Returns false if a pull for this version or a newer one is in progress.
    pub(crate) fn begin_pull(&self, version: Version) -> bool {
        self.pulling_version.fetch_max(version.0, Ordering::SeqCst) < version.0
    }

    pub(crate) fn end_pull(&self) {
        self.pulling_version.store(0, Ordering::SeqCst);
    }

    /// Records that this node leaves a cluster. From here on no component receives a snapshot of this cluster.
    pub(crate) fn leave_cluster(&self, cluster: ClusterId) {
        self.snapshots.leave_cluster(cluster);
        self.applied_snapshot.handle_left(cluster);
    }

    /// Records that this node may again be a member of a cluster that it left, from this version on.
    pub(crate) fn allow_rejoin(&self, cluster: ClusterId, version: Version) {
        self.applied_snapshot.allow_rejoin(cluster, version);
        self.snapshots.allow_rejoin(cluster, version);
    }
}

/// What the periodic checks have found out about an [outage](crate::node::arbiter::outage).
#[derive(Default)]
pub(crate) struct Outage {
    /// True if the leader has granted no lease for longer than an election takes.
    pub(crate) lacks_majority: AtomicBool,
    /// True from when all other members have vanished until this node serves or reaches a member again. It stays true
    /// after their removal, which a lone voter can decide on its own.
    pub(crate) is_deserted: AtomicBool,
}

/// Component that applies snapshots, independently of the other one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotConsumer {
    /// The partition manager: partitions that the snapshot takes away no longer send replies.
    Partitions,
    /// The name registry: if this boot is not a member, its children and names no longer send replies.
    Names,
}

/// The last snapshot that each component applied, and the newest that both have applied. Cheap to clone; all clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct AppliedSnapshot {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    last: [Option<Arc<Snapshot>>; 2],
    /// The cluster that this node left last, and the version from which this node may be a member of it again. Older
    /// snapshots of that cluster are not reported.
    left_cluster: Option<LeftCluster>,
}

/// A cluster whose snapshots count again only from a version on.
#[derive(Clone, Copy, Debug)]
struct LeftCluster {
    id: ClusterId,
    rejoin_version: Version,
}

impl AppliedSnapshot {
    /// Records that a component has applied a snapshot. Reports the newest snapshot that both have applied to the lease
    /// keeper.
    pub(crate) fn record_applied(
        &self,
        consumer: SnapshotConsumer,
        snapshot: &Arc<Snapshot>,
        keeper: &ActorPort<LeaseKeeperMsg>,
    ) {
        let mut inner = self.inner.lock();
        if inner.left_cluster.is_some_and(|LeftCluster { id, rejoin_version }| {
            id == snapshot.cluster && snapshot.version < rejoin_version
        }) {
            return;
        }

        let last = &mut inner.last;
        let newer =
            |known: &Arc<Snapshot>| known.cluster != snapshot.cluster || known.version < snapshot.version;
        if last[consumer as usize].as_ref().is_none_or(newer) {
            last[consumer as usize] = Some(Arc::clone(snapshot));
        }

        // Sent under the lock, so that no report about a cluster follows the message that this node has left it.
        if let [Some(one), Some(other)] = &*last
            && one.cluster == other.cluster
        {
            let common = if one.version <= other.version { one } else { other };
            keeper.cast(LeaseKeeperMsg::SnapshotApplied(Arc::clone(common)));
        }
    }

    /// Records that this node leaves a cluster.
    pub(crate) fn handle_left(&self, cluster: ClusterId) {
        let left = Inner {
            last: [None, None],
            left_cluster: Some(LeftCluster { id: cluster, rejoin_version: Version(u64::MAX) }),
        };
        *self.inner.lock() = left;
    }

    /// Records that this node may again be a member of the cluster that it left last, from this version on.
    pub(crate) fn allow_rejoin(&self, cluster: ClusterId, version: Version) {
        let mut inner = self.inner.lock();
        if let Some(LeftCluster { id, rejoin_version }) = &mut inner.left_cluster
            && *id == cluster
        {
            *rejoin_version = version;
        }
    }
}

/// Lost partitions, each with the epoch under which it is lost.
pub(crate) type LostPartitions = BTreeMap<PartitionId, Epoch>;

/// The partitions that are lost now.
pub(crate) struct LostPartitionTracker {
    /// Read before `lost`, because usually no partition is lost.
    any: AtomicBool,
    lost: watch::Sender<Arc<LostPartitions>>,
}

impl Default for LostPartitionTracker {
    fn default() -> Self {
        Self { any: AtomicBool::new(false), lost: watch::Sender::new(Arc::default()) }
    }
}

impl LostPartitionTracker {
    /// Returns the partitions that are lost now.
    pub(crate) fn current(&self) -> Arc<LostPartitions> {
        Arc::clone(&self.lost.borrow())
    }

    /// Returns true if any partition is lost.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Replaces the lost partitions. Returns true if they have changed.
    pub(crate) fn set(&self, lost: LostPartitions) -> bool {
        self.any.store(!lost.is_empty(), Ordering::Relaxed);
        self.lost.send_if_modified(|shown| {
            let changed = **shown != lost;
            if changed {
                *shown = Arc::new(lost);
            }
            changed
        })
    }
}
