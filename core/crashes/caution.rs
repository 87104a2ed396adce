//! How one node behaves after an unclean exit of a process, its own or a peer's.

use std::time::Duration;

use crate::{MonotonicTime, UnixMillis};

/// Time for which the node records the work that it runs. It exceeds the longest backoff of Kubernetes between
/// restarts.
const NOTES_FOR: Duration = Duration::from_secs(600);
/// Time for which the cluster must be complete. A node that has returned commits its findings during that time.
const SETTLES_IN: Duration = Duration::from_secs(1);
/// Suspects run this far apart, so that the next crash finds only one.
const TURN: Duration = Duration::from_secs(2);
/// Number of turns. Further suspects share them.
const TURNS: usize = 4;
/// Longest wait of suspects for a whole cluster.
const SUSPECTS_WAIT_MAX: Duration = Duration::from_secs(30);
/// Longest wait of interrupted work for a node to return. From then on it waits as long as suspects.
const INTERRUPTED_WAIT_MAX: Duration = Duration::from_secs(10);

/// How far a cluster has recovered from the loss of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// A member or voter is not connected.
    Missing,
    /// All members are connected, but one is missing its vote or its replicas.
    Rejoining,
    /// All voters and replicas are present.
    Whole,
}

/// The period after one unclean exit.
#[derive(Clone, Copy, Debug)]
pub struct Caution {
    since: MonotonicTime,
    since_unix: UnixMillis,
    /// Time since which all voters and replicas are present.
    whole_since: Option<MonotonicTime>,
    /// True if all nodes were connected in time.
    has_returned: bool,
}

impl Caution {
    /// A process has exited uncleanly.
    pub const fn begin(now: MonotonicTime, unix: UnixMillis) -> Self {
        Self { since: now, since_unix: unix, whole_since: None, has_returned: false }
    }

    /// Takes in the state of the cluster.
    pub fn handle_cluster(&mut self, now: MonotonicTime, presence: Presence) {
        if self.is_waiting(now) {
            self.has_returned |=
                presence != Presence::Missing && now.since(self.since) < INTERRUPTED_WAIT_MAX;
            self.whole_since = (presence == Presence::Whole).then(|| self.whole_since.unwrap_or(now));
        }
    }

    /// Returns whether anything may still wait for a whole cluster.
    pub fn is_waiting(&self, now: MonotonicTime) -> bool {
        now < self.settled_at(SUSPECTS_WAIT_MAX)
    }

    /// Returns whether attempts no longer have to be noted.
    pub fn is_over(&self, now: MonotonicTime) -> bool {
        now.since(self.since) >= NOTES_FOR
    }

    /// Returns whether the suspect with this position waits.
    pub fn holds_suspect(&self, now: MonotonicTime, turn: usize) -> bool {
        now < self.settled_at(SUSPECTS_WAIT_MAX) + TURN * (turn % TURNS) as u32
    }

    /// Returns whether stored work has to wait in a cluster without disks, because it may have caused the unclean exit.
    /// A second crash would permanently lose the majority of votes and replicas. This node has led the work's partition
    /// since `led_since`.
    pub fn holds_interrupted(&self, now: MonotonicTime, due: UnixMillis, led_since: MonotonicTime) -> bool {
        let wait_max = if self.has_returned { SUSPECTS_WAIT_MAX } else { INTERRUPTED_WAIT_MAX };
        due <= self.since_unix && led_since >= self.since && now < self.settled_at(wait_max)
    }

    fn settled_at(&self, wait_max: Duration) -> MonotonicTime {
        let latest = self.since + wait_max;
        self.whole_since.map_or(latest, |since| latest.min(since + SETTLES_IN))
    }
}
