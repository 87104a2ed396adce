//! Computes the lease duration that a node needs. The leader chooses the cluster's duration from the needs of all
//! nodes.
//!
//! # Problem
//! A short lease makes failovers quick, because the successor waits for its end. But a node that can't renew it in time pauses all
//! its actors, which is called a *lapse*. Slow links and overloaded machines therefore need a longer lease. A single freeze or
//! a lost packet is no reason for one: it would slow down each failover for nothing.
//!
//! # Example
//! The lease is 600 ms long, and a node's last four requests were answered after 900, 40, 30 and 35 ms. The fastest counts, so it
//! needs 4 × 30 = 120 ms, and nothing changes. Then its link gets slow: 250, 260, 240 and 270 ms. Now it needs 960 ms.
//!
//! Another node has quick round trips, but its threads are so saturated that it has three short lapses within a minute.
//! No measurement shows how much would be enough. So the node requests the next of two fixed durations, for ten
//! minutes.
//!
//! # Rule
//! The need is four times the fastest of the last round trips, or the fixed length after repeated lapses if that is longer. A
//! lapse counts only if nothing else explains it, such as an election, a slow link or an outage. Safety never depends on any of
//! this.

use std::collections::VecDeque;
use std::time::Duration;

use super::DEFAULT_LENGTH;
use crate::ids::Term;
use crate::time::MonotonicTime;

/// A lease must outlast two round trips and the intervals between them. The rest is a reserve.
const ROUND_TRIPS_PER_LEASE: u32 = 4;
/// Number of round trips in a row that must be slow. A freeze or a lost packet delays only one.
const SLOW_IN_A_ROW: usize = 4;
/// Replaces `SLOW_IN_A_ROW` for a node that has no lease.
const SLOW_IN_A_ROW_PAUSED: usize = 2;
/// Number of lapses within [`LAPSES_WITHIN`] that show an overloaded machine.
const LAPSES_MAX: usize = 3;
const LAPSES_WITHIN: Duration = Duration::from_secs(60);
/// Lapses whose ends are closer together than this count as one.
const LAPSES_APART: Duration = Duration::from_secs(1);
/// A longer lapse is a failure, which a longer lease should not hide.
const LAPSE_MAX: Duration = Duration::from_millis(1500);
/// Time for which lapses count. It is long, because the longer lease hides whether their cause remains.
const OVERLOADED_FOR: Duration = Duration::from_secs(600);

/// What one node has observed of its lease.
#[derive(Debug, Default)]
pub struct Need {
    /// The request that is being timed. One at a time, so that one delay spoils one measurement.
    timed: Option<TimedRequest>,
    /// The last round trips, newest first.
    round_trips: VecDeque<Duration>,
    /// The term of the newest grant.
    term: Term,
    /// Set while the node has no lease.
    lapse: Option<Lapse>,
    /// When each recent lapse was over.
    lapses: Vec<MonotonicTime>,
    /// The duration that repeated lapses require. It applies until `overloaded_until`.
    for_overload: Duration,
    overloaded_until: MonotonicTime,
}

#[derive(Debug)]
struct TimedRequest {
    number: u64,
    sent: MonotonicTime,
}

#[derive(Debug)]
struct Lapse {
    since: MonotonicTime,
    term: Term,
    was_stalled: bool,
}

impl Need {
    /// A request was sent.
    pub fn handle_request(&mut self, now: MonotonicTime, number: u64) {
        self.timed.get_or_insert(TimedRequest { number, sent: now });
    }

    /// A request was answered. `granted_in` is the term of a grant.
    pub fn handle_reply(&mut self, now: MonotonicTime, number: u64, granted_in: Option<Term>) {
        self.term = granted_in.unwrap_or(self.term);

        // The reply to a later request shows that the timed one was lost.
        let timed = self.timed.take_if(|timed| timed.number <= number);
        if let Some(timed) = timed.filter(|timed| timed.number == number) {
            self.round_trips.push_front(now.since(timed.sent));
            self.round_trips.truncate(SLOW_IN_A_ROW);
        }
    }

    /// The lease expired at `since`. `was_stalled` is true if this node itself did not run in time to renew it.
    pub const fn handle_pause(&mut self, since: MonotonicTime, was_stalled: bool) {
        self.lapse = Some(Lapse { since, term: self.term, was_stalled });
    }

    /// The node has a lease again. The cluster's leases have this `length`.
    pub fn handle_resume(&mut self, now: MonotonicTime, length: Duration) {
        let Some(lapse) = self.lapse.take() else { return };
        let was_election = lapse.term != self.term && !lapse.was_stalled;
        let is_link_slow = self.for_round_trips(SLOW_IN_A_ROW) > length;
        let was_outage = now.since(lapse.since) > LAPSE_MAX;
        let is_repeat = self.lapses.last().is_some_and(|last| now.since(*last) < LAPSES_APART);
        if was_election || is_link_slow || was_outage || is_repeat {
            return;
        }

        self.lapses.retain(|at| now.since(*at) < LAPSES_WITHIN);
        self.lapses.push(now);
        if self.lapses.len() >= LAPSES_MAX {
            self.lapses.clear();
            self.for_overload = if length < DEFAULT_LENGTH { DEFAULT_LENGTH } else { DEFAULT_LENGTH * 2 };
            self.overloaded_until = now + OVERLOADED_FOR;
        }
    }

    /// The shortest lease that fits the observations.
    pub fn length(&self, now: MonotonicTime) -> Duration {
        let length =
            self.for_round_trips(if self.lapse.is_some() { SLOW_IN_A_ROW_PAUSED } else { SLOW_IN_A_ROW });
        if now < self.overloaded_until { length.max(self.for_overload) } else { length }
    }

    fn for_round_trips(&self, count: usize) -> Duration {
        if self.round_trips.len() < count {
            return Duration::ZERO;
        }
        let fastest = self.round_trips.iter().take(count).min();
        fastest.map_or(Duration::ZERO, |fastest| *fastest * ROUND_TRIPS_PER_LEASE)
    }
}
