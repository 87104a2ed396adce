//! Remembers the users' partitions that the last failover has displaced. A move empties the workers that have no
//! replicated state, so a rebalance moves these partitions again instead of disturbing others.
//!
//! ```text
//!  A has its own p, and q from the failed node       the strategy: p to B, q stays       instead: p stays, q to B
//! ```
//!
//! Exchanging one move for another keeps the layout equally balanced, and moves no stored data.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::SortedMap;
use crate::cluster::membership::member::Member;
use crate::cluster::placement::draft::{ReplicaList, put_first};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::NodeName;
use crate::time::MonotonicTime;

/// How long the displaced partitions are remembered, while the failed node or its replacement may still arrive.
const REMEMBERED_FOR: Duration = Duration::from_secs(600);
/// Maximum number of rows that one search looks at.
const SEARCH_MAX: usize = 256;

/// The displaced partitions. Every voter derives them from the snapshots that it applies.
#[derive(Debug, Default)]
pub(crate) struct Displaced {
    partitions: BTreeSet<usize>,
    forget_at: MonotonicTime,
    /// True once a node has joined or returned. The next failover then replaces the set.
    has_heir: bool,
}

impl Displaced {
    pub(crate) fn handle_snapshot(&mut self, now: MonotonicTime, previous: &Snapshot, next: &Snapshot) {
        let failed: Vec<&NodeName> =
            next.members.iter().filter(|it| next.has_failed(it)).map(Member::name).collect();
        for (at, (was, is)) in previous.users().assignments.iter().zip(&next.users().assignments).enumerate()
        {
            if was.epoch != is.epoch && previous.primary(was).is_some_and(|it| failed.contains(&it.name())) {
                if std::mem::take(&mut self.has_heir) {
                    self.partitions.clear();
                }
                self.partitions.insert(at);
                self.forget_at = now + REMEMBERED_FOR;
            }
        }

        let was_absent =
            |it: &Member| previous.member(it.name().as_str()).is_none_or(|was| previous.has_failed(was));
        self.has_heir |= next.servers().any(|it| !next.has_failed(it) && was_absent(it));
    }

    pub(crate) fn advance(&mut self, now: MonotonicTime) {
        if now >= self.forget_at {
            self.partitions.clear();
        }
    }

    /// Changes `rows` so that displaced partitions move, where possible, and all other partitions keep their primaries.
    pub(crate) fn move_first(&self, rows: &mut [ReplicaList], snapshot: &Snapshot, members: &[Member]) {
        if self.partitions.is_empty() || rows.iter().any(Vec::is_empty) {
            return;
        }

        let homes = (snapshot.users().assignments.iter().enumerate())
            .map(|(at, assignment)| snapshot.primary(assignment).filter(|_| !self.partitions.contains(&at)))
            .map(|primary| primary.map(Member::name))
            .collect();
        let mut exchange = Exchange { rows, snapshot, homes, shares: SortedMap::new() };
        (0..exchange.rows.len()).for_each(|at| exchange.count(at));
        (0..exchange.rows.len()).for_each(|at| exchange.keep_at_home(at, members));
    }
}

/// The rows of a draft, while their primaries are exchanged.
struct Exchange<'a> {
    rows: &'a mut [ReplicaList],
    snapshot: &'a Snapshot,
    /// The current primary of each partition that is not displaced.
    homes: Vec<Option<&'a NodeName>>,
    shares: SortedMap<NodeName, Share>,
}

/// The partitions of which one node is the primary in the draft.
#[derive(Default)]
struct Share {
    all: BTreeSet<usize>,
    /// The partitions that are displaced, or that move anyway.
    movable: BTreeSet<usize>,
}

impl Exchange<'_> {
    fn keep_at_home(&mut self, at: usize, members: &[Member]) {
        let Some(home) = self.homes[at].filter(|home| self.rows[at][0] != **home) else { return };
        let Some(weight) = members.iter().find(|it| it.name() == home).map(|it| it.info.weight) else {
            return;
        };
        let share = self.share_len(home);
        if share == 0 || self.exchange(at, home, home) {
            return;
        }

        // If the partitions don't divide evenly, any of the nodes with the same weight may lead one more.
        for giver in members.iter().filter(|it| it.info.weight == weight).map(Member::name) {
            if self.share_len(giver) == share + 1 && self.exchange(at, home, giver) {
                return;
            }
        }
    }

    /// Leaves partition `at` with its current primary `home`, and moves a partition of `giver` instead. Returns whether
    /// that was possible.
    fn exchange(&mut self, at: usize, home: &NodeName, giver: &NodeName) -> bool {
        let taker = self.rows[at][0].clone();
        let Share { all, movable } = &self.shares[giver];
        let fitting = movable.iter().copied().take(SEARCH_MAX).find(|other| self.can_lead(*other, &taker));
        if let Some(other) = fitting
            && self.can_lead(at, home)
        {
            self.set_primary(other, &taker);
            self.set_primary(at, home);
            return true;
        }
        if self.snapshot.users().spec.replicated {
            return false;
        }

        // Without replicated state the other nodes of a row hold nothing, so partitions can exchange whole rows.
        let with_home = all.iter().copied().take(SEARCH_MAX).find(|row| self.can_lead(*row, home));
        let Some((other, with_home)) = movable.first().copied().zip(with_home) else { return false };
        if giver != home {
            self.rows.swap(other, with_home);
        }
        self.uncount(at);
        self.uncount(other);
        self.rows.swap(at, other);
        self.count(other);
        self.set_primary(at, home);
        true
    }

    fn can_lead(&self, at: usize, node: &NodeName) -> bool {
        let users = self.snapshot.users();
        let has_replica = self.rows[at].contains(node);
        if users.spec.replicated {
            has_replica && users.assignments[at].is_in_sync(node)
        } else {
            has_replica || users.spec.replication == 1
        }
    }

    fn set_primary(&mut self, at: usize, node: &NodeName) {
        self.uncount(at);
        if !self.rows[at].contains(node) {
            self.rows[at].remove(0);
        }
        put_first(&mut self.rows[at], node.clone());
        self.count(at);
    }

    fn share_len(&self, node: &NodeName) -> usize {
        self.shares.get(node).map_or(0, |share| share.all.len())
    }

    fn count(&mut self, at: usize) {
        let primary = &self.rows[at][0];
        let share = self.shares.entry(primary.clone()).or_default();
        share.all.insert(at);
        if self.homes[at] != Some(primary) {
            share.movable.insert(at);
        }
    }

    fn uncount(&mut self, at: usize) {
        if let Some(share) = self.shares.get_mut(&self.rows[at][0]) {
            share.all.remove(&at);
            share.movable.remove(&at);
        }
    }
}
