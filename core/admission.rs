//! Decides which calls a queue refuses, so that the others are answered in time. The same rule serves the mailbox of an actor,
//! and the calls that a node holds because its threads or a pool are full (`crowd.rs`).
//!
//! A queue refuses nothing until a call has been seen to wait too long (`evidence.rs`). From then on, and until it has
//! caught up, its last handlers decide which calls it refuses:
//!
//! ```text
//!  arrival ─ idle, or the work ahead and its own handler fit into its time? ──▶ queue ─ its handler still fits? ─▶ handler
//!               └─ no: refused                                                             └─ no: refused             └─▶ sample
//! ```

mod cast_pace;
mod crowd;
mod evidence;
mod limit;
mod slices;

use std::time::Duration;

pub use self::cast_pace::CastPace;
pub use self::crowd::{Crowd, Verdict};
use self::evidence::{Evidence, overdue_after};
pub use self::limit::{COUNTED_FROM, Handled};
pub use self::slices::Slices;
use crate::ids::MessageId;
use crate::time::Moment;

/// Quicker handlers count as free: a full mailbox of them is served within the default deadline.
pub const SLOW_FROM: Duration = Duration::from_micros(250);

/// Number of a method's last handlers from which its cost can follow.
const SAMPLES_MAX: usize = 64;
/// Number of samples that suffice if they are alike. The cost then follows a change sooner.
const SAMPLES_ENOUGH: usize = 16;
/// The cost of a method that has not run for this long is forgotten, so that refusals can't keep it from being measured.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// Time for which an overload outlasts its last sign, plus one handler.
const CROWDED_FOR: Duration = Duration::from_secs(1);
/// Shorter deadlines of other callers shorten a queue no further. It would otherwise refuse calls below the actor's capacity.
const PATIENCE_MIN: Duration = Duration::from_secs(1);
/// Most time that is set aside for the way of a reply. Waking an idle actor takes no longer either.
const MARGIN_MAX: Duration = Duration::from_millis(50);

/// What the refusal of a call would cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Work {
    /// Nothing has changed for it yet.
    #[default]
    New,
    /// A handler that waits for it may have changed something, as a transfer has after its debit.
    Begun,
}

/// The calls in one queue, and what their methods cost.
#[derive(Debug, Default)]
pub struct Admission {
    /// Only those with a slow sample or a waiting call.
    methods: Vec<Method>,
    running: Option<Running>,
    /// Number of quick handlers since the last slow one.
    quick_streak: usize,
    casts: Option<WaitingCasts>,
    evidence: Evidence,
    /// A call whose arrival was not reported has waited since then at least.
    needed_since: Moment,
    hastiest: Option<Hastiest>,
}

/// How fast a queue moves whose handlers run side by side.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    /// Time from one turn to the next.
    gap: Duration,
    /// Expected duration of a handler.
    takes: Duration,
}

/// The call whose handler runs.
#[derive(Clone, Copy, Debug)]
struct Running {
    id: MessageId,
    expected_end: Moment,
    /// `None` if it has not waited: a slow handler alone is no overload.
    overdue_at: Option<Moment>,
}

/// The recent call that had the least time.
#[derive(Clone, Copy, Debug)]
struct Hastiest {
    id: MessageId,
    within: Duration,
    forgotten_at: Moment,
}

/// The slow casts in the actor's mailbox.
#[derive(Clone, Copy, Debug)]
struct WaitingCasts {
    end_at: Moment,
    /// Casts that are dropped report nothing, so a report holds only until the next one is overdue.
    forgotten_at: Moment,
}

/// A call that waits. It leaves through [`Admission::handle_turn`] or [`Admission::handle_left`].
#[derive(Clone, Copy, Debug)]
pub struct Admitted {
    at: Moment,
    overdue_at: Moment,
    work: Work,
    found_idle: bool,
    found_behind: bool,
}

#[derive(Debug)]
struct Method {
    id: MessageId,
    waiting: u32,
    /// The most that have waited since none did, or since the last refusal.
    waiting_max: u32,
    /// Number of waiting calls that continue [begun work](Work::Begun).
    waiting_begun: u32,
    /// Durations in microseconds, the newest last.
    samples: Vec<u32>,
    /// Number of those that are slow.
    slow_count: usize,
    /// Time by which a call delays the next one.
    cost: Duration,
    /// Time for which its handler continues beside those of later calls. Zero at an actor.
    overlap: Duration,
    forgotten_at: Moment,
    crowded_until: Moment,
    /// The time that the last refused call had.
    refused_within: Duration,
}

