//! Takeover by a new primary, from its nomination until it holds all acknowledged entries.

use super::{Action, LogSource, Phase, Primary};
use crate::ids::NodeName;
use crate::mark;
use crate::partitions::replication::log::{Body, Payload, ReplicatedEntry};
use crate::partitions::replication::peer::Peer;
use crate::partitions::replication::wire::Request;
use crate::partitions::replication::{LogPosition, ReplicaId, SealProgress};
use crate::time::MonotonicTime;

/// Number of unanswered requests to the source of the best log before another source is selected.
const FETCH_RETRIES_MAX: u8 = 10;

impl<E: Payload> Primary<E> {
    /// Members that delay the opening of the partition while the primary is sealing.
    pub fn seal_progress(&self) -> SealProgress {
        let needed = self.record.seal_quorum();
        let mut progress = SealProgress { needed, ..SealProgress::default() };
        for member in &self.record.members {
            progress.survivors.extend(self.last_entry_of(member).map(|(last, replica)| (replica, last)));
            let replaces = |replica: &ReplicaId| replica.node == member.node && replica != member;
            if self.has_sealed(member) {
                progress.sealed += 1;
            } else if replaces(self.own.id()) || self.peers.iter().filter_map(|p| p.id.as_ref()).any(replaces)
            {
                progress.lost.push(member.clone());
            } else {
                progress.awaited.push(member.clone());
            }
        }
        progress
    }

    /// Selects the best log once S members have sealed the epoch. It contains all acknowledged entries, because every W
    /// members and every S members have one in common.
    ///
    /// The best log is the one with the newest *last entry*, even if it is shorter. The entries of a newer epoch's
    /// primary follow all entries that were acknowledged before, while a longer log may only have more entries of an
    /// older epoch.
    pub(super) fn adopt_if_sealed(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        if self.phase != Phase::Sealing {
            return;
        }

        if self.record.is_unopened() {
            // If an accepted loss has abandoned all data, this node's replica must not keep any either.
            match self.own.commit_position() == LogPosition::ZERO {
                true => {
                    self.own.truncate_uncommitted_after(0);
                    self.phase = Phase::Adopting;
                }
                false => self.discard(actions),
            }
            return;
        }

        let members = &self.record.members;
        let sealed: Vec<&ReplicaId> = members.iter().filter(|member| self.has_sealed(member)).collect();
        let mut reports: Vec<_> = sealed.iter().filter_map(|member| self.last_entry_of(member)).collect();
        if sealed.len() < self.record.seal_quorum() {
            // Fewer than S members still have their stores. So only what the disks kept can help, and that is needed
            // from *all* members, whatever their store ids are now.
            reports = members.iter().filter_map(|member| self.last_entry_of(member)).collect();
            if reports.len() < members.len() {
                return;
            }
            let lost = members.iter().filter(|member| !self.has_sealed(member)).cloned().collect();
            mark!("primary: too few stores are left, and it opens from all disks");
            self.renewing = true;
            actions.push(Action::Renewing { lost });
        }

        let Some((last, id)) = reports.into_iter().max() else { return };
        // Entries that are committed here but missing on all members were abandoned in an accepted loss. The exception
        // is that all members lost their stores together. Then this replica may be the only one that still has the
        // entries.
        let has_newer = self.own.commit_position() > last;
        if has_newer && !self.renewing {
            return self.discard(actions);
        }

        self.phase = Phase::Adopting;
        // A log with that entry also has all entries before it.
        if has_newer || self.own.contains(last) {
            // If this replica is not a member, its later entries counted for no quorum, or were abandoned.
            if !self.renewing && !self.own_continues_member() {
                self.own.truncate_uncommitted_after(last.sequence);
            }
            return;
        }

        mark!("primary: a takeover fetches a better log");
        self.source = Some(LogSource { id, last, requested_at: now, retries: 0, installed: 0 });
        self.fetch(now, actions);
    }

    /// This node has the best log. An opening entry of the present epoch makes it the log of this epoch.
    pub(super) fn open_if_adopted(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        // This node's own seal counts like any other, so it must survive a restart before the epoch opens (R3).
        if self.phase != Phase::Adopting || self.source.is_some() || !self.own.is_written(self.own_seal_write)
        {
            return;
        }
        self.phase = Phase::Opening;
        self.holders.clear();
        self.update_peers();
        self.own.push(ReplicatedEntry { epoch: self.fence.epoch, body: Body::Opening });
        self.opening_sequence = self.own.last().sequence;
        self.quorum_index = self.own.commit_position().sequence;
        for at in 0..self.peers.len() {
            if self.peers[at].sealed {
                self.catch_up(now, at, actions);
            }
        }
    }

