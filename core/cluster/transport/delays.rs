//! Works out how long a request has waited in buffers, so that its deadline doesn't start anew when it is read.
//!
//! Two nodes share no clock. But the difference between the sender's timestamp and the reader's time is smallest for a
//! request that has not waited. Any request's excess over that minimum is its delay. The network latency itself is not
//! counted.

use std::time::Duration;

use crate::time::MonotonicTime;

/// Only the last two windows with requests count, because the sender's clock may have stood still before.
const WINDOW: Duration = Duration::from_secs(5);
/// Two clocks drift apart by at most one part in this many.
const DRIFT: u32 = 1000;

/// The delays on one connection.
#[derive(Debug, Default)]
pub struct Delays {
    /// The quickest request of the present window, and that of the one before.
    quickest: [Option<Passage>; 2],
    window_ends_at: MonotonicTime,
}

#[derive(Clone, Copy, Debug)]
struct Passage {
    sent_at: MonotonicTime,
    read_at: MonotonicTime,
}

impl Delays {
    /// Returns the delay of a request that was sent at this time of its sender's clock.
    pub fn handle_read(&mut self, now: MonotonicTime, sent_at: MonotonicTime) -> Duration {
        if now >= self.window_ends_at {
            self.quickest = [None, self.quickest[0]];
            self.window_ends_at = now + WINDOW;
        }

        let passage = Passage { sent_at, read_at: now };
        let [present, previous] =
            self.quickest.map(|quickest| quickest.map_or(Duration::ZERO, |it| passage.excess_over(it)));
        if present.is_zero() {
            self.quickest[0] = Some(passage);
        }
        present.max(previous)
    }
}

impl Passage {
    fn excess_over(self, earlier: Self) -> Duration {
        let between_reads = self.read_at.since(earlier.read_at);
        (earlier.sent_at + (between_reads - between_reads / DRIFT)).since(self.sent_at)
    }
}
