//! Simplified replicas that follow their contract. A primary opens its partition once enough members are available,
//! creates the wanted replicas, and requests their membership.

use std::collections::BTreeMap;
use std::time::Duration;

use tumen_core::MonotonicTime;
use tumen_core::cluster::consensus::control::{Command, CommandOutcome, InSyncUpdate};
use tumen_core::cluster::placement::snapshot::{Assignment, Snapshot};
use tumen_core::ids::{Epoch, NodeBoot, NodeName, PartitionId, StoreId};
use tumen_core::partitions::replica_set::{Change, ReplicaId};
use tumen_core::partitions::replication::{LogPosition, LossNotAccepted, SealProgress};

use super::{Event, World};

/// Interval in which a node checks the replicas of the partitions that it serves.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(40);

/// Start time of each transfer, by partition and target.
#[derive(Default)]
pub(super) struct Transfers(BTreeMap<(PartitionId, ReplicaId), MonotonicTime>);

/// Replica of a boot. Without a disk, its data exist as long as the boot.
fn replica_of(boot: &NodeBoot) -> ReplicaId {
    ReplicaId { node: boot.node.clone(), life: StoreId(boot.boot.0) }
}

impl World {
    fn is_running(&self, replica: &ReplicaId) -> bool {
        self.boot_of(&replica.node)
            .is_some_and(|boot| replica_of(&boot) == *replica && !self.is_frozen(&boot))
    }

    pub(super) fn check_replicas(&mut self, me: &NodeBoot) {
        self.post_in(me, CHECK_EVERY, Event::CheckReplicas);
        let Some(snapshot) = self.control.snapshot.clone() else { return };
        let serving: Vec<_> = self.nodes[me].reconcile.serving().collect();
        let mut updates = Vec::new();
        for (partition, epoch) in serving {
            let Some(now) = snapshot.assignment(partition).filter(|a| a.epoch == epoch) else { continue };
            if let Some(change) = self.next_change(me, &snapshot, partition, now) {
                updates.push(InSyncUpdate { partition, epoch, revision: now.revision, change });
            }
        }
        if let Some(leader) = self.leader.clone().filter(|_| !updates.is_empty()) {
            self.send(&leader, Event::InSyncUpdatesRequested(updates));
        }
    }

    /// The next change that the primary of a partition requests.
    fn next_change(
        &mut self,
        me: &NodeBoot,
        snapshot: &Snapshot,
        partition: PartitionId,
        assignment: &Assignment,
    ) -> Option<Change> {
        let record = assignment.record();
        let mine = replica_of(me);
        if record.members.is_empty() {
            return Some(Change::Add(mine));
        }
        let there = record.members.iter().filter(|replica| self.is_running(replica)).count();
        if there < record.seal_quorum() {
            // The partition is lost or waits for its members, so no node may serve it.
            return None;
        }
        let wanted: Vec<ReplicaId> = (assignment.copies.iter())
            .filter_map(|at| self.boot_of(snapshot.members[*at as usize].name()))
            .map(|boot| replica_of(&boot))
            .collect();
        let missing = std::iter::once(&mine).chain(&wanted);
        let missing =
            missing.filter(|replica| !record.contains(replica) && self.is_running(replica)).cloned();
        for replica in missing.collect::<Vec<_>>() {
            let now = self.now;
            let pause = Duration::from_millis(u64::from(self.chance(150)));
            let transfers = &mut self.nodes.get_mut(me).unwrap().transfers.0;
            if now < *transfers.entry((partition, replica.clone())).or_insert(now + pause) {
                continue;
            }
            // A node has only one replica, so its previous store is removed before any other.
            let previous = record
                .life_on(&replica.node)
                .map(|store_id| ReplicaId { node: replica.node.clone(), life: store_id });
            let goes = || record.members.iter().find(|old| !wanted.contains(old) && **old != mine).cloned();
            return Some(match previous.or_else(goes) {
                Some(old) => Change::Swap(old, replica),
                None => Change::Add(replica),
            });
        }
        let whole = wanted.iter().all(|replica| record.contains(replica));
        let goes = record.members.iter().find(|old| !wanted.contains(old) && **old != mine)?;
        // Fewer replicas are wanted. This one retires as planned, because it is still available.
        let fewer = record.members.len() > assignment.copies.len() && self.is_running(goes);
        let change = if fewer { Change::Retire(goes.clone()) } else { Change::Drop(goes.clone()) };
        (whole && record.changed(&change).is_ok()).then_some(change)
    }

