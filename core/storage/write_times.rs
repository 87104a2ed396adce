//! The time that a disk takes for a durable write.

use std::time::Duration;

/// Number of writes that count. Their median ignores a single stall, and a freeze of the process.
const WRITES: usize = 5;

/// The durations of the last durable writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteTimes([Duration; WRITES]);

impl WriteTimes {
    /// Records the duration of a completed write.
    pub fn record(&mut self, took: Duration) {
        self.0.rotate_right(1);
        self.0[0] = took;
    }

    /// The time that a write usually takes at present.
    pub fn usual(&self) -> Duration {
        let mut sorted = self.0;
        sorted.sort_unstable();
        sorted[WRITES / 2]
    }
}
