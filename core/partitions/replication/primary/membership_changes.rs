//! Changes of the replica set: one at a time, and requested only once the new members have the entries of the old ones.
//!
//! ```text
//!  planned: both write quorums apply ─▶ W of the new set have the committed log: requested ─▶ newer set: known
//!      │ no longer wanted: dropped                 └─ repeated, because it may have taken effect ─┘
//! ```
//!
//! The replica of a node that leaves as planned is *retired*: the wanted number of replicas falls by one, so that the
//! last node of a cluster can still write. A node that restarts stays a member as long as the others can form a write
//! quorum without it. No change takes the write quorum below its [floor](crate::cluster::replication::quorum_floor).

use super::{Action, PendingChange, Phase, Primary};
use crate::cluster::replication::quorum_floor::GroupFloor;
use crate::ids::NodeName;
use crate::partitions::replication::log::Payload;
use crate::partitions::replication::peer::{CatchUpStage, Peer};
use crate::partitions::replication::{Change, ReplicaId};
use crate::time::MonotonicTime;

impl<E: Payload> Primary<E> {
    pub(super) fn change_members(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        // Before the opening entry is in the log, this node may be missing acknowledged entries.
        if self.opening_sequence == 0 || self.has_ended() || self.phase == Phase::Releasing {
            return;
        }
        if self.pending.is_none() && self.has_wanted_members() {
            return;
        }

        if self.pending.as_ref().is_none_or(|pending| pending.requested_at.is_none()) {
            self.select_change();
        }

        let Some(pending) = &self.pending else { return };
        // A requested change may take effect at any time, so the request is retried until the outcome is known. This
        // applies even if the new member has failed since, because the next change can only follow this one.
        let due = match pending.requested_at {
            // The same members hold the same entries, and a lower W only raises S.
            None if matches!(pending.change, Change::Lower(_)) => true,
            None => self.quorum_index_of(&pending.next) >= self.quorum_index.max(self.opening_sequence),
            Some(requested_at) => now.since(requested_at) >= self.config.retry_every,
        };
        if !due {
            return;
        }

        let epoch = self.record.epoch;
        let revision = self.record.revision;
        let change = pending.change.clone();
        actions.push(Action::RequestInSyncUpdate { epoch, revision, change });
        if let Some(pending) = &mut self.pending {
            pending.requested_at = Some(now);
        }
    }

    /// Sets the floor of the write quorum, for all changes that are not requested yet.
    pub const fn set_floor(&mut self, floor: GroupFloor) {
        self.config.floor = floor;
    }

    /// True if the partition is about to open from what the disks kept, so that acknowledged entries may be missing.
    pub const fn is_renewing(&self) -> bool {
        self.renewing
    }

    /// The lowest write quorum that dropping missing members can reach.
    pub(in super::super) fn lowest_write_quorum(&self) -> usize {
        self.record.lowest_write_quorum(self.config.floor)
    }

    /// True if this change is urgent. The removal of a replica whose node is gone is not urgent if W members are on
    /// other nodes, because appends can be committed without it.
    pub fn is_urgent(&self, change: &Change) -> bool {
        let available = self.record.members.iter().filter(|replica| !self.gone_nodes.contains(&replica.node));
        !matches!(change, Change::Drop(_)) || available.count() < self.record.write_quorum()
    }

    /// Plans a change. The plan may still be replaced until the change is requested. From now on the write quorums of
    /// both sets apply, so that the new members reach the commit index however fast the log grows.
    fn select_change(&mut self) {
        self.pending = self.wanted_changes().into_iter().find_map(|change| {
            let next = self
                .record
                .changed(&change)
                .ok()
                .filter(|next| self.record.keeps_floor(next, self.config.floor))?;
            Some(PendingChange { change, next, requested_at: None })
        });
    }

    /// True if the replica set is as wanted. This is checked with every acknowledgement.
    pub(super) fn has_wanted_members(&self) -> bool {
        let members = &self.record.members;
        let is_present = |replica: &ReplicaId| *replica == *self.own.id() || self.peer_of(replica).is_some();
        let is_wanted = |replica: &ReplicaId| {
            self.wanted_nodes.contains(&replica.node) && !self.gone_nodes.contains(&replica.node)
        };
        let retired = match self.leaving_nodes.is_empty() {
            true => 0,
            false => self.wanted_nodes.iter().filter(|node| self.is_retired(node)).count(),
        };
        members.len() + retired == self.wanted_nodes.len()
            && members.iter().all(|replica| is_wanted(replica) && is_present(replica))
            && self.member_to_retire().is_none()
            && self.lowering().is_none()
    }

    /// The change that lowers the write quorum, if the partition once had more members than it has now and than the
    /// operator wants or the shrinking cluster can have.
    fn lowering(&self) -> Option<Change> {
        let replicas = self.config.floor.wanted_size(self.replication?);
        self.record.lowered_high(replicas).map(|_| Change::Lower(replicas))
    }

    /// True if this node leaves and its replica is no longer a member.
    fn is_retired(&self, node: &NodeName) -> bool {
        self.leaving_nodes.contains(node) && self.record.life_on(node).is_none()
    }