impl Admission {
    /// Returns whether calls have to be reported. Otherwise only handlers that turn out to be slow do.
    pub fn is_needed(&self) -> bool {
        let is_learning = self.quick_streak < SAMPLES_MAX;
        let is_slow = |method: &Method| !method.cost.is_zero() || (is_learning && method.slow_count > 0);
        self.casts.is_some() || self.methods.iter().any(is_slow)
    }

    /// Expected duration of a handler. Zero if it is quick or unknown.
    pub fn cost(&self, id: MessageId) -> Duration {
        self.methods.iter().find(|method| method.id == id).map_or(Duration::ZERO, |method| method.cost)
    }

    /// A call has arrived. `None`: it is refused.
    pub fn handle_arrived(
        &mut self,
        now: Moment,
        id: MessageId,
        deadline: Moment,
        work: Work,
    ) -> Option<Admitted> {
        self.forget(now);
        let running_until = self.running.map(|running| running.expected_end);
        let busy_until = running_until.max(self.casts.map(|casts| casts.end_at));
        let found_idle = busy_until.is_none() && self.methods.iter().all(Method::is_idle);
        let is_behind = self.evidence.holds(now);
        if found_idle && !is_behind {
            self.methods.iter_mut().for_each(Method::restart_samples);
        }

        let within = deadline.since(now);
        if self.hastiest.is_none_or(|hastiest| within <= hastiest.within) {
            self.hastiest = Some(Hastiest { id, within, forgotten_at: now + FORGOTTEN_AFTER });
        }

        if is_behind && !found_idle {
            let queued = match work {
                Work::New => self.queued_before(now, id),
                // New work leaves half of the time free, so only other begun work can crowd this call out.
                Work::Begun => self.methods.iter().map(Method::begun_backlog).sum(),
            };
            let wait = queued + busy_until.unwrap_or(now).since(now);
            let hastiest = self.hastiest;
            let method = self.method(id);
            let crowds = method.crowded_patience(now, within, hastiest).is_some_and(|patience| {
                // A method that is only a small part of the queue suffers the overload, and doesn't cause it.
                wait > patience / 2 && method.backlog() >= wait / 8
            });
            if crowds || method.shuts_out(hastiest) || wait + method.needs() > within {
                method.handle_refused(now, within);
                self.extend_evidence(now, id);
                return None;
            }
        }

        let overdue_at = now + overdue_after(within);
        self.method(id).handle_queued(work);
        self.evidence.handle_queued(overdue_at);
        Some(Admitted { at: now, overdue_at, work, found_idle, found_behind: is_behind })
    }

    /// A call has left the queue before its turn.
    pub fn handle_left(&mut self, now: Moment, id: MessageId, admitted: Admitted) {
        self.method(id).waiting -= 1;
        self.method(id).waiting_begun -= u32::from(admitted.work == Work::Begun);
        self.evidence.handle_dequeued(admitted.overdue_at);
        if now > admitted.overdue_at {
            self.extend_evidence(now, id);
        }
    }

    /// A call is next. It has no `admitted` if its arrival was not reported. Returns whether it runs; then
    /// [`Self::handle_ended`] must follow.
    pub fn handle_turn(
        &mut self,
        now: Moment,
        id: MessageId,
        deadline: Moment,
        work: Work,
        admitted: Option<Admitted>,
    ) -> bool {
        self.forget(now);
        let arrived_at = admitted.map_or(self.needed_since, |it| it.at);
        let waited = now.since(arrived_at);
        let within = deadline.since(arrived_at);
        let overdue_at = arrived_at + overdue_after(within);
        match admitted {
            Some(admitted) => self.handle_left(now, id, admitted),
            None if now > overdue_at => self.extend_evidence(now, id),
            None => {}
        }

        // Timers and most casts are not counted, so a call that found no other may still have waited.
        let has_waited = admitted.is_none_or(|it| !it.found_idle || waited > MARGIN_MAX);
        if has_waited && self.evidence.holds(now) {
            let hastiest = self.hastiest;
            let method = self.method(id);
            // The queue has grown freely until the overload showed. Younger calls keep the actor busy in place of the oldest.
            let is_surplus = method.crowded_patience(now, within, hastiest).is_some_and(|patience| {
                let was_checked =
                    patience + method.overlap >= within && admitted.is_some_and(|it| it.found_behind);
                let has_successors = match work {
                    Work::New => method.backlog() > patience / 8,
                    Work::Begun => method.begun_backlog() > patience / 2,
                };
                !was_checked && waited > overdue_after(patience) && has_successors
            });
            if is_surplus {
                method.handle_refused(now, within);
            }

            let is_refused = is_surplus || self.is_too_late(now, id, deadline);
            // Refusals keep calls from becoming overdue, so only a short wait shows that the actor has caught up.
            if is_refused || waited > within / 8 {
                self.extend_evidence(now, id);
            }
            if is_refused {
                return false;
            }
        }

        let expected_end = now + self.cost(id);
        self.running = Some(Running { id, expected_end, overdue_at: has_waited.then_some(overdue_at) });
        true
    }

