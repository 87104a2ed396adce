//! Load shedding in the mailbox of one actor.
//!
//! The mailbox sheds no call of a method until the method is *behind*: one of its calls has waited for four fifths of
//! its timeout, or has timed out after a wait. From then until the method has caught up, the mailbox sheds the calls
//! that would be late:
//!
//! ```text
//!  arrival ─ do the work ahead and its handler fit into its time? ─▶ queue ─ does its handler still fit? ─▶ handler
//!               └─ no: refused                                                  └─ no: refused
//! ```

use std::time::Duration;

use super::durations::SAMPLES;
use super::{CASTS_REPORTED_WITHIN, Depths, Durations, SLOW_FROM, Work, overdue_after, spare};
use crate::ids::MessageId;
use crate::time::MonotonicTime;

/// Time for which a method stays behind after the last sign of it, plus one handler.
const BEHIND_FOR: Duration = Duration::from_secs(1);

/// The calls in one mailbox, and what their methods cost.
#[derive(Debug, Default)]
pub struct Admission {
    methods: Vec<Method>,
    /// The expected end of the running call.
    running_until: MonotonicTime,
    /// Number of quick handlers after which calls are no longer reported.
    quick_left: usize,
    casts: Option<WaitingCasts>,
    /// Number of waiting calls that continue [begun work](Work::Begun).
    begun: u32,
    /// The waiting calls for which a permit's holder waits.
    holders: Depths,
}

/// A call to the actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// Its method.
    pub method: MessageId,
    /// Time of its arrival.
    pub arrived_at: MonotonicTime,
    /// Its caller waits no longer than this.
    pub deadline: MonotonicTime,
    /// What shedding the call would cost.
    pub work: Work,
    /// See [`super::Request::depth`].
    pub depth: u8,
}

/// The slow casts in the mailbox.
#[derive(Clone, Copy, Debug)]
struct WaitingCasts {
    end_at: MonotonicTime,
    /// Casts that are dropped report nothing, so a report holds only until the next one is overdue.
    forgotten_at: MonotonicTime,
}

#[derive(Debug)]
struct Method {
    id: MessageId,
    durations: Durations,
    waiting: u32,
    /// No waiting call runs after this time.
    last_deadline: MonotonicTime,
    /// One of the waiting calls. Behind a long queue, its turn would show too late that it is overdue.
    watched: Option<Call>,
    /// The time that the method's last overdue call has used. That proves nothing about calls with much longer
    /// timeouts.
    overdue: Duration,
    behind_until: MonotonicTime,
    /// True if a call was shed since the method's last handler finished.
    has_rejected: bool,
}

impl Admission {
    /// Returns whether calls have to be reported. Otherwise only handlers that turn out to be slow do.
    pub const fn is_needed(&self) -> bool {
        self.quick_left > 0 || self.casts.is_some()
    }

    /// Expected duration of a handler. Zero if it is unknown.
    pub fn cost(&self, id: MessageId) -> Duration {
        let method = self.methods.iter().find(|method| method.id == id);
        method.map_or(Duration::ZERO, |method| method.durations.usual())
    }

    /// The greatest [depth](super::Request::depth) among the waiting calls.
    pub const fn deepest_holder(&self) -> u8 {
        self.holders.deepest()
    }

    /// A call arrives. Returns whether it may wait; then [`Self::handle_left`] must follow. `sheds` returns whether
    /// shedding is on.
    pub fn handle_arrived(&mut self, call: Call, sheds: impl FnOnce() -> bool) -> bool {
        let now = call.arrived_at;
        self.casts.take_if(|casts| now >= casts.forgotten_at);

        if self.method(call.method).is_behind(now, call) && self.would_be_late(now, call) && sheds() {
            self.method(call.method).has_rejected = true;
            return false;
        }

        self.begun += u32::from(call.work == Work::Begun);
        self.holders.add(call.depth);
        let method = self.method(call.method);
        if method.waiting == 0 || call.deadline > method.last_deadline {
            method.last_deadline = call.deadline;
        }
        method.waiting += 1;
        method.watched.get_or_insert(call);
        true
    }

    /// A call that has arrived waits no longer, because it is next or has completed.
    pub fn handle_left(&mut self, now: MonotonicTime, call: Call) {
        self.begun -= u32::from(call.work == Work::Begun);
        self.holders.remove(call.depth);
        let method = self.method(call.method);
        method.waiting -= 1;
        method.watched.take_if(|watched| *watched == call);
        method.note_wait(now, call);
    }