    /// A member whose node leaves as planned, if the remaining members are too few for the write quorum and no other
    /// node takes its place. The member with the shortest log leaves first, because the others have to hold the log. If
    /// all nodes leave, none is retired, and any majority of them continues after the next start.
    fn member_to_retire(&self) -> Option<&ReplicaId> {
        if self.leaving_nodes.is_empty() || !self.record.may_retire(self.config.floor) {
            return None;
        }

        let is_leaving = |node: &NodeName| self.leaving_nodes.contains(node);
        let staying = self
            .record
            .members
            .iter()
            .filter(|replica| !is_leaving(&replica.node) && !self.gone_nodes.contains(&replica.node));
        let staying = staying.count();
        let is_joining = |node: &&NodeName| {
            !is_leaving(node) && !self.gone_nodes.contains(node) && self.record.life_on(node).is_none()
        };
        if staying == 0
            || staying >= self.record.write_quorum()
            || self.wanted_nodes.iter().any(|node| is_joining(&node))
        {
            return None;
        }

        let leavers = self
            .record
            .members
            .iter()
            .filter(|replica| is_leaving(&replica.node) && replica.node != self.own.id().node);
        leavers.min_by_key(|replica| self.peer_of(replica).map_or(0, |peer| peer.acked))
    }

    /// Possible changes, the most important first.
    fn wanted_changes(&self) -> Vec<Change> {
        let record = &self.record;
        if record.is_unopened() {
            return vec![Change::Add(self.own.id().clone())];
        }
        if self.renewing {
            let all: Option<Vec<ReplicaId>> =
                record.members.iter().map(|member| self.successor_of(member)).collect();
            return all.map(Change::Renew).into_iter().collect();
        }

        let mut changes = Vec::from_iter(self.lowering());
        let (restored, new_replicas): (Vec<ReplicaId>, Vec<ReplicaId>) =
            self.ready_replicas().partition(|new| record.life_on(&new.node).is_some());
        // Several members lost their stores at the same time. With one swap at a time, W members of the new set might
        // never reach the commit index, although this primary has sent all entries to all of them.
        if restored.len() > 1 {
            let current = |member: &ReplicaId| {
                restored.iter().find(|new| new.node == member.node).unwrap_or(member).clone()
            };
            changes.push(Change::Renew(record.members.iter().map(current).collect()));
        }
        // A member lost its store, and the present replica on its node takes its place.
        for new in restored {
            if let Some(store_id) = record.life_on(&new.node) {
                changes.push(Change::Swap(ReplicaId { node: new.node.clone(), life: store_id }, new));
            }
        }

        let others = || record.members.iter().filter(|member| member.node != self.own.id().node);
        // The member with the shortest log is removed first, because W of the remaining members must have the committed
        // entries.
        let gone_members = others().filter(|member| self.gone_nodes.contains(&member.node));
        let gone_member = gone_members.min_by_key(|member| self.acked_by(member));
        let surplus_member = others().find(|member| !self.wanted_nodes.contains(&member.node));
        let enough = record.members.len() >= self.wanted_nodes.len();
        for new in new_replicas {
            match gone_member.or(surplus_member) {
                Some(old) if enough => changes.push(Change::Swap(old.clone(), new)),
                _ => changes.push(Change::Add(new)),
            }
        }

        let removal = |replica: &ReplicaId, is_planned: bool| {
            if is_planned && record.may_retire(self.config.floor) {
                Change::Retire(replica.clone())
            } else {
                Change::Drop(replica.clone())
            }
        };
        changes.extend(gone_member.map(|gone| removal(gone, self.leaving_nodes.contains(&gone.node))));
        changes.extend(self.member_to_retire().cloned().map(Change::Retire));
        if record.members.len() > self.wanted_nodes.len() {
            changes.extend(surplus_member.map(|surplus| removal(surplus, true)));
        }
        changes
    }

    /// Replicas that are wanted, are not members, have no backlog, and have almost all entries of the primary.
    fn ready_replicas(&self) -> impl Iterator<Item = ReplicaId> {
        let required =
            self.quorum_index.max(self.opening_sequence).saturating_sub(self.config.join_lag_entries);
        let is_ready = move |peer: &&Peer| {
            peer.stage == CatchUpStage::Streaming && peer.missing.is_none() && peer.acked >= required.max(1)
        };
        let peers = self.peers.iter().filter(is_ready).filter_map(|peer| peer.id.as_ref());
        let is_new = |replica: &&ReplicaId| self.may_join(&replica.node) && !self.record.contains(replica);
        std::iter::once(self.own.id()).chain(peers).filter(is_new).cloned()
    }

    fn may_join(&self, node: &NodeName) -> bool {
        let is_member = self.record.life_on(node).is_some();
        (self.wanted_nodes.contains(node) || is_member)
            && !self.gone_nodes.contains(node)
            && !self.is_retired(node)
    }

    /// The present replica on this member's node, if it continues the member's data.
    fn successor_of(&self, member: &ReplicaId) -> Option<ReplicaId> {
        if member.node == self.own.id().node {
            return Some(self.own.id().clone());
        }
        self.peers.iter().find(|peer| peer.continues(member))?.id.clone()
    }
}
