//! A histogram of durations with a fixed number of buckets, so that its memory doesn't grow.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets with an upper bound. One more bucket counts longer durations.
pub const BUCKETS: usize = 14;

/// Upper bounds of the buckets for calls and commits, in microseconds.
pub const BUCKET_BOUNDS_US: [u64; BUCKETS] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000,
    10_000_000,
];

/// Contents of a [`Histogram`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistogramCounts {
    /// Number of durations in each bucket. The last bucket has those above the highest bound.
    pub counts: [u64; BUCKETS + 1],
    /// Sum of all durations, in microseconds.
    pub sum_us: u64,
}

/// A histogram of durations. Counting takes no lock.
#[derive(Debug)]
pub struct Histogram {
    bounds_us: &'static [u64; BUCKETS],
    counts: [AtomicU64; BUCKETS + 1],
    sums_us: [AtomicU64; BUCKETS + 1],
}

impl Histogram {
    /// Creates a histogram with these upper bounds in microseconds, in ascending order.
    pub const fn new(bounds_us: &'static [u64; BUCKETS]) -> Self {
        Self {
            bounds_us,
            counts: [const { AtomicU64::new(0) }; BUCKETS + 1],
            sums_us: [const { AtomicU64::new(0) }; BUCKETS + 1],
        }
    }

    /// Counts one duration.
    #[inline]
    pub fn record(&self, duration: Duration) {
        self.record_times(duration, 1);
    }

    /// Counts a duration that stands for several.
    #[inline]
    pub fn record_times(&self, duration: Duration, times: u64) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let bucket = self.bounds_us.partition_point(|bound| *bound < us);
        self.counts[bucket].fetch_add(times, Ordering::Relaxed);
        self.sums_us[bucket].fetch_add(us.saturating_mul(times), Ordering::Relaxed);
    }

    /// Contents so far.
    pub fn read(&self) -> HistogramCounts {
        let counts = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        HistogramCounts { counts, sum_us: self.sums_us().into_iter().fold(0, u64::wrapping_add) }
    }

    /// Sum of the durations in each bucket, in microseconds.
    pub fn sums_us(&self) -> [u64; BUCKETS + 1] {
        self.sums_us.each_ref().map(|sum| sum.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_go_into_the_first_bucket_that_is_long_enough() {
        let histogram = Histogram::new(&BUCKET_BOUNDS_US);
        for us in [0, 100, 101, 10_000_000, 10_000_001] {
            histogram.record(Duration::from_micros(us));
        }
        let contents = histogram.read();
        assert_eq!(
            (contents.counts[0], contents.counts[1], contents.counts[13], contents.counts[14]),
            (2, 1, 1, 1)
        );
        assert_eq!(contents.sum_us, 20_000_202);
        assert_eq!(histogram.sums_us()[..3], [100, 101, 0]);
    }
}