    /// A call is next, whether or not its arrival was reported. Returns whether it runs; then [`Self::handle_ended`] must
    /// follow.
    pub fn handle_turn(&mut self, now: MonotonicTime, call: Call, sheds: impl FnOnce() -> bool) -> bool {
        let delays_begun_work = call.work == Work::New && self.begun > 0;
        let method = self.method(call.method);
        method.note_wait(now, call);

        let is_too_late = now.since(call.arrived_at) > method.durations.longest_wait(call.within());
        let must_yield = delays_begun_work && call.is_overdue(now);
        if method.is_behind(now, call) && (is_too_late || must_yield) && sheds() {
            method.has_rejected = true;
            return false;
        }

        self.running_until = now + method.durations.usual();
        true
    }

    /// The turn that began at `begun_at` is over. `is_rejected` is true if a later queue has shed the call.
    pub fn handle_ended(
        &mut self,
        now: MonotonicTime,
        call: Call,
        begun_at: MonotonicTime,
        is_rejected: bool,
    ) {
        self.running_until = now;
        let method = self.method(call.method);

        // A slow handler alone is no overload.
        let has_waited = begun_at.since(call.arrived_at) > spare(call.within());
        if has_waited && (is_rejected || now > call.deadline) {
            method.fall_behind(now, call.within());
        }
        // Shedding keeps calls from becoming overdue, so a shed call counts as a sign of overload. It does so only
        // while handlers run, which corrects a wrong estimate.
        if std::mem::take(&mut method.has_rejected) {
            method.fall_behind(now, method.overdue);
        }
    }

    /// A handler has taken this long.
    pub fn handle_measured(&mut self, id: MessageId, took: Duration) {
        self.quick_left = if took < SLOW_FROM { self.quick_left.saturating_sub(1) } else { SAMPLES };
        self.method(id).durations.add(took);
        if !self.is_needed() {
            self.methods.retain(|method| method.waiting > 0);
        }
    }

    /// A slow cast has finished after `took`, and the waiting casts need `work` in total.
    pub fn handle_waiting_casts(&mut self, now: MonotonicTime, took: Duration, work: Duration) {
        let casts = WaitingCasts { end_at: now + work, forgotten_at: now + 2 * took + CASTS_REPORTED_WITHIN };
        self.casts = (!work.is_zero()).then_some(casts);
    }

    fn would_be_late(&mut self, now: MonotonicTime, call: Call) -> bool {
        let busy_until = self.casts.map_or(self.running_until, |casts| casts.end_at.max(self.running_until));
        let busy = busy_until.since(now);
        let wait = self.expected_wait(now, busy);
        let begun = self.begun;
        let method = self.method(call.method);
        let longest = method.durations.longest_wait(call.within());

        match call.work {
            // A method fills only four fifths of a call's timeout, which leaves time for begun work and for other
            // methods.
            Work::New => wait > longest.min(call.within().saturating_sub(method.backlog(now) / 4)),
            // New work yields, so only other begun work can crowd this call out.
            Work::Begun => busy + method.durations.usual() * begun.min(method.waiting) > longest,
        }
    }

    /// Time until a call that arrives now would be next, if the running call and the casts need `busy`.
    fn expected_wait(&self, now: MonotonicTime, busy: Duration) -> Duration {
        let mut queued = Duration::ZERO;
        let mut last_deadline = now;
        for method in self.methods.iter().filter(|method| method.waiting > 0) {
            queued += method.backlog(now);
            last_deadline = last_deadline.max(method.last_deadline);
        }
        (busy + queued).min(last_deadline.since(now)).max(busy)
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

impl Call {
    const fn within(self) -> Duration {
        self.deadline.since(self.arrived_at)
    }

    fn is_overdue(self, now: MonotonicTime) -> bool {
        now.since(self.arrived_at) > overdue_after(self.within())
    }
}

impl Method {
    fn new(id: MessageId) -> Self {
        Self {
            id,
            durations: Durations::default(),
            waiting: 0,
            last_deadline: MonotonicTime::ZERO,
            watched: None,
            overdue: Duration::ZERO,
            behind_until: MonotonicTime::ZERO,
            has_rejected: false,
        }
    }

    fn note_wait(&mut self, now: MonotonicTime, call: Call) {
        if call.is_overdue(now) {
            self.fall_behind(now, now.since(call.arrived_at));
        }
    }

    fn fall_behind(&mut self, now: MonotonicTime, overdue: Duration) {
        self.overdue = overdue;
        self.behind_until = now + BEHIND_FOR + self.durations.usual();
    }

    /// Returns whether its overdue calls have used so much time that this call would be overdue too.
    fn is_behind(&self, now: MonotonicTime, call: Call) -> bool {
        let too_long = overdue_after(call.within());
        let waits_too_long =
            |watched: Call| watched.is_overdue(now) && now.since(watched.arrived_at) > too_long;
        (now < self.behind_until && self.overdue > too_long) || self.watched.is_some_and(waits_too_long)
    }

    /// Expected duration of its waiting calls. Those that expire take no time.
    fn backlog(&self, now: MonotonicTime) -> Duration {
        (self.durations.usual() * self.waiting).min(self.last_deadline.since(now))
    }
}
