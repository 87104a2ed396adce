//! Chooses the duration of an automatic lease from the needs of the nodes. The duration rises immediately, and falls
//! slowly.

use std::time::Duration;

use super::{AUTOMATIC_MAX, AUTOMATIC_MIN, Config, DEFAULT_LENGTH};
use crate::time::MonotonicTime;

/// Lengths are multiples of this many milliseconds, so that they rarely change.
const STEP_MS: u64 = 300;
/// Time for which all needs must have been lower before the lease falls.
const PERIOD: Duration = Duration::from_secs(60);
/// Minimum lease per member, which limits the rate of lease requests to the leader of a large cluster.
const PER_MEMBER: Duration = Duration::from_millis(20);

/// The needs that one leader has received.
#[derive(Debug, Default)]
pub struct Tuner {
    /// Start of the present period.
    since: MonotonicTime,
    /// The greatest need in the current period.
    peak: Duration,
    /// The length to which the last period lets the lease fall.
    enough: Option<Duration>,
}

impl Tuner {
    /// Begins to observe.
    pub fn new(now: MonotonicTime) -> Self {
        Self { since: now, ..Self::default() }
    }

    /// The shortest automatic lease of a cluster with this number of members.
    pub fn shortest(config: &Config, members: usize) -> Duration {
        let for_members = PER_MEMBER.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX));
        rounded(for_members.clamp(AUTOMATIC_MIN, DEFAULT_LENGTH)).max(config.election_timeout_max * 2)
    }

    /// Returns whether a need can have an effect. Others need not be sent.
    pub fn is_relevant(need: Duration) -> bool {
        with_reserve(need) > AUTOMATIC_MIN
    }

    /// A node needs a lease of this length.
    pub fn handle_need(&mut self, need: Duration) {
        self.peak = self.peak.max(need.min(AUTOMATIC_MAX));
    }

    /// Returns the length that should follow `present`.
    pub fn choose(&mut self, now: MonotonicTime, present: Duration, shortest: Duration) -> Duration {
        if now.since(self.since) >= PERIOD {
            *self =
                Self { enough: Some(rounded(with_reserve(self.peak).max(present / 2))), ..Self::new(now) };
        }
        // The lease falls at most once in each period, so a lease that rises again stays long.
        self.enough.take_if(|enough| present <= shortest.max(*enough) || self.peak > *enough);
        self.enough.unwrap_or(present).max(rounded(self.peak)).max(shortest)
    }
}

/// Keeps a need near a step from moving the lease back and forth.
fn with_reserve(need: Duration) -> Duration {
    need + need / 4
}

fn rounded(length: Duration) -> Duration {
    u64::try_from(length.as_millis())
        .map_or(length, |millis| Duration::from_millis(millis.next_multiple_of(STEP_MS)))
}
