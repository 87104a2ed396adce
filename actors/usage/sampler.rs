//! Chooses the messages that are measured, without a clock.
//!
//! In each round, a thread measures the first 128 messages of a method, then 128 of the next 256, and so on. So a rare
//! method is counted exactly, even alongside one that gets millions of messages.

use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

use tumen_core::wire::stable_hash;

use crate::striped::{Striped, own_stripe};

/// Methods that share one of these are sampled together.
const COUNTDOWNS: usize = 256;
/// The mean gap doubles after this many samples.
const SAMPLES_PER_STEP: u16 = 128;
/// It doubles this often, up to 1,024.
const STEPS_MAX: u16 = 10;

#[derive(Default)]
pub(super) struct Sampler {
    round: AtomicU16,
    countdowns: Box<Striped<Countdowns>>,
}

struct Countdowns([Countdown; COUNTDOWNS]);

/// Plain loads and stores are enough: threads that share a stripe rarely lose a step, and that only blurs an estimate.
#[derive(Default)]
struct Countdown {
    round: AtomicU16,
    /// Number of samples in that round.
    samples: AtomicU16,
    /// Number of messages between the last sample and the next.
    gap: AtomicU16,
    /// Number of those that are still to come.
    left: AtomicU16,
}

impl Sampler {
    /// Returns the number of messages for which this one stands, if it is a sample.
    #[inline]
    pub(super) fn pick(&self, method: u64) -> Option<u16> {
        let countdown = &self.countdowns.get(own_stripe()).0[method as usize % COUNTDOWNS];
        let round = self.round.load(Relaxed);
        let left = countdown.left.load(Relaxed);
        if left > 0 && countdown.round.load(Relaxed) == round {
            countdown.left.store(left - 1, Relaxed);
            return None;
        }
        Some(countdown.restart(round))
    }

    pub(super) fn end_round(&self) {
        self.round.fetch_add(1, Relaxed);
    }
}

impl Countdown {
    /// Draws the next gap, and returns the weight of the present sample.
    #[cold]
    fn restart(&self, round: u16) -> u16 {
        // The rest of a burst is dropped. Otherwise a message long after it would count many times.
        if self.round.load(Relaxed) != round {
            self.round.store(round, Relaxed);
            self.samples.store(0, Relaxed);
            self.gap.store(0, Relaxed);
        }
        let weight = self.gap.load(Relaxed) + 1;
        let samples = self.samples.load(Relaxed).wrapping_add(1);

        // The gaps vary, so that no pattern of keys can hide between them.
        let stride: u64 = 1 << (samples / SAMPLES_PER_STEP).min(STEPS_MAX);
        let random = stable_hash([round.to_le_bytes(), samples.to_le_bytes()].as_flattened());
        let gap = (random % (2 * stride - 1)) as u16;

        self.samples.store(samples, Relaxed);
        self.gap.store(gap, Relaxed);
        self.left.store(gap, Relaxed);
        weight
    }
}

impl Default for Countdowns {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Countdown::default()))
    }
}
