//! Tracks a partition's handlers from their admission until their results are logged.

use std::task::{Context, Poll, ready};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::partitions::router::DerivedKeys;
use tumen_core::entities::EntityRecord;
use tumen_core::entities::messages::Moves;
use tumen_core::partitions::entry::Changes;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::partitions::transaction::Transaction;

use super::activations::{Activation, Activations, Cause};
use super::concurrency::{Lane, Lanes};
use super::object::Object;
use super::run::HandlerResult;
use crate::kind::Trigger;
use crate::messages::store::{MessageEntry, MessageStore};
use crate::partition::Partition;
use crate::partition::records::Records;
use crate::partition::slot::ActivationSlot;

/// Number of messages whose handlers share one acquisition of the replica's lock. The limits on the log and on client
/// sessions can be exceeded by this many.
pub(crate) const BATCH_LEN: usize = 64;

pub(crate) struct HandlerBatch {
    /// Calls whose handlers have not begun.
    admitted: Vec<Admitted>,
    running: FuturesUnordered<Handler>,
    ended: Vec<Ended>,
    /// Number of bytes by which the partition may grow in the present batch.
    room: usize,
}

type Handler = BoxFuture<'static, (Running, HandlerResult)>;

/// Identifies a running handler, so that its result can be matched to it.
pub(crate) struct Running {
    pub(crate) slot: ActivationSlot,
    pub(crate) lane: Lane,
}

pub(crate) struct Admitted {
    pub(crate) slot: ActivationSlot,
    pub(crate) trigger: Trigger,
}

/// A handler that has finished, but is not logged yet.
pub(crate) struct Ended {
    pub(crate) slot: ActivationSlot,
    pub(crate) request: Option<EndedCall>,
    pub(crate) changes: Changes,
    pub(crate) record: Option<EntityRecord>,
    /// The sent messages that the handler adds and removes.
    pub(crate) moves: Option<Box<Moves>>,
    pub(crate) entity: Option<Object>,
    pub(crate) has_failed: bool,
    /// Why the handler's changes were not logged, or why a reminder failed.
    pub(crate) rejection: Option<CallError>,
    /// Its calls with derived keys, and those of its failed attempts.
    pub(crate) attempt: Option<Box<Attempt>>,
    /// The keys of the half-done runs whose reminders it has removed.
    pub(crate) cancelled_keys: Option<Box<DerivedKeys>>,
    /// True if its sent message has returned to its sender or was dropped, so that no attempt follows.
    pub(crate) is_rejected_for_good: bool,
    /// False if the entity's next timer has to wait for the alarm. Otherwise a timer that always sets another timer
    /// would loop forever.
    pub(crate) allows_timers: bool,
}

/// A call and its reply. The delivery stays in its box, because it is as large as all the rest of [`Ended`].
pub(crate) struct EndedCall {
    pub(crate) delivery: Box<Delivery>,
    pub(crate) reply: Reply,
}

impl HandlerBatch {
    pub(crate) fn new(records: &Records) -> Self {
        Self {
            admitted: Vec::new(),
            running: FuturesUnordered::new(),
            ended: Vec::new(),
            room: records.free_capacity(),
        }
    }

    /// Number of handlers that have started and are waiting for something.
    pub(crate) fn running_len(&self) -> usize {
        self.running.len()
    }

    pub(crate) const fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    pub(crate) fn admit(&mut self, slot: ActivationSlot, trigger: Trigger) {
        self.admitted.push(Admitted { slot, trigger });
    }

    pub(crate) fn push_running(&mut self, lanes: &mut Lanes, lane: Lane, handler: Handler) {
        lanes.enter(lane);
        self.running.push(handler);
    }

    pub(crate) fn poll_running(
        &mut self,
        lanes: &mut Lanes,
        cx: &mut Context<'_>,
    ) -> Poll<Option<(ActivationSlot, HandlerResult)>> {
        let ended = ready!(self.running.poll_next_unpin(cx));
        Poll::Ready(ended.map(|(Running { slot, lane }, result)| {
            lanes.leave(lane);
            (slot, result)
        }))
    }

