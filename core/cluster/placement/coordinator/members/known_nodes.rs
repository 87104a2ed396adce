//! The leader's observations of each node, from which it derives the member list.
//!
//! ```text
//!             window closes            proof, or lease surely over             rebuild_after
//!   waiting ───────────────▶ Up ──────────────────────────────────▶ Lost ─────────────────────▶ removed
//!                            │ ▲                                      │
//!              stops, drains │ └──────────── returns ─────────────────┤
//!                            ▼                                        │
//!                       Away / Leaving ──── rejoin_grace over, or replicas moved away ────▶ removed
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::SortedMap;
use crate::cluster::consensus::lease::{Request, SnapshotId};
use crate::cluster::membership::member::{Member, NodeInfo, Status};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Boot, NodeBoot, NodeName};
use crate::time::MonotonicTime;

/// Planned departure of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Departure {
    /// Its process stops. It keeps its replicas, and stays a member for `grace`. Zero means that it is not expected back.
    Stop {
        /// Time for which it stays a member.
        grace: Duration,
    },
    /// The node hands over all its primaries, and keeps running.
    Drain {
        /// True if its replicas move away too. After that it is no longer a member.
        leave: bool,
    },
}

/// The leader's observations of one node.
#[derive(Clone, Debug)]
pub(crate) struct KnownNode {
    /// The node's description of itself, from its newest boot.
    pub(crate) info: NodeInfo,
    /// True if a session with that boot is open.
    pub(crate) connected: bool,
    /// Time at which its last session was closed, or zero if it had none. `None`: the session is open, or fell silent.
    pub(crate) closed_at: Option<MonotonicTime>,
    /// Time of that boot's last lease request in this term. `None` if there was none.
    pub(crate) last_lease_request: Option<MonotonicTime>,
    /// Last time at which that boot responded on its data lane while its control lane was stalled.
    pub(crate) stalled_at: Option<MonotonicTime>,
    /// The newest snapshot that that boot has applied.
    pub(crate) applied_snapshot: SnapshotId,
    /// This boot and all earlier boots are certainly dead.
    pub(crate) last_dead_boot: Option<Boot>,
    /// Time since which its status is not `Up`, if it is not.
    pub(crate) gone_since: Option<MonotonicTime>,
}

impl KnownNode {
    fn new(info: NodeInfo) -> Self {
        Self {
            info,
            connected: false,
            closed_at: Some(MonotonicTime::ZERO),
            last_lease_request: None,
            stalled_at: None,
            applied_snapshot: SnapshotId::ZERO,
            last_dead_boot: None,
            gone_since: None,
        }
    }

    /// Returns whether this boot of the node is certainly dead.
    pub(crate) fn is_dead(&self, boot: Boot) -> bool {
        self.last_dead_boot.is_some_and(|dead| boot <= dead)
    }
}

/// All nodes that the leader knows.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownNodes {
    nodes: SortedMap<NodeName, KnownNode>,
}

impl KnownNodes {
    pub(crate) fn get(&self, name: &NodeName) -> Option<&KnownNode> {
        self.nodes.get(name)
    }

    /// Returns the entry of a node if this is the newest known boot of it.
    fn current(&mut self, id: &NodeBoot) -> Option<&mut KnownNode> {
        self.nodes.get_mut(&id.node).filter(|seen| seen.info.boot() == id.boot)
    }

    /// A session opened. A newer boot replaces an older one, and an older one is ignored.
    pub(crate) fn handle_connected(&mut self, info: &NodeInfo) {
        let seen = self.nodes.entry(info.name().clone()).or_insert_with(|| KnownNode::new(info.clone()));
        if info.boot() < seen.info.boot() {
            return;
        }
        if info.boot() > seen.info.boot() {
            let kept = KnownNode {
                last_dead_boot: seen.last_dead_boot,
                gone_since: seen.gone_since,
                ..KnownNode::new(info.clone())
            };
            *seen = kept;
        }
        seen.info = info.clone();
        seen.connected = true;
        seen.closed_at = None;
    }

    pub(crate) fn handle_disconnected(&mut self, id: &NodeBoot, closed_at: Option<MonotonicTime>) {
        if let Some(seen) = self.current(id) {
            seen.connected = false;
            seen.closed_at = closed_at;
        }
    }

    pub(crate) fn handle_stalled(&mut self, now: MonotonicTime, id: &NodeBoot) {
        if let Some(seen) = self.current(id) {
            seen.stalled_at = Some(now);
        }
    }

    pub(crate) fn handle_lease_request(&mut self, now: MonotonicTime, request: &Request) {
        if let Some(seen) = self.current(&request.from) {
            seen.last_lease_request = Some(now);
            seen.applied_snapshot = request.applied_snapshot;
        }
    }

    /// Marks a boot as certainly dead.
    pub(crate) fn mark_dead(&mut self, id: &NodeBoot) {
        if let Some(seen) = self.nodes.get_mut(&id.node) {
            seen.last_dead_boot = seen.last_dead_boot.max(Some(id.boot));
            if seen.info.boot() <= id.boot {
                seen.connected = false;
            }
        }
    }

    /// Reverts the mark that a boot is dead. Earlier boots stay dead.
    pub(crate) fn mark_alive(&mut self, id: &NodeBoot) {
        if let Some(seen) = self.nodes.get_mut(&id.node).filter(|seen| seen.last_dead_boot == Some(id.boot)) {
            seen.last_dead_boot = id.boot.0.checked_sub(1).map(Boot);
        }
    }

