//! Effects are stored as durable messages. Each has a receiver of its own, and stays in the inbox of its partition
//! until it has finished.
//!
//! ```text
//!  tumen.effect:order.charge:5f0c…9a/17
//!               └── name ──┘ └ id ─┘ └ the entity's key, so both always share a partition
//! ```
//!
//! To a version without effects, that receiver looks like an entity of a kind that is not deployed yet. So such a
//! version keeps the message.

mod cancellation;
mod progress;
mod requests;

use std::time::Duration;

pub use self::cancellation::Cancellation;
pub use self::progress::{EffectProgress, History};
pub use self::requests::{AttemptId, EMIT, Emission, REPORT, STARTER_DELETED};
pub use super::messages::EFFECT_PREFIX as PREFIX;
use crate::backoff::Backoff;

/// Returns the receiver of an effect that the entity with this key starts.
pub fn receiver(name: &str, id: u128, key: &str) -> String {
    format!("{PREFIX}{name}:{id:032x}/{key}")
}

/// Returns whether this receiver is an effect.
#[inline]
pub fn is_effect(receiver: &str) -> bool {
    receiver.starts_with(PREFIX)
}

/// Returns the name in the receiver of an effect. `None` if the receiver is that of an entity or a cancellation.
pub fn name_of(receiver: &str) -> Option<&str> {
    let (kind, _) = receiver.strip_prefix(PREFIX)?.split_once('/')?;
    let (name, _) = kind.rsplit_once(':')?;
    (![cancellation::CANCEL, cancellation::DISCARD].contains(&name)).then_some(name)
}

/// Returns the id in the receiver of an effect.
pub fn id_of(receiver: &str) -> Option<u128> {
    let (kind, _) = receiver.split_once('/')?;
    u128::from_str_radix(kind.rsplit_once(':')?.1, 16).ok()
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
    /// Name of the declared limit of which each attempt needs a permit too.
    pub limit: Option<&'static str>,
    /// True if an effect begins only when the earlier ones of its kind and entity have finished.
    pub ordered: bool,
    /// True if an attempt continues on its node when its partition moves.
    pub finishes_in_place: bool,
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
        limit: None,
        ordered: false,
        finishes_in_place: false,
    };

    /// Returns whether an effect can run under these limits, and cannot occupy a thread by failing.
    pub const fn is_valid(&self) -> bool {
        self.attempts > 0 && self.concurrency > 0 && !self.within.is_zero() && !self.first_pause.is_zero()
    }

    /// Returns the pause after this number of failures, of which the first is `failing_for` ago. `None`: the failure is final.
    ///
    /// A pause that the attempt has `named` is never shortened.
    pub fn pause(
        &self,
        failures: u32,
        failing_for: Duration,
        named: Option<Duration>,
        random: u64,
    ) -> Option<Duration> {
        let left = self.retry_for.saturating_sub(failing_for);
        if failures >= self.attempts || left.is_zero() {
            return None;
        }
        if let Some(named) = named {
            // The named pause often comes from an external system, which must not be able to cause a busy loop.
            let shortest = self.first_pause.min(Self::DEFAULT.first_pause);
            return (named <= left).then_some(named.max(shortest));
        }

        let pauses = Backoff::new(self.first_pause, self.longest_pause.max(self.first_pause));
        Some(pauses.delay(failures, random).min(left))
    }
}
