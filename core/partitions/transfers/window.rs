//! Sizes the bursts in which a replica is transferred, so that the transfer fills a link without delaying requests and
//! heartbeats.
//!
//! ```text
//!  burst ─▶ round trip behind it ─┬─ short ─▶ larger burst
//!                                 └─ long ──▶ another round trip ─┬─ short: the burst caused the delay ─▶ smaller burst
//!                                                                 └─ long: something else did ──────────▶ same burst
//! ```
//!
//! Like LEDBAT (RFC 6817) it keeps the queueing delay near a target and needs no configured rate. The second round trip
//! keeps a busy processor or other traffic from starving the transfer.

use std::time::Duration;

/// Delay that one burst may cause. If a link's round trip is longer, a burst may cause one round trip of delay, because
/// the link would otherwise be mostly idle.
const TARGET: Duration = Duration::from_millis(25);
/// Above this delay the bursts shrink, whatever causes the delay, because the bursts of many senders may add up.
const DELAY_MAX: Duration = Duration::from_millis(200);
const LEN_MIN: usize = 16 << 10;
const LEN_START: usize = 32 << 10;
const LEN_MAX: usize = 16 << 20;

/// Size of the next burst of one transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BurstWindow {
    len: usize,
    /// The shortest round trip so far.
    shortest: Duration,
    /// Estimate of the present round trip without a burst. `None`: it was not measured yet.
    idle: Option<Duration>,
}

impl Default for BurstWindow {
    fn default() -> Self {
        Self { len: LEN_START, shortest: Duration::MAX, idle: None }
    }
}

impl BurstWindow {
    /// Number of bytes of the next burst.
    pub const fn burst_len(&self) -> usize {
        self.len
    }

    /// A round trip that began right after a burst took this long. Returns false if another one is needed for
    /// [`Self::handle_second_round_trip`].
    #[must_use]
    pub fn handle_round_trip(&mut self, took: Duration) -> bool {
        self.shortest = self.shortest.min(took);
        let Some(idle) = self.idle.map(|idle| idle.min(took)) else { return false };
        self.idle = Some(idle);
        let delay = took.saturating_sub(idle);
        let is_short = delay <= self.target() && !self.is_congested(took);
        if is_short {
            self.aim(delay);
        }
        is_short
    }

    /// The round trip behind a burst took `first`, and the one after it `second`.
    pub fn handle_second_round_trip(&mut self, first: Duration, second: Duration) {
        self.shortest = self.shortest.min(second);
        // The estimate falls immediately and rises slowly.
        self.idle = Some(self.idle.map_or(second, |idle| second.min(idle + second.saturating_sub(idle) / 4)));
        let delay = first.saturating_sub(second);
        if self.is_congested(first) {
            self.len = (self.len / 2).max(LEN_MIN);
        } else if delay > self.target() {
            self.aim(delay);
        }
    }

    fn target(&self) -> Duration {
        TARGET.max(self.shortest)
    }

    fn is_congested(&self, took: Duration) -> bool {
        took.saturating_sub(self.shortest) > DELAY_MAX
    }

    /// Scales the burst that caused `delay` towards the target, at most by a factor of two.
    fn aim(&mut self, delay: Duration) {
        let len = self.len as u128 * self.target().as_micros() / delay.as_micros().max(1);
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.len = len.clamp(self.len / 2, self.len * 2).clamp(LEN_MIN, LEN_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends bursts over a link with this rate and round trip. Returns the milliseconds for which the last one fills it.
    fn run(window: &mut BurstWindow, bytes_per_ms: usize, round_trip_ms: u64) -> usize {
        let idle = Duration::from_millis(round_trip_ms);
        for _ in 0..30 {
            let first = idle + Duration::from_micros((window.burst_len() * 1000 / bytes_per_ms) as u64);
            if !window.handle_round_trip(first) {
                window.handle_second_round_trip(first, idle);
            }
        }
        window.burst_len() / bytes_per_ms
    }

    #[test]
    fn bursts_follow_the_link_in_both_directions() {
        let mut window = BurstWindow::default();
        for bytes_per_ms in [12_500, 125_000, 1_000, 12_500] {
            assert!((24..=26).contains(&run(&mut window, bytes_per_ms, 1)), "{window:?}");
        }
        assert!((79..=81).contains(&run(&mut BurstWindow::default(), 12_500, 80)));
    }

    #[test]
    fn a_delay_with_another_cause_slows_a_copy_only_if_it_is_long() {
        let mut window = BurstWindow::default();
        run(&mut window, 1_000, 1);
        let before = window.burst_len();
        run(&mut window, 12_500, 100);
        assert!(window.burst_len() > 2 * before, "{window:?}");
        run(&mut window, 12_500, 300);
        assert_eq!(window.burst_len(), LEN_MIN);
    }
}