    /// The turn of a call is over, with or without a handler.
    pub fn handle_ended(&mut self, now: Moment) {
        if let Some(running) = self.running.take()
            && running.overdue_at.is_some_and(|overdue_at| now > overdue_at)
        {
            self.extend_evidence(now, running.id);
        }
    }

    /// A handler has taken this long.
    pub fn handle_measured(&mut self, now: Moment, id: MessageId, took: Duration) {
        self.note_unreported_time(now);
        self.quick_streak = if took < SLOW_FROM { self.quick_streak.saturating_add(1) } else { 0 };
        self.forget(now);
        self.method(id).add_sample(now, took);
    }

    /// A slow cast has ended after `took`, and those that wait need `work` in all.
    pub fn handle_waiting_casts(&mut self, now: Moment, took: Duration, work: Duration) {
        self.note_unreported_time(now);
        let casts = WaitingCasts { end_at: now + work, forgotten_at: now + 2 * took + MARGIN_MAX };
        self.casts = (!work.is_zero()).then_some(casts);
    }

    /// Sets the cost of a method whose handlers run side by side. Their durations would not show it.
    fn handle_paced(&mut self, now: Moment, id: MessageId, pace: Pace) {
        self.running = None;
        // No other method waits here, so none needs room.
        self.hastiest = None;
        let method = self.method(id);
        method.cost = pace.gap;
        method.overlap = pace.takes;
        method.forgotten_at = now + FORGOTTEN_AFTER;
    }

    /// Returns whether a waiting call would be refused if it were next.
    fn is_too_late(&mut self, now: Moment, id: MessageId, deadline: Moment) -> bool {
        now >= deadline || (self.evidence.holds(now) && self.method(id).needs() > deadline.since(now))
    }

    /// Expected duration of the waiting calls that will run before a new call of this method.
    fn queued_before(&self, now: Moment, id: MessageId) -> Duration {
        let mut queued = Duration::ZERO;
        for method in &self.methods {
            queued += match method.crowded_patience(now, method.refused_within, self.hastiest) {
                // The rest is refused at its turn.
                Some(patience) if method.id != id => method.backlog().min(overdue_after(patience)),
                _ => method.backlog(),
            };
        }
        queued
    }

    fn extend_evidence(&mut self, now: Moment, id: MessageId) {
        self.evidence.extend(now + CROWDED_FOR + self.cost(id));
    }

    fn note_unreported_time(&mut self, now: Moment) {
        if !self.is_needed() {
            self.needed_since = now;
        }
    }

    fn forget(&mut self, now: Moment) {
        self.hastiest.take_if(|hastiest| now >= hastiest.forgotten_at);
        self.casts.take_if(|casts| now >= casts.forgotten_at);
        self.methods.retain_mut(|method| {
            if now >= method.forgotten_at {
                method.samples.clear();
                method.slow_count = 0;
                method.cost = Duration::ZERO;
            }
            !method.is_idle() || method.slow_count > 0
        });
    }

    fn method(&mut self, id: MessageId) -> &mut Method {
        let at = self.methods.iter().position(|method| method.id == id).unwrap_or(self.methods.len());
        if at == self.methods.len() {
            // Most actors have one slow method, and a node may have a million actors.
            self.methods.reserve_exact(1);
            self.methods.push(Method::new(id));
        }
        &mut self.methods[at]
    }
}

