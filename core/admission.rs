//! Decides which calls an actor with slow handlers refuses, so that it answers the others in time.
//!
//! ```text
//!  arrival ─ idle, or the work ahead and its own handler fit into its time? ──▶ queue ─ its handler still fits? ─▶ handler
//!               └─ no: refused                                                             └─ no: refused             └─▶ sample
//! ```

mod cast_pace;

use std::time::Duration;

pub use self::cast_pace::CastPace;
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
/// Time after a refusal in which the queue of that method stays short.
const CROWDED_FOR: Duration = Duration::from_secs(1);
/// Most time that is set aside for the way of a reply. Waking an idle actor takes no longer either.
const MARGIN_MAX: Duration = Duration::from_millis(50);

/// The calls that wait for one actor, and what its methods cost.
#[derive(Debug, Default)]
pub struct Admission {
    /// Only those with a slow sample or a waiting call.
    methods: Vec<Method>,
    /// Expected end of the handler that runs.
    busy_until: Option<Moment>,
    /// Number of quick handlers since the last slow one.
    quick_streak: usize,
    casts: Option<WaitingCasts>,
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
    found_idle: bool,
}

#[derive(Debug)]
struct Method {
    id: MessageId,
    waiting: u32,
    /// Durations in microseconds, the newest last.
    samples: Vec<u32>,
    /// Number of those that are slow.
    slow_count: usize,
    cost: Duration,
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
    pub fn handle_arrived(&mut self, now: Moment, id: MessageId, deadline: Moment) -> Option<Admitted> {
        self.forget(now);
        let busy_until = self.busy_until.max(self.casts.map(|casts| casts.end_at));
        let found_idle = busy_until.is_none() && self.methods.iter().all(|method| method.waiting == 0);
        let queued: Duration = self.methods.iter().map(Method::backlog).sum();
        let wait = queued + busy_until.unwrap_or(now).since(now);
        let within = deadline.since(now);

        let method = self.method(id);
        if !found_idle && (wait + method.needs() > within || method.crowds(now, wait, within)) {
            method.handle_refused(now, within);
            return None;
        }
        method.waiting += 1;
        Some(Admitted { at: now, found_idle })
    }

    /// A call has left the queue before its turn.
    pub fn handle_left(&mut self, id: MessageId) {
        self.method(id).waiting -= 1;
    }

    /// A call is next. It has no `admitted` if its arrival was not reported. Returns whether it runs; then
    /// [`Self::handle_ended`] must follow.
    pub fn handle_turn(
        &mut self,
        now: Moment,
        id: MessageId,
        deadline: Moment,
        admitted: Option<Admitted>,
    ) -> bool {
        self.forget(now);
        let method = self.method(id);
        method.waiting -= u32::from(admitted.is_some());

        // Timers and most casts are not counted, so a call that found no other may still have waited.
        let has_waited = admitted.is_none_or(|it| !it.found_idle || now.since(it.at) > MARGIN_MAX);
        if has_waited && method.needs() > deadline.since(now) {
            if let Some(admitted) = admitted {
                method.handle_refused(now, deadline.since(admitted.at));
            }
            return false;
        }

        self.busy_until = Some(now + method.cost);
        true
    }

    /// The turn of a call is over, with or without a handler.
    pub const fn handle_ended(&mut self) {
        self.busy_until = None;
    }

    /// A handler has taken this long.
    pub fn handle_measured(&mut self, now: Moment, id: MessageId, took: Duration) {
        self.quick_streak = if took < SLOW_FROM { self.quick_streak.saturating_add(1) } else { 0 };
        self.forget(now);
        self.method(id).add_sample(now, took);
    }

    /// A slow cast has ended after `took`, and those that wait need `work` in all.
    pub fn handle_waiting_casts(&mut self, now: Moment, took: Duration, work: Duration) {
        let casts = WaitingCasts { end_at: now + work, forgotten_at: now + 2 * took + MARGIN_MAX };
        self.casts = (!work.is_zero()).then_some(casts);
    }

    fn forget(&mut self, now: Moment) {
        self.casts.take_if(|casts| now >= casts.forgotten_at);
        self.methods.retain_mut(|method| {
            if now >= method.forgotten_at {
                method.samples.clear();
                method.slow_count = 0;
                method.cost = Duration::ZERO;
            }
            method.waiting > 0 || method.slow_count > 0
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
            samples: Vec::new(),
            slow_count: 0,
            cost: Duration::ZERO,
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

    fn backlog(&self) -> Duration {
        self.cost * self.waiting
    }

    /// Time from the turn of a call until its caller has the reply.
    fn needs(&self) -> Duration {
        self.cost + (self.cost / 4).min(MARGIN_MAX)
    }

    fn handle_refused(&mut self, now: Moment, within: Duration) {
        self.crowded_until = now + CROWDED_FOR;
        self.refused_within = within;
    }

    /// In a lasting overload a longer queue answers no more calls. So a method that causes it fills only half of its callers'
    /// time. The rest is for other methods, and for errors of the estimate.
    fn crowds(&self, now: Moment, wait: Duration, within: Duration) -> bool {
        // The refusal of a hasty caller says nothing about a patient one.
        let is_overloaded = now < self.crowded_until && within / 2 < self.refused_within;
        is_overloaded && wait > within / 2 && self.backlog() >= wait / 8
    }
}
