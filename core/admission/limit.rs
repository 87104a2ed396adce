//! Decides how many handlers of one method run at once on a node, when its actors share something that is full, such as a pool
//! or the threads. The limit refuses nothing: it only holds further calls, which would have waited in their handlers.
//!
//! No mailbox shows that overload, because the calls wait inside their handlers. A service that is only slow takes about
//! equally long for each of them. Behind a full one, even the quickest handlers take longer and longer, or stay late after a stall:
//!
//! ```text
//!  no limit ── the quickest handlers grow until they would be late ──▶ limit: as many as end in two thirds of a call's time
//!      ▲                                                                 │
//!      └──── it has held up no call for one deadline, or it has halved the rate without making handlers quick ───┘
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::evidence::overdue_after;
use super::{Pace, Work};
use crate::time::Moment;

/// The handlers of a method are counted once one of them has taken this long.
pub const COUNTED_FROM: Duration = Duration::from_millis(10);

/// Number of quicker handlers in a row after which they are counted no longer.
const QUICK_STREAK_MAX: u32 = 64;
/// With fewer running handlers no limit begins. The queues of these few actors show their overload.
const CROWD_MIN: u32 = 8;
/// Number of handlers that each limit allows, so that the end of an overload shows.
const LIMIT_MIN: u32 = 2;
/// Number of rounds from which the rate follows. Together they last at least as long as a handler.
const ROUNDS: u32 = 8;
/// Number of handlers that a round needs.
const SAMPLES_MIN: usize = 8;
/// A round is judged by at most this many of its last handlers.
const SAMPLES_MAX: usize = 64;
/// Number of successive steps in which handlers must grow. A stall, or a service that turns slow, makes only one step.
const RISES: usize = 3;
/// Rounds are compared at these distances, because long handlers leave a pool in waves.
const STRIDES: [usize; 2] = [1, 5];
/// Number of rounds for which handlers must stay late. The one before them may span a stall, and shows no rate.
const LATE_ROUNDS: usize = 4;
/// Slower growth, in seconds per second, counts as noise.
const GROWTH_MIN: f64 = 0.02;
/// Part of a call's time that a limit lets the running handlers fill.
const SHARE: f64 = 2.0 / 3.0;
/// The same after handlers were cut short, or have waited for a thread. An overloaded actor that they call queues work for half of the time, and refuses more.
const SHARE_SMALL: f64 = 1.0 / 3.0;
/// Begun work may exceed a limit by this factor.
const BEGUN_FACTOR: f64 = 1.25;

/// The handlers of one method that run on a node, in all actors of a kind.
#[derive(Debug, Default)]
pub(super) struct Limiter {
    running: u32,
    /// Number of quick handlers until counting ends.
    quick_left: u32,
    /// Duration of the quickest handler since counting began.
    took_min: Duration,
    /// Handlers per second when they last did not grow.
    calm_rate: f64,
    open: OpenRound,
    /// The newest first.
    rounds: VecDeque<Round>,
    limit: Option<Limit>,
}

/// A handler that has ended.
#[derive(Clone, Copy, Debug)]
pub struct Handled {
    /// Its duration.
    pub took: Duration,
    /// The time that its call had left at its turn.
    pub within: Duration,
    /// Time for which the handlers of its method now wait for a thread.
    pub thread_wait: Duration,
    /// True if it failed because one of its own calls was refused. Its quick end must not hide how long the others take.
    pub is_cut_short: bool,
}

#[derive(Debug, Default)]
struct OpenRound {
    since: Moment,
    ended: u32,
    cut_short: u32,
    samples: VecDeque<Handled>,
}

/// Handlers that have ended one after the other.
#[derive(Clone, Copy, Debug)]
struct Round {
    since: Moment,
    until: Moment,
    ended: u32,
    /// These count neither as ended nor as samples.
    cut_short: u32,
    /// Seven of eight took at least this long, so stuck handlers don't change it.
    quickest: Duration,
    /// Seven of eight took at most this long.
    slowest: Duration,
    /// The median, so a few hasty callers don't change it.
    within: Duration,
}

/// The time between two rounds.
struct Step {
    /// Of the quickest handlers, in seconds per second.
    growth: f64,
    /// Handlers that have ended, per second.
    rate: f64,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// Handlers per second, when the limit began or last kept them quick.
    capacity: f64,
    share: f64,
    is_met: bool,
    /// The usual time of a call.
    within: Duration,
    needed_at: Moment,
}

impl Limiter {
    /// Returns whether each handler has to be reported. Otherwise only those that reach [`COUNTED_FROM`] do.
    pub(super) const fn is_needed(&self) -> bool {
        self.quick_left > 0
    }