    /// Connected nodes that are not marked as dead, sorted by name.
    pub(crate) fn present(&self) -> impl Iterator<Item = &KnownNode> {
        self.nodes.values().filter(|seen| seen.connected && !seen.is_dead(seen.info.boot()))
    }

    /// Returns whether every serving member has applied the snapshot `id` or a later one.
    pub(crate) fn all_applied(&self, snapshot: &Snapshot, id: SnapshotId) -> bool {
        snapshot
            .members
            .iter()
            .filter(|member| member.status.may_serve())
            .all(|member| self.get_boot(member.id()).is_some_and(|seen| seen.applied_snapshot >= id))
    }

    /// Forgets how long nodes have been gone, because a new leader starts its own count.
    pub(crate) fn start_term(&mut self) {
        for seen in self.nodes.values_mut() {
            seen.gone_since = None;
            seen.last_lease_request = None;
        }
    }

    /// Forgets nodes that are neither members nor connected, so that the list stays as small as the cluster.
    pub(crate) fn forget_non_members(&mut self, members: &[Member]) {
        let is_member = |name: &NodeName| members.binary_search_by(|m| m.name().cmp(name)).is_ok();
        self.nodes.retain(|name, seen| seen.connected || is_member(name));
    }

    /// Records since when each member that is not `Up` has been so.
    pub(crate) fn record_statuses(&mut self, now: MonotonicTime, members: &[Member]) {
        for member in members {
            let Some(seen) = self.learn_member(member) else { continue };
            match member.status {
                Status::Up => seen.gone_since = None,
                Status::Leaving | Status::Away | Status::Lost => {
                    seen.gone_since.get_or_insert(now);
                }
            }
        }
    }

    fn learn_member(&mut self, member: &Member) -> Option<&mut KnownNode> {
        if !self.nodes.contains_key(member.name()) {
            self.nodes.insert(member.name().clone(), KnownNode::new(member.info.clone()));
        }
        self.nodes.get_mut(member.name())
    }

    /// Returns the entry of a node for reading, if this is the newest known boot of it.
    pub(crate) fn get_boot(&self, id: &NodeBoot) -> Option<&KnownNode> {
        self.get(&id.node).filter(|seen| seen.info.id == *id)
    }

    /// Returns whether this boot is certainly dead.
    pub(crate) fn is_dead(&self, id: &NodeBoot) -> bool {
        self.get(&id.node).is_some_and(|seen| seen.is_dead(id.boot))
    }

    /// The present nodes, as members of a first snapshot. Caller nodes join later, so that they don't count for
    /// `min_nodes`.
    pub(crate) fn present_members(&self) -> Vec<Member> {
        let member = |seen: &KnownNode| Member { info: seen.info.clone(), status: Status::Up };
        self.present().filter(|seen| !seen.info.is_caller()).map(member).collect()
    }
}

/// Combines a burst of joins into one change. The window closes once no node has joined for a quiet time, or at the
/// latest a fixed time after the first join.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    waiting: Vec<NodeBoot>,
    opened_at: Option<MonotonicTime>,
    changed_at: Option<MonotonicTime>,
    /// Time at which the last window closed with a change.
    last_closed_at: Option<MonotonicTime>,
}

/// Durations of a [`Window`].
#[derive(Clone, Copy, Debug)]
pub struct WindowConfig {
    /// Quiet time after the last join before the snapshot changes. Default 100 ms. At most `quiet_again`.
    pub quiet: Duration,
    /// The quiet time if the last such change was less than `recent` ago. Default 600 ms. At most `longest`.
    pub quiet_again: Duration,
    /// Time for which a change counts as recent. Default 5 s.
    pub recent: Duration,
    /// Maximum wait of a join, however many follow it. Default 3 s.
    pub longest: Duration,
}

impl Default for WindowConfig {
    fn default() -> Self {
        Self {
            quiet: Duration::from_millis(100),
            quiet_again: Duration::from_millis(600),
            recent: Duration::from_secs(5),
            longest: Duration::from_secs(3),
        }
    }
}

impl Window {
    /// Updates the waiting nodes. Returns the time at which the window closes, if any node waits.
    pub(crate) fn observe(
        &mut self,
        now: MonotonicTime,
        waiting: Vec<NodeBoot>,
        config: &WindowConfig,
    ) -> Option<MonotonicTime> {
        if waiting.is_empty() {
            self.waiting.clear();
            self.opened_at = None;
            return None;
        }
        if waiting != self.waiting {
            self.waiting = waiting;
            self.changed_at = Some(now);
        }
        self.opened_at.get_or_insert(now);
        self.closes_at(config)
    }

    /// Returns whether any node waits.
    pub(crate) const fn is_open(&self) -> bool {
        self.opened_at.is_some()
    }

    /// Time at which the window closes, if no other node joins.
    pub(crate) fn closes_at(&self, config: &WindowConfig) -> Option<MonotonicTime> {
        let opened = self.opened_at?;
        let again = self.last_closed_at.is_some_and(|closed| opened.since(closed) < config.recent);
        let quiet = if again { config.quiet_again } else { config.quiet };
        Some((self.changed_at.unwrap_or(opened) + quiet).min(opened + config.longest))
    }

    /// The change was carried out.
    pub(crate) fn close(&mut self, now: MonotonicTime) {
        if self.opened_at.take().is_some() {
            self.last_closed_at = Some(now);
        }
        self.waiting.clear();
    }
}
