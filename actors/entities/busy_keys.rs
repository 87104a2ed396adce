//! The entities that get the most messages, estimated from samples.
//!
//! ```text
//!  messages ─▶ every one, or one in up to 256 under load ─▶ 64 counters for each kind ─▶ rates of the last 5 to 10 s
//! ```
//!
//! The counters are those of Space-Saving (Metwally, Agrawal and El Abbadi, 2005): a new key takes over the smallest one. A key
//! with more than a 64th of the samples always has a counter.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tumen_core::entities::events::QUERY_FOR_WATCH;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::entities::{KEY_LEN_MAX, split_id};

use super::kind::{EntityKind, EntityKinds};
use crate::calls::delivery::Delivery;

const COUNTERS: usize = 64;
const WINDOW: Duration = Duration::from_secs(5);
/// A thread samples less often while its samples are closer together than this, and more often from four times this on.
const SAMPLE_EVERY: Duration = Duration::from_micros(500);
/// After this time without a sample, a thread begins again with every message.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// Maximum of the average number of messages for one sample.
const STRIDE_MAX: u32 = 256;

thread_local! {
    static SAMPLER: Cell<Sampler> = const { Cell::new(Sampler::NEW) };
}

/// Counts some messages of a batch. Most batches cost one comparison and one subtraction.
#[inline]
pub(super) fn sample(kinds: &EntityKinds, batch: &[Delivery], now: Instant) {
    let mut sampler = SAMPLER.get();
    sampler.pick(batch.len(), now, |at, weight| count(kinds, &batch[at], weight, now));
    SAMPLER.set(sampler);
}

/// Counts a sent message that an entity begins to handle, if it is a sample.
pub(super) fn sample_letter(kind: &EntityKind, id: &str, now: Instant) {
    let mut sampler = SAMPLER.get();
    sampler.pick(1, now, |_, weight| {
        if let Some((_, key)) = split_id(id) {
            kind.counters.busy_keys.add(key, weight, now);
        }
    });
    SAMPLER.set(sampler);
}

#[cold]
fn count(kinds: &EntityKinds, delivery: &Delivery, weight: u32, now: Instant) {
    if [CALL, QUERY, QUERY_FOR_WATCH].contains(&delivery.message)
        && let Some(Envelope { kind, key, .. }) = Envelope::decode(&delivery.body)
        && key.len() <= KEY_LEN_MAX
        && let Ok(kind) = kinds.get(kind)
    {
        kind.counters.busy_keys.add(key, weight, now);
    }
}

/// Chooses the messages that one thread counts. The gaps are random, so that no pattern of keys can hide between them.
#[derive(Clone, Copy)]
struct Sampler {
    sampled_at: Option<Instant>,
    /// Average gap.
    stride: u32,
    /// Number of messages that the next sample stands for, and how many of them still precede it.
    gap: u32,
    skipped: usize,
    random: u32,
}

impl Sampler {
    const NEW: Self = Self { sampled_at: None, stride: 1, gap: 1, skipped: 0, random: 0x9e37_79b9 };

    /// Calls `count` with the index and the weight of each sample among `len` messages.
    #[inline]
    fn pick(&mut self, len: usize, now: Instant, mut count: impl FnMut(usize, u32)) {
        if self.sampled_at.is_some_and(|at| now.duration_since(at) > IDLE_AFTER) {
            *self = Self { random: self.random, ..Self::NEW };
        }
        while self.skipped < len {
            count(self.skipped, self.gap);
            match self.sampled_at.replace(now).map(|at| now.duration_since(at)) {
                Some(pause) if pause < SAMPLE_EVERY => self.stride = (2 * self.stride).min(STRIDE_MAX),
                Some(pause) if pause > 4 * SAMPLE_EVERY => self.stride = self.stride.div_ceil(2),
                _ => {}
            }
            self.random = self.random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            self.gap = 1 + (self.random >> 16) % (2 * self.stride - 1);
            self.skipped += self.gap as usize;
        }
        self.skipped -= len;
    }
}

/// The keys of one kind that get the most messages on this node.
#[derive(Debug, Default)]
pub struct BusyKeys(Mutex<Windows>);

#[derive(Debug, Default)]
struct Windows {
    /// Beginning of the present window.
    begun: Option<Instant>,
    present: Vec<Counter>,
    /// The window before it, unless the kind was idle then.
    former: Option<Vec<Counter>>,
}

#[derive(Debug)]
struct Counter {
    key: String,
    count: u64,
    /// The part of `count` that belongs to the keys that had this counter before.
    inherited: u64,
}

impl BusyKeys {
    /// Returns the messages per second of the keys that get at least a hundredth of them, in no order.
    pub fn rates(&self, now: Instant) -> Vec<(String, f64)> {
        let windows = self.windows(now);
        let Some(begun) = windows.begun else { return Vec::new() };
        let time = now.duration_since(begun) + if windows.former.is_some() { WINDOW } else { Duration::ZERO };
        let mut counts = BTreeMap::<&str, u64>::new();
        let mut total = 0;
        for counter in windows.present.iter().chain(windows.former.iter().flatten()) {
            *counts.entry(&counter.key).or_default() += counter.count - counter.inherited;
            total += counter.count;
        }
        let busy = counts.into_iter().filter(|(_, count)| 100 * count >= total);
        busy.map(|(key, count)| (key.to_owned(), count as f64 / time.as_secs_f64().max(1.0))).collect()
    }

    fn add(&self, key: &str, weight: u32, now: Instant) {
        let mut windows = self.windows(now);
        let weight = u64::from(weight);
        windows.begun.get_or_insert(now);
        let counters = &mut windows.present;
        if let Some(counter) = counters.iter_mut().find(|counter| counter.key == key) {
            counter.count += weight;
        } else if counters.len() < COUNTERS {
            counters.push(Counter { key: key.to_owned(), count: weight, inherited: 0 });
        } else if let Some(smallest) = counters.iter_mut().min_by_key(|counter| counter.count) {
            key.clone_into(&mut smallest.key);
            smallest.inherited = smallest.count;
            smallest.count += weight;
        }
    }

    /// Locks the windows, and drops those that are over.
    fn windows(&self, now: Instant) -> MutexGuard<'_, Windows> {
        let mut windows = self.0.lock();
        match windows.begun {
            Some(begun) if now >= begun + 2 * WINDOW => *windows = Windows::default(),
            Some(begun) if now >= begun + WINDOW => {
                windows.former = Some(std::mem::take(&mut windows.present));
                windows.begun = Some(begun + WINDOW);
            }
            _ => {}
        }
        windows
    }
}
