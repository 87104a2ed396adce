//! A node's own lease: the node requests it, counts it from the right moment, and remembers its releases.
//!
//! ```text
//!            grant, applied `newest`
//!   paused ─────────────────────────────▶ holding ──┐ renewed every L/3
//!      ▲                                     │  ▲───┘
//!      └────────────── until ◀───────────────┘
//! ```

#[cfg(feature = "self-checks")]
mod invariants;

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Config, Decision, LeaseDenial, Origin, Release, Reply, Request, Setting, SnapshotId};
use crate::SortedMap;
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Epoch, NodeBoot, NodeName, PartitionId, Term};
use crate::mark;
use crate::time::MonotonicTime;

/// Maximum number of requests that are remembered. At one request every L/30, a whole lease's worth fits.
const SENT_REQUESTS_MAX: usize = 64;

/// Next action of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send `request`. Its reply comes back through [`Holder::handle_reply`].
    SendRequest {
        /// Receiver. `None`: the node that this one takes for the leader, or else any voter.
        to: Option<NodeName>,
        /// The request.
        request: Request,
    },
    /// Publish the new end of the lease to the lease guard. Replies may leave strictly before `lease_end`.
    PublishLeaseEnd {
        /// The end of the lease.
        lease_end: MonotonicTime,
    },
    /// The lease ran out: no reply and no effect may leave the node. Raft, gossip, acknowledgements and seals continue.
    Pause,
    /// The lease is back: continue with what still belongs to this node.
    Resume,
}

/// The lease of one boot. Every node has one, the leader too, for as long as its process runs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Holder {
    me: NodeBoot,
    /// Its length follows `setting`.
    config: Config,
    setting: Setting,
    /// The leader that the node last learned of.
    leader: Option<NodeName>,
    /// Send times of the requests that may still be granted.
    sent_requests: SortedMap<u64, MonotonicTime>,
    last_number: u64,
    next_request_at: MonotonicTime,
    /// The newest term of a grant.
    term: Term,
    applied_snapshot: SnapshotId,
    /// Grants that count once the node has applied their snapshot, each with its end.
    pending_grants: BTreeMap<SnapshotId, MonotonicTime>,
    lease_end: MonotonicTime,
    /// The newest released epoch of each partition that has no new epoch in a snapshot yet.
    releases: SortedMap<PartitionId, Epoch>,
    /// True if some of them were recorded after the last request was sent.
    has_unsent_releases: bool,
    returned: bool,
    paused: bool,
    rejection: Option<LeaseDenial>,
}

impl Holder {
    /// The lease of a node that has just started: it holds none, is paused, and requests one immediately.
    pub fn new(me: NodeBoot, config: Config) -> Self {
        Self {
            me,
            config,
            setting: Setting::new(Origin::Inherited, config.length),
            leader: None,
            sent_requests: SortedMap::new(),
            last_number: 0,
            next_request_at: MonotonicTime::ZERO,
            term: Term::ZERO,
            applied_snapshot: SnapshotId::ZERO,
            pending_grants: BTreeMap::new(),
            lease_end: MonotonicTime::ZERO,
            releases: SortedMap::new(),
            has_unsent_releases: false,
            returned: false,
            paused: true,
            rejection: None,
        }
    }

    /// Call this at the time of [`Self::wake_at`], or at any other.
    pub fn handle_wake(&mut self, now: MonotonicTime) -> Vec<Action> {
        let mut actions = self.publish_changes(now, self.lease_end);
        if now >= self.next_request_at {
            actions.push(self.send_request(now));
        }
        actions
    }

    /// Another node leads, or the node has a new session with the same leader. The node sends a request immediately,
    /// unless it has just sent one. After a freeze that this node's clock did not count, the response is the first sign
    /// that its lease has expired.
    pub fn handle_leader(&mut self, now: MonotonicTime, leader: NodeName) -> Vec<Action> {
        let mut actions = self.publish_changes(now, self.lease_end);
        let requested_recently = self
            .sent_requests
            .last_key_value()
            .is_some_and(|(_, sent)| now < *sent + self.config.retry_every());
        if self.leader.as_ref() != Some(&leader) || !requested_recently {
            self.leader = Some(leader);
            actions.push(self.send_request(now));
        }
        actions
    }

