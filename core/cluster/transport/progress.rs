//! Finds a dead connection in a session whose other connections work.
//!
//! The peer reports how many bytes it has written to each connection. **A connection is dead if reported bytes are missing,
//! and nothing arrives on it while further reports do.** Both nodes count at their kernels, so a node that is too busy to
//! write or to read leaves nothing missing.

use std::time::Duration;

use crate::SortedMap;
use crate::time::Moment;

/// Time for which a network counts as unsteady after bytes or reports were late.
const UNSTEADY_FOR: Duration = Duration::from_secs(30);

/// One connection, at the moment when a report arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Number of the connection in its session.
    pub connection: u64,
    /// Bytes that the peer has written. `None`: it has closed its end, so the end of the stream is due.
    pub written: Option<u64>,
    /// Bytes that this node has read.
    pub read: u64,
    /// True if further bytes wait in this node's kernel. They may be what holds back the rest.
    pub has_unread: bool,
}

impl Sample {
    fn is_waiting(&self) -> bool {
        !self.has_unread && self.written.is_none_or(|written| written > self.read)
    }
}

/// A time in which bytes are missing, and none arrive.
#[derive(Clone, Copy, Debug)]
struct Stall {
    since: Moment,
    read: u64,
}

/// The progress of one session's connections, in the direction towards this node.
#[derive(Debug)]
pub struct Progress {
    report_every: Duration,
    silent_after: Duration,
    opened_in: Duration,
    stalls: SortedMap<u64, Stall>,
    last_report: Option<Moment>,
    unsteady_until: Moment,
}

impl Progress {
    /// A stall may last for two further reports, or for `silent_after` on an unsteady network.
    pub const fn new(report_every: Duration, silent_after: Duration) -> Self {
        Self {
            report_every,
            silent_after,
            opened_in: Duration::ZERO,
            stalls: SortedMap::new(),
            last_report: None,
            unsteady_until: Moment::ZERO,
        }
    }

    /// The control lane took this long to open. The shorter limit grows by that time, because long round trips delay TCP's repetitions
    /// and make a replacement costly.
    pub const fn handle_opened(&mut self, took: Duration) {
        self.opened_in = took;
    }

    /// A report arrived. `samples` has all connections of the session. Returns the numbers of the dead ones.
    pub fn handle_report(&mut self, now: Moment, samples: &[Sample]) -> Vec<u64> {
        // After a cut or a pause, TCP resumes each connection at a time of its own. A dead control lane only costs one report.
        let gap = self.last_report.replace(now).map_or(Duration::ZERO, |last| now.since(last));
        if gap > self.report_every * 12 / 5 {
            self.unsteady_until = now + UNSTEADY_FOR;
        }
        if gap > self.silent_after {
            self.stalls.clear();
        }

        let mut former = std::mem::take(&mut self.stalls);
        for sample in samples {
            let mut stall = former.remove(&sample.connection);
            if stall.take_if(|stall| sample.has_unread || sample.read != stall.read).is_some() {
                self.unsteady_until = now + UNSTEADY_FOR;
            }
            if sample.is_waiting() {
                self.stalls
                    .insert(sample.connection, stall.unwrap_or(Stall { since: now, read: sample.read }));
            }
        }

        samples.iter().filter(|sample| self.is_dead(now, sample)).map(|sample| sample.connection).collect()
    }

    fn is_dead(&self, now: Moment, sample: &Sample) -> bool {
        let Some(stall) = self.stalls.get(&sample.connection) else { return false };
        // A report also lacks a connection that is newer than it.
        let is_in_doubt = now < self.unsteady_until || sample.written.is_none();
        let limit = if is_in_doubt { self.silent_after } else { self.report_every * 2 + self.opened_in };
        // The report at the end of the limit may come a little early.
        now.since(stall.since) + self.report_every / 4 >= limit.min(self.silent_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Sample = Sample { connection: 2, written: Some(100), read: 100, has_unread: false };
    const MISSING: Sample = Sample { written: Some(200), ..WHOLE };

    fn progress() -> Progress {
        Progress::new(Duration::from_millis(250), Duration::from_millis(1500))
    }

    /// Reports for a minute from `start`. Returns the milliseconds until the connection is dead.
    fn dead_after(progress: &mut Progress, start: u64, sample: impl Fn(u64) -> Sample) -> Option<u64> {
        (0..60_000).step_by(250).find(|millis| {
            let other = Sample { connection: 0, written: Some(*millis), read: *millis, ..WHOLE };
            progress.handle_report(Moment::from_millis(start + millis), &[other, sample(*millis)]) == [2]
        })
    }

    #[test]
    fn missing_bytes_end_a_connection_beside_a_busy_one() {
        assert_eq!(dead_after(&mut progress(), 0, |_| MISSING), Some(500));
    }

    #[test]
    fn a_peer_that_writes_nothing_is_not_dead() {
        assert_eq!(dead_after(&mut progress(), 0, |_| WHOLE), None);
    }

    #[test]
    fn a_node_that_does_not_read_blames_no_connection() {
        assert_eq!(dead_after(&mut progress(), 0, |_| Sample { has_unread: true, ..MISSING }), None);
    }

    #[test]
    fn a_byte_a_second_is_progress() {
        let slow = |millis: u64| Sample { read: millis.div_ceil(1000), ..MISSING };
        assert_eq!(dead_after(&mut progress(), 0, slow), None);
    }

    #[test]
    fn late_bytes_lengthen_the_limit_for_a_while() {
        for (dies_at, expected) in [(10_000, 11_500), (40_000, 40_500)] {
            let sample = |millis| match millis {
                0 => Sample { read: 50, ..WHOLE },
                _ if millis < dies_at => WHOLE,
                _ => MISSING,
            };
            assert_eq!(dead_after(&mut progress(), 0, sample), Some(expected));
        }
    }

    #[test]
    fn a_time_without_reports_does_not_count() {
        let mut progress = progress();
        progress.handle_report(Moment::ZERO, &[MISSING]);
        assert_eq!(dead_after(&mut progress, 5000, |_| MISSING), Some(1500));
    }

    #[test]
    fn long_round_trips_lengthen_the_limit() {
        let mut progress = progress();
        progress.handle_opened(Duration::from_millis(500));
        assert_eq!(dead_after(&mut progress, 0, |_| MISSING), Some(1000));
    }

    #[test]
    fn a_lost_end_of_the_stream_ends_a_connection() {
        assert_eq!(dead_after(&mut progress(), 0, |_| Sample { written: None, ..WHOLE }), Some(1500));
    }
}
