//! Durations of calls by their outcome.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

pub use crate::histogram::BUCKET_BOUNDS_US;
use crate::histogram::{BUCKETS, Histogram, HistogramCounts};
pub use crate::trace::Outcome;
use crate::transport::Deadline;

/// A call belongs to the current burst if its deadline is this close to the deadline of the last measured call.
const BURST: Duration = Duration::from_micros(500);
/// During a burst, only one in this many successful calls is measured, and is counted for all of them.
const SAMPLE_EVERY: u64 = 16;

thread_local! {
    /// First and last deadline of the present burst.
    static BURST_DEADLINES: Cell<Option<(Instant, Instant)>> = const { Cell::new(None) };
    /// Number of calls in bursts since the last sample.
    static UNCOUNTED: Cell<u64> = const { Cell::new(0) };
}

/// One histogram for each outcome.
#[derive(Debug)]
pub struct CallDurations([Histogram; Outcome::ALL.len()]);

impl Default for CallDurations {
    fn default() -> Self {
        Self(Outcome::ALL.map(|_| Histogram::new(&BUCKET_BOUNDS_US)))
    }
}

impl CallDurations {
    /// Counts one call.
    pub fn record(&self, outcome: Outcome, duration: Duration) {
        self.0[outcome as usize].record(duration);
    }

    /// Counts several calls of one duration.
    pub(crate) fn record_times(&self, outcome: Outcome, duration: Duration, times: u64) {
        self.0[outcome as usize].record_times(duration, times);
    }

    /// Records the latency of a call that has just completed. Bursts are sampled, because reading the clock is a large
    /// part of a call's cost. A call that is much slower than its neighbours began earlier and falls outside the burst,
    /// so it is always measured.
    pub fn record_ended(&self, outcome: Outcome, deadline: Deadline) {
        let at = deadline.instant();
        let mut times = 1;
        if outcome == Outcome::Ok
            && BURST_DEADLINES.get().is_some_and(|(first, last)| first <= at && at <= last)
        {
            UNCOUNTED.set((UNCOUNTED.get() + 1) % SAMPLE_EVERY);
            if UNCOUNTED.get() > 0 {
                return;
            }
            times = SAMPLE_EVERY;
        }
        BURST_DEADLINES.set(Some((at - BURST, at + BURST)));
        self.0[outcome as usize].record_times(deadline.elapsed(), times);
    }

    /// Returns the current counts of each outcome's histogram.
    pub fn read(&self) -> impl Iterator<Item = (Outcome, HistogramCounts)> {
        Outcome::ALL.into_iter().zip(self.0.iter().map(Histogram::read))
    }

    /// Sum of the durations in each bucket, of all outcomes, in microseconds.
    pub fn sums_us(&self) -> [u64; BUCKETS + 1] {
        let mut all = [0_u64; BUCKETS + 1];
        for histogram in &self.0 {
            for (sum, part) in all.iter_mut().zip(histogram.sums_us()) {
                *sum = sum.wrapping_add(part);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_sampled_and_hides_no_slow_call_and_no_failure() {
        let durations = CallDurations::default();
        let begin = || Deadline::after(Duration::from_secs(60));
        let slow = begin();
        tokio::time::advance(Duration::from_secs(20)).await;
        (0..1000).for_each(|_| durations.record_ended(Outcome::Ok, begin()));
        durations.record_ended(Outcome::Rejected, begin());
        durations.record_ended(Outcome::Ok, slow);
        let counts: Vec<_> = durations.read().map(|(_, histogram)| histogram.counts).collect();
        assert!(counts[0][0].abs_diff(1000) < SAMPLE_EVERY);
        assert_eq!((counts[0][BUCKETS], counts[1][0]), (1, 1));
    }
}
