//! Runs the [effects](tumen_core::entities::mail::effect) of a partition. They need no activation and no place of a handler.
//!
//! ```text
//!  its turn ─ permits ─▶ logged ─ quorum ─▶ attempt ─┬─ result or final error ─▶ one entry replaces it by a letter to its entity
//!    ▲                                               └─ fails ─▶ logged ─▶ pause ─┐
//!    └────────────────────────────────────────────────────────────────────────────┘
//! ```

mod attempt;
mod outcome;
mod queue;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tumen_core::entities::mail::effect::{Effect, PREFIX, Rank};

use self::attempt::{Attempt, Ended};
use self::outcome::Step;
use self::queue::{Queue, Turn};
use super::mail::Mail;
use super::partition::Partition;
use super::suspects::{HELD_CHECK_EVERY, Suspects};
use crate::alarm::{Alarm, LEASE_CHECK_EVERY};
use crate::entities::post::after;

/// Number of effects that begin or are cancelled before the worker handles messages again.
const STEPS_AT_ONCE: usize = 256;
/// Interval at which waiting effects check whether an operator has released them.
const RELEASE_CHECK_EVERY: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Effects {
    /// One for each kind of the ledger, at the same index.
    queues: Vec<Queue>,
    running: FuturesUnordered<BoxFuture<'static, Ended>>,
    /// An outcome waits here while the log refuses it. Its effect counts as running, so that it gets no second one.
    unlogged: VecDeque<Step>,
    /// True if effects are ready, and the host or the log keeps them from beginning.
    is_blocked: bool,
    /// Stops that wait until no effect runs.
    awaited_by: Vec<Arc<oneshot::Sender<()>>>,
}

impl Effects {
    /// Begins the effects that get a permit, or else leaves the permits to other partitions.
    pub(super) fn begin(
        &mut self,
        partition: &Partition,
        mail: &mut Mail,
        suspects: &Suspects,
        alarm: &mut Alarm,
        may_begin: bool,
    ) {
        let has_work = self.follow_ledger(partition, mail);
        // While the log refuses results, further effects would only add results that a failover loses.
        self.is_blocked = has_work && (!may_begin || !self.unlogged.is_empty());
        if self.is_blocked || !has_work {
            return self.queues.iter_mut().for_each(Queue::stop_asking);
        }

        self.end_cancelled(partition, mail);
        if partition.lease_guard.restore_pause().effects_hold().is_some() {
            alarm.set_for_upkeep(RELEASE_CHECK_EVERY);
            return self.queues.iter_mut().for_each(Queue::stop_asking);
        }

        for kind in 0..self.queues.len() {
            for rank in Rank::ALL {
                self.take_turns(partition, mail, suspects, alarm, kind, rank);
            }
        }
    }

    /// Ends pauses, and adds the queues of new kinds. Returns whether an effect may be ready.
    fn follow_ledger(&mut self, partition: &Partition, mail: &Mail) -> bool {
        let mut ledger = mail.shared.effects();
        if ledger.next_at().is_some() {
            ledger.handle_time(partition.unix());
        }
        while let Some((entity_kind, name)) = ledger.kind(self.queues.len()) {
            self.queues.push(Queue::new(partition.records.kinds(), entity_kind, name));
        }
        ledger.has_work()
    }

    fn end_cancelled(&mut self, partition: &Partition, mail: &Mail) {
        for _ in 0..STEPS_AT_ONCE {
            let Some(effect) = mail.shared.effects().next_cancelled().cloned() else { break };
            mail.shared.effects().set_running(effect.number);
            let kind = self.queues[effect.kind].kind();
            self.unlogged.push_back(outcome::of_cancellation(partition, mail, kind, &effect));
        }
        self.unlogged.extend(mail.shared.effects().spent().take(STEPS_AT_ONCE).map(Step::removing));
    }

    fn take_turns(
        &mut self,
        partition: &Partition,
        mail: &mut Mail,
        suspects: &Suspects,
        alarm: &Alarm,
        kind: usize,
        rank: Rank,
    ) {
        for _ in 0..STEPS_AT_ONCE {
            let queue = &mut self.queues[kind];
            let Some(effect) = mail.shared.effects().next_turn(kind, rank, &queue.policy()).cloned() else {
                return queue.stop_asking_for(rank);
            };
            let Poll::Ready(turn) = queue.poll_turn(rank, &mut alarm.context()) else { return };
            if effect.is_claimed() || suspects.holds_letter(&effect.letter()) {
                mail.shared.effects().pause(effect.number, after(partition.unix(), HELD_CHECK_EVERY));
                continue;
            }

            mail.shared.effects().set_running(effect.number);
            match turn {
                Some(turn) => self.begin_attempt(partition, mail, turn, effect),
                None => self.unlogged.push_back(outcome::of_unknown_kind(partition, mail, &effect)),
            }
        }
        alarm.wake();
    }

    fn begin_attempt(&mut self, partition: &Partition, mail: &mut Mail, turn: Turn, effect: Effect) {
        if effect.progress.attempts >= turn.kind.policy.attempts {
            return self.unlogged.push_back(outcome::of_exhaustion(partition, mail, &turn.kind, &effect));
        }

        let mut moves = outcome::of_beginning(partition, &turn.kind, &effect);
        // With this mark a restore asks before it drops letters, even if none waits at that moment.
        moves.marks.has_sent = !mail.marks().has_sent;
        if mail.log_moves(partition, moves, PREFIX).is_ok() {
            self.running.push(Attempt { turn, effect }.run(partition).boxed());
        } else {
            self.unlogged.push_back(outcome::of_false_start(partition, &effect));
        }
    }

    /// Continues the attempts, and logs the outcomes.
    pub(super) fn advance(&mut self, partition: &Partition, mail: &mut Mail, alarm: &mut Alarm) {
        while let Poll::Ready(Some(ended)) = self.running.poll_next_unpin(&mut alarm.context()) {
            self.unlogged.extend(outcome::of_attempt(partition, mail, ended));
        }

        while let Some(Step { number, moves, resume_at }) = self.unlogged.front() {
            if mail.log_moves(partition, moves.clone(), PREFIX).is_err() {
                return alarm.set_for_upkeep(LEASE_CHECK_EVERY);
            }
            if let Some(until) = resume_at {
                mail.shared.effects().pause(*number, *until);
            }
            self.unlogged.pop_front();
            // The entity's next effect may have its turn now.
            alarm.wake();
        }

        // A result that is not logged returns above, so a stop waits for it too (O16).
        if self.running.is_empty() {
            self.awaited_by.clear();
        }
    }

    /// Keeps `done` until the running effects have ended and are logged.
    pub(super) fn finish(&mut self, done: &Arc<oneshot::Sender<()>>) {
        if self.are_running() {
            self.awaited_by.push(Arc::clone(done));
        }
    }

    pub(super) fn are_running(&self) -> bool {
        !self.running.is_empty() || !self.unlogged.is_empty()
    }

    /// True if effects only wait for the host's permission, so that nothing else raises the alarm for them.
    pub(super) fn are_due(&self) -> bool {
        self.is_blocked && self.unlogged.is_empty()
    }
}