impl Method {
    const fn new(id: MessageId) -> Self {
        Self {
            id,
            waiting: 0,
            waiting_max: 0,
            waiting_begun: 0,
            samples: Vec::new(),
            slow_count: 0,
            cost: Duration::ZERO,
            overlap: Duration::ZERO,
            forgotten_at: Moment::ZERO,
            crowded_until: Moment::ZERO,
            refused_within: Duration::ZERO,
        }
    }

    fn add_sample(&mut self, now: Moment, took: Duration) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.remove(0);
        }
        self.samples.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        self.slow_count = self.samples.iter().filter(|it| u128::from(**it) >= SLOW_FROM.as_micros()).count();

        // The next sample of a long handler is at least its own duration away.
        self.forgotten_at = now + FORGOTTEN_AFTER + took;
        self.cost = self.estimate();
    }

    /// The actor has caught up, and its next calls may be of another sort. Only the longest sample stays: it keeps the
    /// measurements going, and no estimate counts it.
    fn restart_samples(&mut self) {
        let longest = self.samples.drain(..).max();
        self.samples.extend(longest);
        self.slow_count = self.slow_count.min(1);
        self.cost = Duration::ZERO;
    }

    /// The mean of the recent samples without the longest, which may be a stall. So may two among many quick ones.
    fn estimate(&self) -> Duration {
        let stalls_max = if self.samples.len() > SAMPLES_ENOUGH / 2 { 2 } else { 1 };
        if self.slow_count <= stalls_max {
            return Duration::ZERO;
        }

        let recent = self.recent_samples().iter().copied().map(u64::from);
        let count = recent.len() as u64 - 1;
        let sum = recent.clone().sum::<u64>() - recent.max().unwrap_or(0);
        Duration::from_micros(sum / count)
    }

    /// A method that is only sometimes slow needs more samples, so those below half the mean don't count towards enough.
    fn recent_samples(&self) -> &[u32] {
        let mean = self.samples.iter().copied().map(u64::from).sum::<u64>() / self.samples.len() as u64;
        let mut weighty = (0..self.samples.len()).filter(|at| u64::from(self.samples[*at]) >= mean / 2);
        &self.samples[weighty.nth_back(SAMPLES_ENOUGH - 1).unwrap_or(0)..]
    }

    fn handle_queued(&mut self, work: Work) {
        self.waiting_max = if self.waiting == 0 { 0 } else { self.waiting_max.max(self.waiting) };
        self.waiting += 1;
        self.waiting_begun += u32::from(work == Work::Begun);
    }

    const fn is_idle(&self) -> bool {
        self.waiting == 0 && self.overlap.is_zero()
    }

    /// Returns whether its queue is too long for the callers of another method, and still grows. A burst that drains doesn't.
    fn shuts_out(&self, hastiest: Option<Hastiest>) -> bool {
        let Some(other) = hastiest.filter(|it| it.id != self.id && it.within > PATIENCE_MIN / 2) else {
            return false;
        };
        self.waiting > self.waiting_max && self.backlog() > other.within.max(4 * self.cost)
    }

    fn backlog(&self) -> Duration {
        self.cost * self.waiting
    }

    fn begun_backlog(&self) -> Duration {
        self.cost * self.waiting_begun
    }

    /// Time from the turn of a call until its caller has the reply.
    fn needs(&self) -> Duration {
        self.overlap + self.cost + (self.cost / 4).min(MARGIN_MAX)
    }

    fn handle_refused(&mut self, now: Moment, within: Duration) {
        self.crowded_until = now + CROWDED_FOR + self.cost;
        self.refused_within = within;
        self.waiting_max = 0;
    }

    /// In a lasting overload a longer queue answers no more calls. So a method that causes it fills only half of the time
    /// that this returns: that of the actor's hastiest caller. `None`: the method is not overloaded for a call with this time.
    fn crowded_patience(
        &self,
        now: Moment,
        within: Duration,
        hastiest: Option<Hastiest>,
    ) -> Option<Duration> {
        // The refusal of a hasty caller says nothing about a patient one.
        if now >= self.crowded_until || within / 2 >= self.refused_within {
            return None;
        }

        let shortest = hastiest.map_or(within, |hastiest| hastiest.within);
        Some(shortest.max(PATIENCE_MIN).max(4 * self.cost).min(within).saturating_sub(self.overlap))
    }
}
