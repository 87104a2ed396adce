//! The calls of one method on a node, in all actors of its kind.
//!
//! If those actors share something that is full, calls would wait inside their handlers, where they can't be refused. So
//! the node holds them before their handlers begin. That makes a queue like an actor's, with the same [`Admission`]:
//!
//! ```text
//!  turn at its actor ─ below the limit? ─ yes ──────────────────▶ handler ─▶ limit, and the rate of the queue
//!                         └─ no ─▶ admission ─▶ queue ─▶ admission ─┘
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::evidence::overdue_after;
use super::limit::{Handled, Limiter};
use super::{Admission, Admitted, Work};
use crate::ids::MessageId;
use crate::time::Moment;

/// A crowd's queue has only one method.
const METHOD: MessageId = MessageId(0);

/// The running and the held calls of a method. `T` identifies a call.
#[derive(Debug)]
pub struct Crowd<T> {
    limiter: Limiter,
    admission: Admission,
    /// Begun work comes first.
    held: VecDeque<Held<T>>,
}

/// What happens to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Its handler begins, and [`Crowd::handle_left`] must follow.
    Runs,
    /// It waits until [`Crowd::release`] returns it.
    Held,
    /// Its handler never begins.
    Refused,
}

#[derive(Debug)]
struct Held<T> {
    call: T,
    deadline: Moment,
    admitted: Admitted,
}

impl<T> Default for Crowd<T> {
    fn default() -> Self {
        Self { limiter: Limiter::default(), admission: Admission::default(), held: VecDeque::new() }
    }
}

impl<T> Crowd<T> {
    /// Returns whether each handler has to be reported. Otherwise only those that reach [`super::COUNTED_FROM`] do.
    pub const fn is_needed(&self) -> bool {
        self.limiter.is_needed()
    }

    /// Returns whether any call is held.
    pub fn holds_calls(&self) -> bool {
        !self.held.is_empty()
    }

    /// A call is next at its actor. `call` is used only if it is held.
    pub fn handle_turn(
        &mut self,
        now: Moment,
        deadline: Moment,
        work: Work,
        call: impl FnOnce() -> T,
    ) -> Verdict {
        if self.has_room(now, deadline.since(now), work) {
            self.limiter.handle_begun();
            return Verdict::Runs;
        }

        let Some(admitted) = self.admission.handle_arrived(now, METHOD, deadline, work) else {
            return Verdict::Refused;
        };
        let place = match work {
            Work::New => self.held.len(),
            Work::Begun => self.held.partition_point(|held| held.admitted.work == Work::Begun),
        };
        self.held.insert(place, Held { call: call(), deadline, admitted });
        Verdict::Held
    }

    /// Returns the next call that is held no longer. Time alone can release one.
    pub fn release(&mut self, now: Moment) -> Option<(T, Verdict)> {
        let &Held { deadline, admitted, .. } = self.held.front()?;
        if !self.has_room(now, deadline.since(admitted.at), admitted.work)
            && !self.admission.is_too_late(now, METHOD, deadline)
        {
            return None;
        }

        let call = self.held.pop_front()?.call;
        if !self.admission.handle_turn(now, METHOD, deadline, admitted.work, Some(admitted)) {
            return Some((call, Verdict::Refused));
        }
        self.limiter.handle_begun();
        Some((call, Verdict::Runs))
    }

    /// The turn of a call that runs is over, with or without a handler.
    pub const fn handle_left(&mut self) {
        self.limiter.handle_left();
    }

    /// A handler has ended, whether or not its turn was reported. Its call was held for `held_for` before.
    pub fn handle_measured(&mut self, now: Moment, held_for: Duration, handled: Handled) {
        self.limiter.handle_measured(now, handled);
        if self.holds_calls() && held_for + handled.took > overdue_after(handled.within) {
            self.admission.extend_evidence(now, METHOD);
        }
    }

    /// Also passes the present pace to the admission.
    fn has_room(&mut self, now: Moment, within: Duration, work: Work) -> bool {
        let (has_room, pace) = self.limiter.check(now, within, work);
        if !has_room || self.holds_calls() {
            self.admission.handle_paced(now, METHOD, pace);
        }
        has_room
    }
}