    /// A reply arrived. A reply to another boot, to an unknown number, or from an older term is ignored.
    pub fn handle_reply(&mut self, now: MonotonicTime, reply: Reply) -> Vec<Action> {
        let previous_end = self.lease_end;
        if reply.to == self.me && !self.returned {
            match reply.decision {
                Decision::Granted { term, length, newest } => {
                    self.apply_grant(now, reply.number, term, length, newest);
                }
                Decision::Rejected(reason) => self.apply_denial(now, reply.number, reason),
            }
        }
        self.publish_changes(now, previous_end)
    }

    /// The node has applied `snapshot`, and stopped everything that this snapshot, or any before it, took from it.
    ///
    /// Snapshots between the last one and this one may have been missed. Epochs only rise, so a partition that moved away
    /// and back has another epoch, and its worker of the old epoch must be stopped too.
    pub fn handle_snapshot_applied(&mut self, now: MonotonicTime, snapshot: &Snapshot) -> Vec<Action> {
        let previous_end = self.lease_end;
        let applied_snapshot = SnapshotId::from(snapshot);
        if applied_snapshot > self.applied_snapshot {
            let same_generation = applied_snapshot.generation == self.applied_snapshot.generation;
            self.applied_snapshot = applied_snapshot;
            self.releases.retain(|partition, released| {
                same_generation && snapshot.assignment(*partition).is_some_and(|now| now.epoch <= *released)
            });

            let not_yet_applied = self
                .pending_grants
                .split_off(&SnapshotId { version: applied_snapshot.version.next(), ..applied_snapshot });
            let effective = std::mem::replace(&mut self.pending_grants, not_yet_applied);
            if !self.returned {
                self.lease_end = effective.into_values().fold(self.lease_end, MonotonicTime::max);
            }

            let previous = self.setting;
            self.setting = previous.under(snapshot);
            self.config.length = self.setting.length;
            if !self.holds(now) || self.setting != previous {
                // The snapshot is applied now, so the leader won't deny the lease again for that reason. A change of
                // the lease may also wait for this request.
                self.next_request_at = self.next_request_at.min(now);
            }
        }

        self.publish_changes(now, previous_end)
    }

    /// The node has stopped serving these partitions under these epochs, and promises this for good.
    ///
    /// Stop first, then call this, and then [`Self::handle_wake`], which sends the release. Another node may serve a moment later.
    ///
    /// No worker may start to serve the partition again between the stop and this call. So don't pass the release
    /// through a message: that would leave a gap in which a restarted worker finds no release and continues to serve.
    pub fn record_releases(&mut self, now: MonotonicTime, released: impl IntoIterator<Item = Release>) {
        for Release { partition, epoch } in released {
            let known = self.releases.entry(partition).or_insert(epoch);
            *known = epoch.max(*known);
        }
        self.next_request_at = self.next_request_at.min(now);
        self.has_unsent_releases = true;
    }

    /// The node leaves its cluster to join another, with everything stopped. It has no lease there, and knows none of
    /// that cluster's snapshots. The request numbers continue, so that a late grant by the previous leader has no
    /// effect.
    pub fn handle_cluster_left(&mut self, now: MonotonicTime) -> Vec<Action> {
        let previous_end = self.lease_end;
        let Self { last_number, paused, setting, .. } = *self;
        *self = Self { last_number, paused, setting, ..Self::new(self.me.clone(), self.config) };
        let mut actions = self.publish_changes(now, previous_end);
        actions.push(self.send_request(now));
        actions
    }

    /// The process is about to exit. Everything is stopped, and the lease is returned permanently.
    pub fn handle_stopping(&mut self, now: MonotonicTime) -> Vec<Action> {
        let previous_end = self.lease_end;
        self.returned = true;
        self.lease_end = MonotonicTime::ZERO;
        self.pending_grants.clear();
        let mut actions = self.publish_changes(now, previous_end);
        actions.push(self.send_request(now));
        actions
    }

    /// Returns whether the node may reply at `now`. Read the value for the reply first, and check this afterwards.
    pub fn holds(&self, now: MonotonicTime) -> bool {
        now < self.lease_end
    }

    /// End of the lease. The node may reply strictly before it. The hot path compares only this number.
    pub const fn lease_end(&self) -> MonotonicTime {
        self.lease_end
    }

    /// Time at which [`Self::handle_wake`] should be called next.
    pub fn wake_at(&self) -> MonotonicTime {
        if self.paused { self.next_request_at } else { self.next_request_at.min(self.lease_end) }
    }

