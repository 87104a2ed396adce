//! Finds a dead connection in a session whose other connections work.
//!
//! The peer reports how many bytes it has written to each connection. **A connection is dead if reported bytes are missing,
//! and nothing arrives on it while further reports do.** Both nodes count at their kernels, so a node that is too busy to
//! write or to read leaves nothing missing.

use std::time::Duration;

use crate::SortedMap;
use crate::time::MonotonicTime;

/// Returns how long one connection may stall, if a whole session may be silent for `silent_after`.
///
/// TCP retransmits a lost packet after 0.2, 0.6, 1.4 and 3 s. Replacing the session leaves the outcome of calls
/// unknown, so the limit allows for these retransmissions.
pub fn stall_limit(silent_after: Duration) -> Duration {
    silent_after * 2
}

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
    /// Returns whether bytes are missing that this node would have read.
    pub fn is_waiting(&self) -> bool {
        !self.has_unread && self.written.is_none_or(|written| written > self.read)
    }
}

/// A time in which bytes are missing, and none arrive.
#[derive(Clone, Copy, Debug)]
struct Stall {
    since: MonotonicTime,
    read: u64,
}

/// The progress of one session's connections, in the direction towards this node.
#[derive(Debug)]
pub struct ConnectionProgress {
    report_every: Duration,
    stalls: SortedMap<u64, Stall>,
    last_report: MonotonicTime,
}

impl ConnectionProgress {
    /// Creates the state of a session whose peer reports at this interval.
    pub const fn new(report_every: Duration) -> Self {
        Self { report_every, stalls: SortedMap::new(), last_report: MonotonicTime::ZERO }
    }

    /// A report arrived. `samples` has all connections of the session. Returns the numbers of the dead ones.
    pub fn handle_report(
        &mut self,
        now: MonotonicTime,
        samples: &[Sample],
        silent_after: Duration,
    ) -> Vec<u64> {
        // After a network outage or a freeze, TCP resumes each connection at a different time.
        if now.since(self.last_report) > silent_after {
            self.stalls.clear();
        }
        self.last_report = now;

        // The report at the limit may come just before TCP's last retransmission, so the next report decides.
        let limit = stall_limit(silent_after) + self.report_every / 2;
        let mut previous = std::mem::take(&mut self.stalls);
        let mut dead = Vec::new();
        for sample in samples.iter().filter(|sample| sample.is_waiting()) {
            let continued = previous.remove(&sample.connection).filter(|stall| stall.read == sample.read);
            let stall = continued.unwrap_or(Stall { since: now, read: sample.read });
            self.stalls.insert(sample.connection, stall);
            if now.since(stall.since) > limit {
                dead.push(sample.connection);
            }
        }
        dead
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::transport::{SILENT_AFTER, silence_limit};

    const REPORT_EVERY: Duration = Duration::from_millis(250);
    const WHOLE: Sample = Sample { connection: 2, written: Some(100), read: 100, has_unread: false };
    const MISSING: Sample = Sample { written: Some(200), ..WHOLE };

    /// Reports at these milliseconds. Returns the first of them at which the connection is dead.
    fn dead_at(
        mut times: impl Iterator<Item = u64>,
        silent_after: Duration,
        sample: impl Fn(u64) -> Sample,
    ) -> Option<u64> {
        let mut progress = ConnectionProgress::new(REPORT_EVERY);
        times.find(|millis| {
            let other = Sample { connection: 0, written: Some(*millis), read: *millis, ..WHOLE };
            progress.handle_report(
                MonotonicTime::from_millis(*millis),
                &[other, sample(*millis)],
                silent_after,
            ) == [2]
        })
    }

    fn minute_from(start: u64) -> impl Iterator<Item = u64> {
        (start..start + 60_000).step_by(250)
    }

    fn dead_after(sample: impl Fn(u64) -> Sample) -> Option<u64> {
        dead_at(minute_from(0), SILENT_AFTER, sample)
    }

    #[test]
    fn missing_bytes_end_a_connection_beside_a_busy_one() {
        assert_eq!(dead_after(|_| MISSING), Some(3250));
    }

    #[test]
    fn a_peer_that_writes_nothing_is_not_dead() {
        assert_eq!(dead_after(|_| WHOLE), None);
    }

    #[test]
    fn a_node_that_does_not_read_blames_no_connection() {
        assert_eq!(dead_after(|_| Sample { has_unread: true, ..MISSING }), None);
    }

    #[test]
    fn a_byte_a_second_is_progress() {
        assert_eq!(dead_after(|millis| Sample { read: millis.div_ceil(1000), ..MISSING }), None);
    }

    #[test]
    fn each_usual_repetition_of_tcp_is_awaited() {
        for arrives_at in [204, 612, 1428, 3060] {
            assert_eq!(dead_after(|millis| if millis < arrives_at { MISSING } else { WHOLE }), None);
        }
    }

    #[test]
    fn a_long_lease_lengthens_the_limit() {
        for (lease, expected) in [(600, 3250), (3000, 3250), (6000, 6250)] {
            let silent_after = silence_limit(SILENT_AFTER, Duration::from_millis(lease));
            assert_eq!(dead_at(minute_from(0), silent_after, |_| MISSING), Some(expected));
        }
    }

    #[test]
    fn a_time_without_reports_does_not_count() {
        let times = std::iter::once(0).chain(minute_from(5000));
        assert_eq!(dead_at(times, SILENT_AFTER, |_| MISSING), Some(8250));
    }

    #[test]
    fn a_lost_end_of_the_stream_ends_a_connection() {
        assert_eq!(dead_after(|_| Sample { written: None, ..WHOLE }), Some(3250));
    }
}
