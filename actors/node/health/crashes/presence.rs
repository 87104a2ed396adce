//! Determines whether the cluster could tolerate another crash.

use std::sync::Arc;

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::cluster::health::Standing;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::crashes::Presence;
use tumen_core::ids::{NodeBoot, NodeName, StoreId};

use super::crashes_of;
use crate::node::parts::NodeParts;

/// The store ids with which crashed nodes without disks voted. Such a node returns under its name, but without its vote.
#[derive(Clone, Default)]
pub(super) struct LostVotes(Arc<Mutex<SortedMap<StoreId, NodeBoot>>>);

impl LostVotes {
    pub(super) fn handle_crashed(&self, parts: &NodeParts, peer: &NodeBoot) {
        if crashes_of(parts).process().is_some_and(|process| !process.has_disk) {
            let voters = parts.raft.consensus().metrics().borrow().voters.clone();
            let own = voters.into_iter().filter(|(_, node)| *node == peer.node);
            self.0.lock().extend(own.map(|(store_id, _)| (store_id, peer.clone())));
        }
    }

    /// Returns whether each voter can vote, as far as this node's own log shows.
    fn are_replaced(&self, parts: &NodeParts, snapshot: &Snapshot) -> bool {
        let consensus = parts.raft.consensus();
        let metrics = consensus.metrics().borrow().clone();
        let lacks_own_vote = parts.view.voters.current(&consensus).contains(&parts.id.node)
            && !metrics.voters.contains_key(&consensus.store_id());
        let mut lost = self.0.lock();
        lost.retain(|store_id, _| metrics.voters.contains_key(store_id));
        // A boot that is still a member had only lost its session.
        !lacks_own_vote && !metrics.joint && lost.values().all(|boot| snapshot.names(boot))
    }
}

pub(super) fn of(parts: &NodeParts, lost_votes: &LostVotes) -> Presence {
    let Some(snapshot) = parts.view.snapshots.newest() else { return Presence::Missing };
    let voters = parts.view.voters.current(&parts.raft.consensus());
    let sessions = parts.transport.sessions();
    let is_connected =
        |node: &NodeName| *node == parts.id.node || sessions.iter().any(|it| it.peer.node == *node);
    if !voters.iter().all(is_connected) || !snapshot.members.iter().all(|it| is_connected(it.name())) {
        return Presence::Missing;
    }
    let is_whole = parts.runtime.lease_guard.is_open()
        && snapshot.members.iter().all(|it| *it.id() == parts.id || parts.view.peers.is_connected(it.id()))
        && voters.iter().all(|it| snapshot.member(it.as_str()).is_some())
        && lost_votes.are_replaced(parts, &snapshot)
        && are_replicas_in_sync(parts);
    if is_whole { Presence::Whole } else { Presence::Rejoining }
}

/// Uses the result of the last health check, and requests a new check for the next call.
fn are_replicas_in_sync(parts: &NodeParts) -> bool {
    parts.view.health.request_check();
    parts.view.health.last().is_some_and(|(health, _)| {
        health.partitions.iter().all(|it| it.standing == Standing::Serving && it.healthy >= it.planned)
    })
}