    /// The settings of leases, with the length in force.
    pub const fn config(&self) -> Config {
        self.config
    }

    /// The snapshot that the node has applied.
    pub const fn applied_snapshot(&self) -> SnapshotId {
        self.applied_snapshot
    }

    /// Reason why the last request was denied, if it was. A node that is not ready shows this reason.
    pub const fn rejection(&self) -> Option<&LeaseDenial> {
        self.rejection.as_ref()
    }

    /// The releases whose partitions have no new epoch in a snapshot yet.
    pub fn releases(&self) -> impl Iterator<Item = Release> {
        self.releases.iter().map(|(partition, epoch)| Release { partition: *partition, epoch: *epoch })
    }

    fn apply_grant(
        &mut self,
        now: MonotonicTime,
        number: u64,
        term: Term,
        length: Duration,
        newest: SnapshotId,
    ) {
        if term < self.term {
            mark!("holder: a grant of an older term arrives");
            return;
        }
        let Some(sent) = self.sent_requests.remove(&number) else { return };
        self.term = term;
        self.rejection = None;
        // The lease counts from the sending, because the leader counts from the arrival, which is never earlier.
        let lease_end = sent + length.min(self.config.length);
        if newest <= self.applied_snapshot {
            self.lease_end = self.lease_end.max(lease_end);
        } else {
            mark!("holder: a grant waits for a snapshot that is not applied");
            // The snapshot that is not applied yet may be the one that deposed this node while it was frozen.
            self.pending_grants.retain(|_, lease_end| now < *lease_end);
            let known = self.pending_grants.entry(newest).or_insert(lease_end);
            *known = lease_end.max(*known);
        }
        let next = self.next_request_time(now, sent, lease_end);
        // Releases that were recorded since that request left are sent as soon as the node is woken for them.
        self.next_request_at = if self.has_unsent_releases { self.next_request_at.min(next) } else { next };
    }

    fn apply_denial(&mut self, now: MonotonicTime, number: u64, reason: LeaseDenial) {
        if number != self.last_number {
            return;
        }
        match &reason {
            LeaseDenial::NotLeader { leader } => self.leader.clone_from(leader),
            // The leader counts a lease as expired only after its holder does. If this node still holds it, its clock
            // stood still, as it does while a hypervisor pauses the machine, or its process was mistaken for dead.
            LeaseDenial::Expired { .. } => {
                if self.holds(now) {
                    mark!("holder: the leader has ended a lease that the node still holds");
                }
                self.lease_end = MonotonicTime::ZERO;
                self.pending_grants.clear();
                self.sent_requests.clear();
            }
            LeaseDenial::NoQuorum | LeaseDenial::NotReady | LeaseDenial::NotMember | LeaseDenial::Leaving => {
            }
        }
        self.rejection = Some(reason);
        self.next_request_at = self.next_request_at.min(now + self.config.retry_every());
    }

    fn send_request(&mut self, now: MonotonicTime) -> Action {
        let length = self.config.length;
        self.sent_requests.retain(|_, sent| now < *sent + length);
        while self.sent_requests.len() >= SENT_REQUESTS_MAX {
            self.sent_requests.pop_first();
        }
        self.has_unsent_releases = false;
        self.last_number += 1;
        self.sent_requests.insert(self.last_number, now);
        self.next_request_at = self.next_request_time(now, now, self.lease_end);
        let request = Request {
            from: self.me.clone(),
            number: self.last_number,
            applied_snapshot: self.applied_snapshot,
            releases: self.releases().collect(),
            returned: self.returned,
        };
        Action::SendRequest { to: self.leader.clone(), request }
    }

    /// With more than half a lease left, the usual interval is short enough.
    fn next_request_time(
        &self,
        now: MonotonicTime,
        sent: MonotonicTime,
        lease_end: MonotonicTime,
    ) -> MonotonicTime {
        if lease_end.since(now) > self.config.length / 2 {
            sent + self.config.renew_every()
        } else {
            now + self.config.retry_every()
        }
    }

    fn publish_changes(&mut self, now: MonotonicTime, previous_end: MonotonicTime) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.lease_end != previous_end {
            actions.push(Action::PublishLeaseEnd { lease_end: self.lease_end });
        }
        let paused = !self.holds(now);
        if paused != self.paused {
            self.paused = paused;
            actions.push(if paused { Action::Pause } else { Action::Resume });
        }
        actions
    }
}
