//! Runs the [effects](tumen_core::entities::mail::effect) of a partition. They need no activation and no place of a handler.
//!
//! ```text
//!  inbox ─▶ queue of its kind ─ permit ─▶ attempt ─┬─ result or final error ─▶ one entry replaces it by a letter to its entity
//!    ▲                                             └─ fails ─▶ pause ─┐
//!    └────────────────────────────────────────────────────────────────┘
//! ```

mod attempt;
mod outcome;
mod queue;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tumen_core::entities::mail::{Letter, Moves};
use tumen_core::entities::split_id;

use self::attempt::{Attempt, Ended};
use self::queue::Queue;
use super::mail::Mail;
use super::partition::Partition;
use super::suspects::{HELD_CHECK_EVERY, Suspects};
use crate::alarm::{Alarm, LEASE_CHECK_EVERY};

#[derive(Default)]
pub(super) struct Effects {
    /// The kinds of which effects wait for a permit.
    queues: BTreeMap<&'static str, Queue>,
    running: FuturesUnordered<BoxFuture<'static, Ended>>,
    /// A result waits here while the log refuses it, so that its effect doesn't run again.
    unlogged: VecDeque<Unlogged>,
    /// True if effects are ready and may not begin.
    is_held: bool,
    /// Stops that wait until no effect runs.
    awaited_by: Vec<Arc<oneshot::Sender<()>>>,
}

struct Unlogged {
    receiver: Arc<str>,
    moves: Moves,
}

impl Effects {
    /// Begins the effects that get a permit, or else leaves the permits to other partitions.
    pub(super) fn begin(
        &mut self,
        partition: &Partition,
        mail: &mut Mail,
        suspects: &Suspects,
        alarm: &Alarm,
        may_begin: bool,
    ) {
        while let Some(receiver) = mail.inboxes.take_ready_effect() {
            self.enqueue(partition, mail, receiver);
        }

        // While the log refuses results, further effects would only add results that a failover loses.
        self.is_held = !self.queues.is_empty() && (!may_begin || !self.unlogged.is_empty());
        if self.is_held {
            return self.queues.values_mut().for_each(Queue::stop_asking);
        }

        for queue in self.queues.values_mut() {
            while let Some(turn) = queue.next_turn(&mut alarm.context()) {
                // An operator may have skipped or retried it since it entered the queue.
                let Some(letter) = mail.next_of(&turn.receiver) else { continue };
                if Letter::decode(&letter.bytes).is_some_and(|letter| suspects.holds_letter(&letter)) {
                    mail.inboxes.pause(&turn.receiver, partition.now.mail + HELD_CHECK_EVERY);
                    continue;
                }

                mail.inboxes.set_running(&turn.receiver, true);
                mail.mark_changed();
                self.running.push(Attempt { turn, letter }.run(partition.watched.clone()).boxed());
            }
        }

        self.queues.retain(|_, queue| !queue.is_empty());
    }

    fn enqueue(&mut self, partition: &Partition, mail: &mut Mail, receiver: Arc<str>) {
        let Some(stored) = mail.next_of(&receiver) else { return };
        let Some(Letter { from, name, .. }) = Letter::decode(&stored.bytes) else { return };
        if let Ok(entity) = partition.records.kinds().get(split_id(from).unwrap_or_default().0)
            && let Some(kind) = entity.effects.iter().find(|kind| kind.name == name)
        {
            return self.queues.entry(kind.name).or_insert_with(|| Queue::new(entity, kind)).push(receiver);
        }
        let why = format!(
            "this program has no effect {name}; deploy one that has it, with #[was] if it was renamed"
        );
        let moves = outcome::of_refusal(partition, mail, &stored, why);
        self.conclude(mail, receiver, moves);
    }

    /// Continues the attempts, and logs the results.
    pub(super) fn advance(&mut self, partition: &Partition, mail: &mut Mail, alarm: &mut Alarm) {
        while let Poll::Ready(Some(ended)) = self.running.poll_next_unpin(&mut alarm.context()) {
            let receiver = Arc::clone(&ended.attempt.turn.receiver);
            let moves = outcome::of_attempt(partition, mail, ended);
            self.conclude(mail, receiver, moves);
        }

        while let Some(Unlogged { receiver, moves }) = self.unlogged.front() {
            if mail.log_moves(partition, moves.clone(), receiver).is_err() {
                return alarm.set_for_upkeep(LEASE_CHECK_EVERY);
            }
            self.unlogged.pop_front();
        }

        // A result that is not logged returns above, so a stop waits for it too (O16).
        if self.running.is_empty() {
            self.awaited_by.clear();
        }
    }

    /// An effect with a result counts as running until that is logged, so no operator can give it a second one.
    fn conclude(&mut self, mail: &mut Mail, receiver: Arc<str>, moves: Option<Moves>) {
        mail.inboxes.set_running(&receiver, moves.is_some());
        self.unlogged.extend(moves.map(|moves| Unlogged { receiver, moves }));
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
        self.is_held && self.unlogged.is_empty()
    }
}