    /// Returns whether the handler of a call with this time may begin, and how fast held calls follow each other.
    pub(super) fn check(&mut self, now: Moment, within: Duration, work: Work) -> (bool, Pace) {
        self.limit.take_if(|limit| self.running == 0 || now.since(limit.needed_at) > limit.within);
        let Some(limit) = self.limit else { return (true, Pace::default()) };

        // Handlers that give up at a deadline end at any rate, so only quick ones show a higher capacity.
        let rate = if limit.is_met { self.rate(now) } else { self.rate(now).min(limit.capacity) };
        if self.exceeds(rate * limit.share, limit.within) {
            self.limit = Some(Limit { needed_at: now, ..limit });
        }

        let factor = if work == Work::Begun { BEGUN_FACTOR } else { 1.0 };
        let gap = Duration::from_secs_f64(rate.recip());
        // The rate follows late when the work turns cheaper. And a held call begins only below the limit.
        let takes_max = within.mul_f64(limit.share).min(2 * self.rounds[0].quickest);
        let pace = Pace { gap, takes: gap.saturating_mul(self.running).min(takes_max) };
        (!self.exceeds(rate * limit.share * factor, within), pace)
    }

    /// A handler begins, and [`Self::handle_left`] must follow.
    pub(super) const fn handle_begun(&mut self) {
        self.running += 1;
    }

    /// That call's turn is over, with or without a handler.
    pub(super) const fn handle_left(&mut self) {
        self.running -= 1;
    }

    /// A handler has ended, whether or not its turn was reported.
    pub(super) fn handle_measured(&mut self, now: Moment, handled: Handled) {
        if !self.is_needed() {
            *self = Self { running: self.running, took_min: handled.took, ..Self::default() };
            self.open.since = now;
        }
        if handled.is_cut_short {
            self.open.cut_short = self.open.cut_short.saturating_add(1);
            return;
        }

        let is_quick = handled.took < COUNTED_FROM;
        self.quick_left = if is_quick { self.quick_left.saturating_sub(1) } else { QUICK_STREAK_MAX };

        self.took_min = self.took_min.min(handled.took);
        if let Some(round) = self.open.add(now, handled) {
            self.rounds.truncate(RISES * STRIDES[1]);
            self.rounds.push_front(round);
            self.judge(now, round, handled.thread_wait);
        }
    }

    fn judge(&mut self, now: Moment, round: Round, thread_wait: Duration) {
        let share = self.limit.map_or(SHARE, |limit| limit.share);
        // While some handlers are quick, the overloaded actor concerns only a part of the calls.
        let is_wasteful =
            round.cut_short >= round.ended / 2 && round.quickest > round.within.mul_f64(SHARE_SMALL);
        // A wait for a thread is seen, and needs no further sign.
        let is_starved = thread_wait > round.within / ROUNDS && thread_wait > round.quickest / 4;
        if (is_wasteful || is_starved) && share > SHARE_SMALL && self.rounds.len() > RISES {
            return self.begin_limit(now, RISES, SHARE_SMALL);
        }
        if self.running >= CROWD_MIN
            && let Some(stride) = STRIDES.into_iter().find(|stride| self.is_filling(*stride))
        {
            return self.begin_limit(now, RISES * stride, share);
        }
        if self.running >= CROWD_MIN && self.limit.is_none() && self.is_backed_up() {
            return self.begin_limit(now, LATE_ROUNDS, share);
        }

        let rate = self.rate(now);
        if self.rounds.len() > RISES && self.step(0, RISES).growth <= GROWTH_MIN {
            self.calm_rate = rate;
        }

        let Some(limit) = &mut self.limit else { return };
        limit.within = round.within;
        limit.is_met = round.quickest <= round.within.mul_f64(share);
        if limit.is_met {
            limit.capacity = rate;
        } else if rate < limit.capacity / 2.0 {
            // A full service keeps its rate under a limit, so this one is slow.
            self.limit = None;
            self.rounds.clear();
        }
    }

    /// This many of the last rounds show an overload.
    fn begin_limit(&mut self, now: Moment, rounds: usize, share: f64) {
        // Earlier rounds may have had less load than capacity.
        self.rounds.truncate(rounds);
        let capacity = self.rate(now).min(self.limit.map_or(f64::MAX, |limit| limit.capacity));
        self.limit =
            Some(Limit { capacity, share, is_met: false, within: self.rounds[0].within, needed_at: now });
    }

