//! Durations of calls by their outcome.

use std::time::Duration;

use tumen_core::partitions::request::CallError;

use super::histogram::{BUCKETS, Histogram, HistogramCounts};

/// Upper bounds of the buckets, in microseconds.
pub const BUCKET_BOUNDS_US: [u64; BUCKETS] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000,
    10_000_000,
];

/// The end of a call or of an HTTP request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded.
    Ok,
    /// The application or a check refused it.
    Rejected,
    /// No node could serve it, or a queue was full.
    Unavailable,
    /// No reply arrived.
    Timeout,
    /// The handler failed.
    Failed,
}

impl Outcome {
    const ALL: [Self; 5] = [Self::Ok, Self::Rejected, Self::Unavailable, Self::Timeout, Self::Failed];

    /// The outcome of a call with this error, or without one.
    pub const fn of(error: Option<&CallError>) -> Self {
        match error {
            None => Self::Ok,
            Some(CallError::Rejected(_)) => Self::Rejected,
            Some(CallError::Timeout { .. }) => Self::Timeout,
            Some(CallError::WorkerFailed(_)) => Self::Failed,
            Some(_) => Self::Unavailable,
        }
    }

    /// Its label in metrics and spans.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Rejected => "rejected",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Failed => "failed",
        }
    }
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

    /// Contents so far.
    pub fn read(&self) -> impl Iterator<Item = (Outcome, HistogramCounts)> {
        Outcome::ALL.into_iter().zip(self.0.iter().map(Histogram::read))
    }
}
