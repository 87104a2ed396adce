//! The time that consensus allows for slow disks. A Raft node handles no message while it writes, so each wait grows by the
//! writes that can fall into it. Safety depends on none of these times.

use std::time::Duration;

/// A disk is reported as slow if a durable write of its votes, with two fsyncs, usually takes this long.
pub const SLOW_FROM: Duration = Duration::from_millis(150);
/// The configured timeouts already allow for writes of this duration.
const ORDINARY: Duration = Duration::from_millis(10);
/// A slower disk counts as stalled, and gets no further time.
pub const SLOWEST: Duration = Duration::from_secs(3);

/// Additional time for a disk. The default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowance {
    per_write: Duration,
}

impl Allowance {
    /// The allowance for a disk whose durable writes take this long.
    pub fn of(write_time: Duration) -> Self {
        Self { per_write: write_time.min(SLOWEST).saturating_sub(ORDINARY) }
    }

    /// For a heartbeat or a commit: the leader and a follower each finish one write, and then store an entry.
    pub fn for_message(self) -> Duration {
        self.per_write * 4
    }

    /// For an election: the candidate and a voter each store the vote, the victory and the first entry.
    pub fn for_election(self) -> Duration {
        self.per_write * 6
    }

    /// For a change of the voters, which takes several commits.
    pub fn for_voter_change(self) -> Duration {
        self.for_message() * 6
    }

    /// The lease that outlasts a delayed heartbeat, with the time until its renewal.
    pub fn lease(self) -> Duration {
        self.for_message() * 2
    }
}