    pub(crate) fn push_ended(&mut self, ended: Ended) {
        self.ended.push(ended);
    }

    /// Begins the next batch. `false`: there is nothing to begin or to log.
    pub(crate) fn open(&mut self, records: &Records) -> bool {
        let has_work = !self.admitted.is_empty() || self.has_ended();
        if has_work {
            self.room = records.free_capacity();
        }
        has_work
    }

    /// Begins a log entry. The table doesn't have the batch's earlier entries yet, so the entries share one byte
    /// budget.
    pub(crate) fn begin_entry<'a>(&'a mut self, records: &'a Records) -> Transaction<'a> {
        records.begin_entry(&mut self.room)
    }

    /// Takes the admitted calls. If the log can respond to a call directly, as for a duplicate, the call's entity
    /// becomes free again.
    pub(crate) fn take_admitted(&mut self, partition: &Partition, active: &mut Activations) -> Vec<Admitted> {
        if self.admitted.is_empty() {
            return Vec::new();
        }

        let admitted = std::mem::take(&mut self.admitted);
        // One lock covers the batch, so no handler may run until it is released.
        let mut log = partition.lock_log();
        for Admitted { slot, .. } in &admitted {
            let running = &mut active[*slot].running;
            if let Some(Cause::Call(delivery)) = running
                && let Err(outcome) = log.begin(delivery)
                && let Some(Cause::Call(delivery)) = running.take()
            {
                delivery.send_outcome(outcome);
            }
        }
        admitted
    }

    /// Logs the handlers that have finished, and returns them.
    pub(crate) fn log_ended(
        &mut self,
        partition: &Partition,
        active: &Activations,
        messages: &mut MessageStore,
    ) -> Vec<Ended> {
        if self.ended.is_empty() {
            return Vec::new();
        }

        let mut all = std::mem::take(&mut self.ended);
        // One lock covers the batch, so no handler may run until it is released.
        let mut log = partition.lock_log();
        for ended in &mut all {
            let response = ended
                .request
                .take()
                .map(|EndedCall { delivery, reply }| PendingReply { delivery: *delivery, reply });
            let changes = std::mem::take(&mut ended.changes);
            let logged = match ended.moves.take() {
                None => log.finish(response, changes),
                Some(moves) => {
                    let Activation { id, running, .. } = &active[ended.slot];

                    let entry =
                        MessageEntry { answer: response, changes, moves: *moves, receiver: id, keys: None };
                    let logged = messages.log(&mut log, entry);
                    if let (Err(reason), Some(Cause::SentMessage(message))) = (&logged, running) {
                        // Without this delay, the message would start again immediately, and the log would reject it
                        // again.
                        messages.inboxes.handle_failed(
                            partition.now.messages,
                            id,
                            message.number,
                            reason.to_string(),
                            false,
                            |_| None,
                        );
                    }
                    logged
                }
            };
            ended.rejection = ended.rejection.take().or(logged.err());
        }
        all
    }

    /// Takes the emptied lists back, so that the next batch allocates nothing.
    pub(crate) fn recycle(&mut self, admitted: Vec<Admitted>, ended: Vec<Ended>) {
        if self.admitted.capacity() == 0 {
            self.admitted = admitted;
        }
        if self.ended.capacity() == 0 {
            self.ended = ended;
        }
    }

    /// Abandons the calls that are not logged yet, so that the next worker in this epoch runs them again.
    pub(crate) fn abandon(&self, partition: &Partition, active: &Activations) {
        let mut log = partition.lock_log();
        for slot in active.slots() {
            if let Some(Cause::Call(delivery)) = &active[slot].running {
                log.abandon(delivery);
            }
        }
        self.ended.iter().flat_map(|ended| &ended.request).for_each(|it| log.abandon(&it.delivery));
    }
}
