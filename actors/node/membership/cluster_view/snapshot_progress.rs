//! The snapshots that this node is pulling, and those that it has applied.
//!
//! A lease is renewed only once the node has *applied* the newest snapshot, which means that it has stopped all that the snapshot
//! takes from it. Two actors on the application's runtime do that, and may be seconds late. So a snapshot that takes nothing from
//! this node counts as applied when it arrives.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tumen_core::cluster::consensus::lease::Release;
use tumen_core::cluster::placement::snapshot::{Assignment, Snapshot};
use tumen_core::ids::{ClusterId, NodeBoot, PartitionId, Version};
use tumen_core::names::directories;
use tumen_core::names::registry::era::Era;

use crate::actor_port::ActorPort;
use crate::cluster::lease_keeper::LeaseKeeperMsg;

/// Number of snapshots that may wait behind one that is not applied yet. Further ones wait for the components.
const WAITING_MAX: usize = 16;

/// Version of the newest snapshot that is being pulled. Zero: none.
#[derive(Default)]
pub(crate) struct SnapshotPull(AtomicU64);

impl SnapshotPull {
    /// Begins to pull a snapshot. Returns false if a pull for this version or a newer one is in progress.
    pub(crate) fn begin(&self, version: Version) -> bool {
        self.0.fetch_max(version.0, Ordering::SeqCst) < version.0
    }

    pub(crate) fn end(&self) {
        self.0.store(0, Ordering::SeqCst);
    }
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
    /// The newest snapshot that counts as applied.
    applied: Option<Arc<Snapshot>>,
    /// Later snapshots that take nothing from this node, compared with the version before each. The oldest is first.
    harmless: VecDeque<Arc<Snapshot>>,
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

        if let [Some(one), Some(other)] = &*last
            && one.cluster == other.cluster
        {
            let common = Arc::clone(if one.version <= other.version { one } else { other });
            if inner
                .applied
                .as_ref()
                .is_none_or(|it| it.cluster != common.cluster || it.version < common.version)
            {
                inner.applied = Some(common);
            }
            inner.report(keeper);
        }
    }

    /// Records a snapshot that [takes nothing](takes_nothing) from this node. It counts as applied once its predecessor does.
    pub(crate) fn record_harmless(&self, snapshot: Arc<Snapshot>, keeper: &ActorPort<LeaseKeeperMsg>) {
        let mut inner = self.inner.lock();
        if inner.applied.as_ref().is_some_and(|it| it.cluster == snapshot.cluster)
            && inner.harmless.len() < WAITING_MAX
        {
            inner.harmless.push_back(snapshot);
            inner.report(keeper);
        }
    }

    /// Records that this node leaves a cluster.
    pub(crate) fn handle_left(&self, cluster: ClusterId) {
        let left = Inner {
            left_cluster: Some(LeftCluster { id: cluster, rejoin_version: Version(u64::MAX) }),
            ..Inner::default()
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

impl Inner {
    /// Reports the newest applied snapshot. This happens under the lock, so that no report about a cluster follows the message
    /// that this node has left it.
    fn report(&mut self, keeper: &ActorPort<LeaseKeeperMsg>) {
        let Some(applied) = &mut self.applied else { return };
        self.harmless.retain(|it| it.cluster == applied.cluster && it.version > applied.version);
        while let Some(next) = self.harmless.pop_front_if(|next| follows(applied, next)) {
            *applied = next;
        }
        keeper.cast(LeaseKeeperMsg::SnapshotApplied(Arc::clone(applied)));
    }
}

/// A snapshot in between could have taken something and given it back.
fn follows(previous: &Snapshot, next: &Snapshot) -> bool {
    next.cluster == previous.cluster
        && next.generation == previous.generation
        && next.version == previous.version.next()
}

/// Returns whether a node has nothing to stop because of `next`. It keeps its children, and each partition that it hasn't released.
pub(crate) fn takes_nothing(
    me: &NodeBoot,
    released: &[Release],
    previous: &Snapshot,
    next: &Snapshot,
) -> bool {
    let serves = |snapshot: &Snapshot| {
        let own = snapshot.member(me.node.as_str());
        own.is_some_and(|it| it.id() == me && it.status.may_serve() && !snapshot.is_silent(it))
    };
    if !follows(previous, next) || !serves(previous) || !serves(next) {
        return false;
    }
    // A directory that has lost its data may start this node's children a second time.
    if directories().any(|directory| Era::of(previous, directory) != Era::of(next, directory)) {
        return false;
    }

    let leads = |snapshot: &Snapshot, assignment: &Assignment| {
        snapshot.primary(assignment).is_some_and(|it| it.id() == me)
    };
    for group in &previous.groups {
        for (index, before) in (0..).zip(&group.assignments).filter(|(_, it)| leads(previous, it)) {
            let partition = PartitionId { group: group.id, index };
            let is_kept =
                next.assignment(partition).is_some_and(|it| it.epoch == before.epoch && leads(next, it));
            if !is_kept && !released.contains(&Release { partition, epoch: before.epoch }) {
                return false;
            }
        }
    }
    true
}
