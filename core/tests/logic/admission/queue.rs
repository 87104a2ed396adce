//! One actor with its queue, on virtual time in milliseconds.

use std::collections::VecDeque;
use std::time::Duration;

use tumen_core::ids::MessageId;
use tumen_core::overload::{self, Admission};

use super::{at, call};

#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) at: u64,
    pub(super) method: MessageId,
    pub(super) takes: u64,
    pub(super) within: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Answered with a fifth of its time to spare.
    Early,
    JustInTime,
    Late,
    /// Admitted, and then not run.
    Unserved,
    /// At its arrival.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Admission,
    NeverRefuse,
}

struct Actor<'a> {
    calls: &'a [Call],
    rule: Rule,
    ends: Vec<End>,
    admission: Admission,
    /// The number of each call, and whether its arrival was reported.
    queue: VecDeque<(usize, bool)>,
    /// The number of the running call, and its end.
    running: Option<(usize, u64)>,
}

impl Call {
    const fn reported(self) -> overload::Call {
        call(self.method, self.at, self.within)
    }
}

impl End {
    pub(super) const fn is_answered(self) -> bool {
        matches!(self, Self::Early | Self::JustInTime)
    }
}

/// Returns the outcome of each call. The calls must be in the order of their arrival.
pub(super) fn serve(calls: &[Call], rule: Rule) -> Vec<End> {
    let ends = vec![End::Unserved; calls.len()];
    let mut actor =
        Actor { calls, rule, ends, admission: Admission::default(), queue: VecDeque::new(), running: None };
    for (number, call) in calls.iter().enumerate() {
        actor.run_until(call.at);
        actor.receive(number);
        actor.begin_next(call.at);
    }
    actor.run_until(u64::MAX);
    actor.ends
}

impl Actor<'_> {
    fn receive(&mut self, number: usize) {
        let is_reported = self.admission.is_needed();
        if is_reported && !self.admission.handle_arrived(self.calls[number].reported(), || true) {
            self.ends[number] = End::Refused;
            return;
        }
        self.queue.push_back((number, is_reported));
    }

    fn begin_next(&mut self, now: u64) {
        while self.running.is_none()
            && let Some((number, is_reported)) = self.queue.pop_front()
        {
            let call = self.calls[number];
            if is_reported {
                self.admission.handle_left(at(now), call.reported());
            }
            if now >= call.at + call.within {
                continue;
            }

            let is_checked = is_reported || self.admission.is_needed();
            if !is_checked || self.admission.handle_turn(at(now), call.reported(), || true) {
                self.running = Some((number, now + call.takes));
            }
        }
    }

    fn run_until(&mut self, limit: u64) {
        while let Some((number, now)) = self.running.take_if(|(_, end)| *end <= limit) {
            let call = self.calls[number];
            if self.rule == Rule::Admission {
                self.admission.handle_ended(at(now), call.reported(), at(now - call.takes), false);
                self.admission.handle_measured(call.method, Duration::from_millis(call.takes));
            }

            self.ends[number] = match now - call.at {
                took if took * 5 <= call.within * 4 => End::Early,
                took if took < call.within => End::JustInTime,
                _ => End::Late,
            };
            self.begin_next(now);
        }
    }
}