    /// Partitions with fewer available members than a new primary needs.
    pub(crate) fn lost(&self) -> Vec<PartitionId> {
        let lost = |(partition, assignment): (PartitionId, &Assignment)| {
            let record = assignment.record();
            let there = record.members.iter().filter(|replica| self.is_running(replica)).count();
            (there < record.seal_quorum()).then_some(partition)
        };
        self.snapshot().partitions().filter_map(lost).collect()
    }

    /// Requests that a primary reports the partition as lost and releases it.
    pub(super) fn release_lost(
        &mut self,
        me: &NodeBoot,
        leader: &NodeBoot,
        partition: PartitionId,
        epoch: Epoch,
    ) {
        let snapshot = self.control.snapshot.clone().unwrap();
        let serves = self.nodes[me].reconcile.serves(partition, epoch);
        let record = snapshot.assignment(partition).map(Assignment::record).unwrap_or_default();
        let mut progress = SealProgress { needed: record.seal_quorum(), ..SealProgress::default() };
        for member in record.members {
            let present = self.boot_of(&member.node);
            match present {
                Some(_) if self.is_running(&member) => {
                    progress.sealed += 1;
                    progress.survivors.push((member, LogPosition::new(epoch, 1)));
                }
                Some(boot) if !self.is_frozen(&boot) => progress.lost.push(member),
                _ => progress.awaited.push(member),
            }
        }
        let alive = |node: &NodeName| snapshot.member(node.as_str()).is_some_and(|m| m.status.may_serve());
        let response = match progress.check_lost(alive) {
            Ok(()) if serves => Ok(progress),
            Ok(()) => Err(LossNotAccepted::NotSealing),
            Err(err) => Err(err),
        };
        if response.is_ok() {
            let actions =
                self.nodes.get_mut(me).unwrap().reconcile.handle_release_requested(partition, epoch);
            self.run_reconcile(me, actions);
        }
        self.send(leader, Event::LostReleased(partition, epoch, response));
    }

    pub(super) fn commit_in_sync_updates(&mut self, me: &NodeBoot, command: &Command, leads: bool) {
        let lost = self.chance(1000) < self.unknown_outcomes;
        if leads && !lost {
            let outcome = self.control.apply(command);
            assert!(matches!(outcome, CommandOutcome::InSyncUpdated(_)), "{outcome:?}");
            let control = self.control.clone();
            for id in self.alive().collect::<Vec<_>>() {
                self.send(&id, Event::Control(control.clone()));
            }
        }
        let wait = Duration::from_millis(if lost { 300 } else { 2 });
        self.post_in(me, wait, Event::InSyncOutcome);
    }

    /// Checks that a partition with a new primary has a member as primary, if one was available that could lead.
    pub(super) fn check_promoted(&self, previous: &Snapshot, snapshot: &Snapshot) {
        for (partition, assignment) in snapshot.partitions() {
            let replicated = snapshot.group(partition.group).is_some_and(|group| group.spec.replicated);
            let moved = previous.assignment(partition).is_some_and(|old| old.epoch != assignment.epoch);
            let Some(primary) = snapshot.primary(assignment).filter(|_| replicated && moved) else {
                continue;
            };
            if assignment.members.is_empty() || assignment.is_in_sync(primary.name()) {
                continue;
            }
            let better = assignment.members.iter().find(|replica| {
                snapshot
                    .member(replica.node.as_str())
                    .is_some_and(|it| it.status.may_lead() && !snapshot.is_silent(it))
            });
            assert_eq!(better, None, "at {}: {partition} goes to {}", self.now, primary.name());
        }
    }

    /// Checks that the replica sets equal the wanted replicas.
    pub(crate) fn check_replica_sets(&self) {
        for (partition, assignment) in self.snapshot().partitions() {
            let wanted = assignment.copies.iter().map(|at| self.snapshot().members[*at as usize].id());
            let mut wanted: Vec<ReplicaId> = wanted.map(replica_of).collect();
            wanted.sort();
            assert_eq!(assignment.members, wanted, "{partition}");
        }
    }

    /// Smallest and largest number of primaries on a running node.
    pub(crate) fn primaries(&self) -> (usize, usize) {
        let served = self.served();
        let count = |id: &NodeBoot| served.values().filter(|boot| *boot == id).count();
        let counts: Vec<usize> = self.running().iter().map(count).collect();
        (*counts.iter().min().unwrap(), *counts.iter().max().unwrap())
    }
}