    /// Requests the next entries from the source.
    pub(super) fn fetch(&mut self, now: MonotonicTime, actions: &mut Vec<Action<E>>) {
        let Some(source) = &mut self.source else { return };
        if self.own.contains(source.last) {
            self.source = None;
            return;
        }
        source.requested_at = now;
        let request = Request::Fetch {
            fence: self.fence,
            store_id: source.id.life,
            requester_store_id: self.own.id().life,
            last: self.own.last(),
            shared: self.own.shared_position(),
        };
        actions.push(Action::Send { to: source.id.node.clone(), request });
    }

    /// Adds a part of the best log.
    pub(super) fn adopt_tail(
        &mut self,
        now: MonotonicTime,
        replica: &ReplicaId,
        prev: LogPosition,
        entries: Vec<ReplicatedEntry<E>>,
        actions: &mut Vec<Action<E>>,
    ) {
        let Some(source) = self.source.as_mut().filter(|source| source.id == *replica) else { return };
        if source.is_outdated(prev) {
            return;
        }

        let before = (self.own.last(), self.own.matched());
        match self.own.accept(&self.fence, prev, entries) {
            Ok(()) => {
                // A duplicate response must not lead to a duplicate request.
                if (self.own.last(), self.own.matched()) != before || self.own.contains(source.last) {
                    source.retries = 0;
                    self.fetch(now, actions);
                }
            }
            // The logs differ after a common entry, or the source has its log from the beginning but is missing entries
            // that are committed here.
            Err(_) if self.own.contains(prev) || prev == LogPosition::ZERO => self.discard(actions),
            Err(_) => {}
        }
    }

    /// This node's replica contains entries that the members have abandoned. It is not a member and can never follow
    /// them. Its data is quarantined, and the epoch is released before anything was written in it.
    pub(super) fn discard(&mut self, actions: &mut Vec<Action<E>>) {
        if !self.has_ended() {
            mark!("primary: its replica has entries that were given up");
            self.source = None;
            self.phase = Phase::Released;
            actions.push(Action::DiscardReplica);
        }
    }

    /// Retries the request if the source has not responded, and selects another source after a while.
    pub(super) fn retry_source(
        &mut self,
        now: MonotonicTime,
        can_arrive: impl Fn(&NodeName) -> bool,
        actions: &mut Vec<Action<E>>,
    ) {
        let Some(source) = &mut self.source else { return };
        let changed = |peer: &Peer| peer.node == source.id.node && peer.id.as_ref() != Some(&source.id);
        let changed = self.peers.iter().any(changed);
        if !changed
            && (now.since(source.requested_at) < self.config.retry_every || can_arrive(&source.id.node))
        {
            return;
        }

        source.retries += 1;
        if !changed && source.retries < FETCH_RETRIES_MAX {
            self.fetch(now, actions);
            return;
        }

        mark!("primary: the source of the best log is gone, and it seals again");

        // Any S members are sufficient. The present source must seal the epoch again before it counts.
        let gone = source.id.clone();
        self.source = None;
        // The next source may not have the entries of this source. Its response would then look like a log that
        // conflicts with ours.
        self.own.forget_matched();
        self.renewing = false;
        self.phase = Phase::Sealing;
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id.as_ref() == Some(&gone)) {
            peer.sealed = false;
        }
    }

    /// True if this member, with the store id in the replica set, has sealed the epoch.
    fn has_sealed(&self, member: &ReplicaId) -> bool {
        match member == self.own.id() {
            true => self.own.is_written(self.own_seal_write),
            false => self.peer_of(member).is_some_and(|peer| peer.sealed),
        }
    }

    /// True if this node's replica is a member, or continues the data of one.
    fn own_continues_member(&self) -> bool {
        let member = self.record.life_on(&self.own.id().node);
        member.is_some_and(|id| id == self.own.id().life || self.own.former_store_ids().contains(&id))
    }

    /// Last entry and present id of the replica that has this member's data.
    fn last_entry_of(&self, member: &ReplicaId) -> Option<(LogPosition, ReplicaId)> {
        if member.node == self.own.id().node {
            let has_reported = self.own_continues_member() && self.own.is_written(self.own_seal_write);
            return has_reported.then(|| (self.own.last(), self.own.id().clone()));
        }
        let peer = self.peers.iter().find(|peer| peer.sealed && peer.continues(member))?;
        Some((peer.last, peer.id.clone()?))
    }
}
