//! The due times whose runs have finished. A clock that goes back meets them again, and they must not run again.

use bytes::{Buf, BufMut};
use serde::{Deserialize, Serialize};

use super::Times;

/// With more spans, the two nearest ones merge. So only a short stretch of missed runs can come to count as finished, while
/// the runs under a clock that was far ahead stay apart from the others.
const SPANS_MAX: usize = 4;

/// Spans of consecutive due times, in order. Each has its first and its last time, in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FinishedRuns(Vec<(u64, u64)>);

impl FinishedRuns {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, due_ms: u64) -> bool {
        self.end_of_span(due_ms).is_some()
    }

    pub(super) fn add(&mut self, times: &impl Times, due_ms: u64) {
        self.0.insert(self.0.partition_point(|(first, _)| *first < due_ms), (due_ms, due_ms));
        self.0.dedup_by(|later, earlier| {
            let is_consecutive = times.after(earlier.1, earlier.1) >= later.0;
            if is_consecutive {
                earlier.1 = earlier.1.max(later.1);
            }
            is_consecutive
        });

        if self.0.len() > SPANS_MAX
            && let Some(at) = (1..self.0.len()).min_by_key(|at| self.0[*at].0 - self.0[at - 1].1)
        {
            let (_, last) = self.0.remove(at);
            self.0[at - 1].1 = last;
        }
    }

    /// Returns the first due time from `due_ms` on whose run hasn't finished.
    pub(super) fn first_open(&self, times: &impl Times, mut due_ms: u64) -> u64 {
        while due_ms != u64::MAX
            && let Some(last) = self.end_of_span(due_ms)
        {
            due_ms = times.after(due_ms, last);
        }
        due_ms
    }

    pub(super) fn encode(&self, into: &mut Vec<u8>) {
        into.put_u8(self.0.len() as u8);
        for (first, last) in &self.0 {
            into.put_u64_le(*first);
            into.put_u64_le(*last);
        }
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let count = bytes.try_get_u8().ok()?;
        let spans = (0..count).map(|_| Some((bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?)));
        spans.collect::<Option<_>>().map(Self)
    }

    fn end_of_span(&self, due_ms: u64) -> Option<u64> {
        self.0.iter().find(|(first, last)| (*first..=*last).contains(&due_ms)).map(|(_, last)| *last)
    }
}
