//! Effects as letters. Each has a receiver of its own, so it runs, fails and pauses independently of all others.
//!
//! ```text
//!  tumen.effect:order.charge:5f0c…9a/17
//!  └──────── queue ────────┘ └ id ┘ └ the entity's key, so both always share a partition
//! ```
//!
//! To a version without effects, that is an entity of a kind that is not deployed yet. It keeps the letter.

use std::time::Duration;

use crate::backoff::Backoff;

/// Beginning of the receiver of each effect.
pub const PREFIX: &str = "tumen.effect:";

/// Returns the receiver of an effect that the entity with this key starts.
pub fn receiver(name: &str, id: u128, key: &str) -> String {
    format!("{PREFIX}{name}:{id:032x}/{key}")
}

/// Returns whether this receiver is an effect.
#[inline]
pub fn is_effect(receiver: &str) -> bool {
    receiver.starts_with(PREFIX)
}

/// Returns the name under which the effects of one kind share a backlog. `None`: the receiver is an entity.
#[inline]
pub fn queue_of(receiver: &str) -> Option<&str> {
    if !is_effect(receiver) {
        return None;
    }
    let (kind, _) = receiver.split_once('/')?;
    kind.rsplit_once(':').map(|(queue, _)| queue)
}

/// The limits of one kind of effect.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct EffectPolicy {
    /// Time after which an attempt is cancelled.
    pub within: Duration,
    /// Number of failed attempts after which the failure is final.
    pub attempts: u32,
    /// Time since the first failure after which a failure is final.
    pub retry_for: Duration,
    /// Pause after the first failure.
    pub first_pause: Duration,
    /// The pauses double up to this one.
    pub longest_pause: Duration,
    /// Number of attempts that one node runs at the same time.
    pub concurrency: u16,
}

impl EffectPolicy {
    /// The limits of an effect without options.
    pub const DEFAULT: Self = Self {
        within: Duration::from_secs(30),
        attempts: u32::MAX,
        retry_for: Duration::from_secs(3600),
        first_pause: Duration::from_millis(100),
        longest_pause: Duration::from_secs(60),
        concurrency: 64,
    };

    /// Returns whether an effect can run under these limits, and cannot occupy a thread by failing.
    pub const fn is_valid(&self) -> bool {
        self.attempts > 0 && self.concurrency > 0 && !self.within.is_zero() && !self.first_pause.is_zero()
    }

    /// Returns the pause after this number of failures, of which the first is `failing_for` ago. `None`: the failure is final.
    pub fn pause(&self, failures: u32, failing_for: Duration, random: u64) -> Option<Duration> {
        let left = self.retry_for.saturating_sub(failing_for);
        let pauses = Backoff::new(self.first_pause, self.longest_pause.max(self.first_pause));
        (failures < self.attempts && !left.is_zero()).then(|| pauses.delay(failures, random).min(left))
    }
}
