//! Decision logic of connections: when to dial again, how many bytes may be in flight, when a silent peer counts as
//! gone, and which of two connections stays. [`pending_requests`] expires requests, [`dial_schedule`] chooses the
//! addresses to dial, [`reachability`] reports addresses that lead to no node, and [`relays`] bridges broken links.
//! [`progress`] finds one dead connection among working ones, and [`replacements`] counts the dead connections of each
//! link.

pub mod delays;
pub mod dial_schedule;
pub mod pending_requests;
pub mod progress;
pub mod reachability;
pub mod relays;
pub mod replacements;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use crate::backoff::Backoff;
use crate::ids::NodeName;

/// Silence after which a session is closed, unless the lease is long.
pub const SILENT_AFTER: Duration = Duration::from_millis(1500);

/// Returns the silence after which a session is closed under this lease. The other half of a long lease is left for
/// renewing it over a new session or a relay.
pub fn silence_limit(shortest: Duration, lease: Duration) -> Duration {
    shortest.max(lease / 2)
}

/// Limits the number of bytes in flight to a peer that confirms what it has received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendWindow {
    limit: u64,
    sent: u64,
    confirmed: u64,
}

impl SendWindow {
    /// A window of `limit` bytes, all of it free.
    pub const fn new(limit: u64) -> Self {
        Self { limit, sent: 0, confirmed: 0 }
    }

    /// Reserves `len` bytes. If the window has no capacity for them, returns false and changes nothing.
    pub const fn reserve(&mut self, len: u64) -> bool {
        if self.in_flight().saturating_add(len) > self.limit {
            return false;
        }
        self.sent += len;
        true
    }

    /// The peer has confirmed `total` bytes since the beginning. Returns false if that is impossible, because fewer were
    /// sent, or because it confirmed more before.
    pub const fn handle_confirmed(&mut self, total: u64) -> bool {
        if total > self.sent || total < self.confirmed {
            return false;
        }
        self.confirmed = total;
        true
    }

    /// Number of bytes in flight.
    pub const fn in_flight(&self) -> u64 {
        self.sent - self.confirmed
    }
}

/// The receiving end of a [`SendWindow`]. It decides when to confirm received bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiveWindow {
    confirm_every: u64,
    total: u64,
    confirmed: u64,
}

impl ReceiveWindow {
    /// Confirms each quarter of `limit`, so that the sender's window never closes in normal operation.
    pub const fn new(limit: u64) -> Self {
        Self { confirm_every: limit / 4, total: 0, confirmed: 0 }
    }

    /// Counts `len` bytes as received. Returns true if they should be confirmed now.
    pub const fn receive(&mut self, len: u64) -> bool {
        self.total = self.total.saturating_add(len);
        self.total - self.confirmed > self.confirm_every
    }

    /// Number of bytes received since the beginning, for the next confirmation.
    pub const fn confirm(&mut self) -> u64 {
        self.confirmed = self.total;
        self.total
    }
}

/// Measures the silence of a peer, in heartbeats.
///
/// The detector counts heartbeats instead of time. A process that was frozen wakes up to a long silence that it caused
/// itself, and must read the waiting messages before it judges others. It missed its own heartbeats too, so they do not
/// count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SilenceDetector {
    received: bool,
    silent_beats: u32,
    limit: u32,
}

impl SilenceDetector {
    /// The silence is too long after `limit`, counted in heartbeats at intervals of `every`.
    pub fn new(limit: Duration, every: Duration) -> Self {
        let mut detector = Self { received: false, silent_beats: 0, limit: 0 };
        detector.set_limit(limit, every);
        detector
    }

    /// Changes the limit. The present silence keeps counting.
    pub fn set_limit(&mut self, limit: Duration, every: Duration) {
        let beats = limit.as_nanos().div_ceil(every.as_nanos().max(1));
        self.limit = u32::try_from(beats).unwrap_or(u32::MAX).max(2);
    }

    /// A message was received.
    pub const fn handle_received(&mut self) {
        self.received = true;
    }

    /// One heartbeat interval has passed. Returns true if the silence has reached its limit.
    pub const fn handle_heartbeat(&mut self) -> bool {
        self.silent_beats = if self.received { 0 } else { self.silent_beats.saturating_add(1) };
        self.received = false;
        self.silent_beats >= self.limit
    }
}

/// One connection between two nodes, as both of them see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connection {
    /// The node that dialled it.
    pub dialler: NodeName,
    /// Random number that its dialler chose for it.
    pub id: u64,
}

impl Connection {
    /// Returns whether this connection stays if the same two boots also have `other`. Both nodes reach the same decision, in
    /// whatever order they learned of the connections. The one that the smaller name dialled stays. Of two by the same
    /// dialler, the one with the larger number stays.
    pub fn outranks(&self, other: &Self) -> bool {
        match self.dialler.cmp(&other.dialler) {
            std::cmp::Ordering::Less => true,
            std::cmp::Ordering::Greater => false,
            std::cmp::Ordering::Equal => self.id > other.id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_up_to_the_longest() {
        let backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(100) };
        let full: Vec<_> = (1..7).map(|failures| backoff.delay(failures, 0).as_millis()).collect();
        assert_eq!(full, [10, 20, 40, 80, 100, 100]);
        assert!((0..1000).all(|chance| backoff.delay(9, chance * 7_777_777) >= Duration::from_millis(75)));
        assert_eq!(backoff.delay(u32::MAX, 0), Duration::from_millis(100));
    }

    #[test]
    fn a_window_closes_and_opens_with_the_confirmed_bytes() {
        let mut window = SendWindow::new(100);
        assert!(window.reserve(60));
        assert!(!window.reserve(41));
        assert!(window.reserve(40));
        assert!(window.handle_confirmed(60));
        assert_eq!(window.in_flight(), 40);
        assert!(!window.handle_confirmed(59), "a peer never takes back what it took");
        assert!(!window.handle_confirmed(101), "a peer never takes what was not sent");
    }

    #[test]
    fn a_receiver_confirms_before_the_window_closes() {
        let mut window = ReceiveWindow::new(100);
        assert!(!window.receive(25));
        assert!(window.receive(1));
        assert_eq!(window.confirm(), 26);
        assert!(!window.receive(25));
    }

    #[test]
    fn silence_is_counted_in_heartbeats() {
        let mut silence = SilenceDetector::new(Duration::from_millis(750), Duration::from_millis(250));
        silence.handle_received();
        assert!(!silence.handle_heartbeat());
        assert!(!silence.handle_heartbeat());
        assert!(!silence.handle_heartbeat());
        assert!(silence.handle_heartbeat());
    }

    #[test]
    fn both_nodes_keep_the_same_connection() {
        let by = |name: &str, id| Connection { dialler: NodeName::new(name).unwrap(), id };
        assert!(by("a", 1).outranks(&by("b", 2)));
        assert!(!by("b", 2).outranks(&by("a", 1)));
        assert!(by("a", 2).outranks(&by("a", 1)));
        assert!(!by("a", 1).outranks(&by("a", 1)));
    }
}