    /// Returns whether handlers grow so fast that one that begins now will be late.
    fn is_filling(&self, stride: usize) -> bool {
        let newest = self.rounds[0];
        if self.rounds.len() <= RISES * stride {
            return false;
        }

        // No limit helps callers that have less time than any handler has needed.
        if newest.within < self.took_min {
            return false;
        }

        let steps = (0..RISES).map(|at| self.step(at * stride, stride));
        let (growth_min, growth_max) = extremes(steps.clone().map(|step| step.growth));
        let (rate_min, rate_max) = extremes(steps.map(|step| step.rate));

        // Unlike one that stalls, a full service keeps its rate, and its wait grows evenly by less than a second per second.
        let is_steady = rate_max < 2.0 * rate_min && growth_max < (4.0 * growth_min).min(1.5);
        // A surge would fill the pool for several deadlines before a handler is overdue.
        // A service that only slows down loses as large a part of its rate as it grows.
        let is_surge = rate_min > self.calm_rate * (1.0 - growth_min / 2.0)
            && self.exceeds(rate_max * SHARE, newest.within)
            && newest.quickest < newest.within.mul_f64(SHARE);
        is_steady
            && (is_surge || newest.quickest > overdue_after(newest.within))
            && growth_min > GROWTH_MIN
            && newest.quickest.div_duration_f64(newest.within) > 1.0 - growth_min
    }

    /// Returns whether even the quickest handlers stay late behind a queue, such as the one that a stall has left.
    fn is_backed_up(&self) -> bool {
        let newest = self.rounds[0];
        let late = self.rounds.iter().take_while(|round| round.quickest > round.within);

        // A queue moves the durations of all handlers together. Those of a slow service stay in their range.
        late.skip(LATE_ROUNDS)
            .any(|earlier| earlier.slowest < newest.quickest || newest.slowest < earlier.quickest)
    }

    /// Compares a round with the one that lies `stride` rounds before it.
    fn step(&self, at: usize, stride: usize) -> Step {
        let later = self.rounds[at];
        let earlier = self.rounds[at + stride];
        let length = later.until.since(earlier.until);
        let ended: f64 = self.rounds.range(at..at + stride).map(|round| f64::from(round.ended)).sum();
        let growth = later.quickest.saturating_sub(earlier.quickest).div_duration_f64(length);
        Step { growth, rate: ended / length.as_secs_f64() }
    }

    /// Returns whether the running handlers need longer than this at `rate` per second.
    fn exceeds(&self, rate: f64, time: Duration) -> bool {
        self.running >= LIMIT_MIN && f64::from(self.running) > rate * time.as_secs_f64()
    }

    /// Handlers that have recently ended, per second.
    fn rate(&self, now: Moment) -> f64 {
        let recent = self.rounds.iter().take(ROUNDS as usize);
        let since = recent.clone().next_back().map_or(self.open.since, |oldest| oldest.since);
        let ended: f64 = recent.map(|round| f64::from(round.ended)).sum();
        (ended + f64::from(self.open.ended)) / now.since(since).max(COUNTED_FROM).as_secs_f64()
    }
}

impl OpenRound {
    /// Returns the round if this handler completes it.
    fn add(&mut self, now: Moment, handled: Handled) -> Option<Round> {
        self.ended = self.ended.saturating_add(1);
        self.samples.truncate(SAMPLES_MAX - 1);
        self.samples.push_front(handled);

        let length = now.since(self.since);
        // The handler's own times spare most of them the quantiles.
        if self.samples.len() < SAMPLES_MIN || length <= round_length(handled.within, handled.took) {
            return None;
        }
        let within = self.quantile(4, |sample| sample.within);
        let quickest = self.quantile(1, |sample| sample.took);
        if length <= round_length(within, quickest) {
            return None;
        }

        let round = Round {
            since: self.since,
            until: now,
            ended: self.ended,
            cut_short: self.cut_short,
            quickest,
            slowest: self.quantile(7, |sample| sample.took),
            within,
        };
        *self = Self { since: now, ..Self::default() };
        Some(round)
    }

    /// Returns the value below which this many eighths of the samples lie.
    fn quantile(&self, eighths: usize, value: fn(&Handled) -> Duration) -> Duration {
        let mut values: Vec<Duration> = self.samples.iter().map(value).collect();
        *values.select_nth_unstable(self.samples.len() * eighths / 8).1
    }
}

/// Rounds grow with the handlers, so that a steep rise shows early.
fn round_length(within: Duration, took: Duration) -> Duration {
    took.max(within / ROUNDS) / ROUNDS
}

/// Returns the least and the greatest of these values, which aren't negative.
fn extremes(values: impl Iterator<Item = f64>) -> (f64, f64) {
    values.fold((f64::MAX, 0.0), |(min, max), value| (min.min(value), max.max(value)))
}
