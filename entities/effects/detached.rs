//! A primary's view of the attempts that run [outside its host](super::detachable). Each attempt keeps one report
//! waiting here as a long poll, so a cancellation reaches the attempt immediately. The effect counts as running until
//! the attempt reports its result, falls silent, or its node is gone (O21).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::codec;
use tumen_core::entities::effects::AttemptId;
use tumen_core::entities::messages::Number;
use tumen_core::partitions::request::CallError;

use super::attempt::End;
use super::outcome::{self, Step};
use super::queue::Queue;
use crate::decisions::ledger::Effect;
use crate::messages::store::MessageStore;
use crate::partition::Partition;
use crate::replies::{encode_reply, malformed};

/// An attempt counts as interrupted after this time without a report. It must be long enough that a busy cluster never
/// reaches it.
pub(super) const SILENT_MAX: Duration = Duration::from_secs(30);
/// Interval at which the primary responds to the waiting reports.
const RESPOND_EVERY: Duration = Duration::from_secs(1);

/// The body of [`REPORT`](tumen_core::entities::effects::REPORT).
#[derive(Serialize, Deserialize)]
pub(crate) struct AttemptReport {
    pub(crate) from: AttemptId,
    pub(crate) news: News,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum News {
    Running { is_cancelled: bool },
    Ended(End),
}

/// The reply to a [`AttemptReport`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Instruction {
    Continue,
    /// The attempt may continue, but its effect was cancelled.
    Cancel,
    /// The attempt's outcome is logged, or the attempt was replaced.
    End,
}

#[derive(Default)]
pub(super) struct Detached {
    attempts: BTreeMap<Number, Contact>,
    answer_at: Option<Instant>,
}

struct Contact {
    reported_at: Instant,
    waiting: Option<Delivery>,
}

impl Detached {
    /// Expects reports from the attempts that earlier primaries have marked as detached.
    pub(crate) fn inherit(messages: &MessageStore) -> Self {
        let mut detached = Self::default();
        for effect in messages.shared.effects().after(None, None).filter(|effect| effect.is_running()) {
            detached.add(effect.number);
        }
        detached
    }

    pub(crate) fn add(&mut self, number: Number) {
        self.attempts.insert(number, Contact { reported_at: Instant::now(), waiting: None });
    }

    pub(crate) fn handle_report(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        mut delivery: Delivery,
    ) {
        let Ok(AttemptReport { from, news }) = codec::decode_body(&delivery.take_body()) else {
            return delivery.reply(Err(malformed()));
        };
        let effect = messages.shared.effects().running(from).cloned();
        let Some((mut effect, contact)) = effect.zip(self.attempts.get_mut(&from.number)) else {
            return answer(messages, delivery, Instruction::End);
        };

        contact.reported_at = Instant::now();
        if let Some(previous) = contact.waiting.take() {
            answer(messages, previous, Instruction::Continue);
        }
        let end = match news {
            News::Running { is_cancelled: false } if effect.is_cancelled() => {
                return answer(messages, delivery, Instruction::Cancel);
            }
            News::Running { .. } => {
                contact.waiting = Some(delivery);
                return;
            }
            News::Ended(end) => end,
        };

        // The outcome follows from the effect as it was before the attempt.
        effect.progress.attempts = from.attempt.saturating_sub(1);
        let queue = Queue::of(partition.records.kinds(), &effect.sent_message());
        let step = outcome::of_attempt(partition, messages, queue.kind(), &effect, end);
        if step.is_some_and(|step| !outcome::log_first(&mut [step].into(), partition, messages)) {
            // The attempt's node keeps the outcome, so that a further move can't lose it.
            return delivery.reply(Err(CallError::NotReady));
        }
        self.attempts.remove(&from.number);
        answer(messages, delivery, Instruction::End);
    }

    pub(super) fn cancel(&mut self, messages: &mut MessageStore, number: Number) {
        if let Some(report) = self.attempts.get_mut(&number).and_then(|contact| contact.waiting.take()) {
            answer(messages, report, Instruction::Cancel);
        }
    }

    /// Responds to the waiting reports, and abandons the attempts that are lost. Returns when to call this again.
    pub(crate) fn handle_time(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        steps: &mut VecDeque<Step>,
    ) -> Option<Instant> {
        let now = partition.now.instant;
        if self.answer_at.take_if(|at| *at <= now).is_some() {
            self.attempts.retain(|number, contact| {
                if let Some(report) = contact.waiting.take() {
                    answer(messages, report, Instruction::Continue);
                }

                let ledger = messages.shared.effects();
                let Some(effect) = ledger.get(*number) else { return false };
                if now < contact.reported_at + SILENT_MAX && !has_lost_its_node(partition, effect) {
                    return true;
                }

                let message = effect.sent_message();
                tracing::warn!(entity = ?message.from, effect = message.name, "attempt of an effect abandoned, its node is gone or silent");
                steps.push_back(outcome::of_interruption(effect));
                false
            });
        }
        (!self.attempts.is_empty()).then(|| *self.answer_at.get_or_insert(now + RESPOND_EVERY))
    }
}

fn has_lost_its_node(partition: &Partition, effect: &Effect) -> bool {
    let routes = partition.router.routing_table();
    let fence = partition.slot.fence();
    // A routing table from before this epoch may be missing a node that has joined since.
    routes.fence_of(fence.partition).is_ok_and(|known| known == fence)
        && routes.serving_nodes().iter().all(|node| Some(node.to_string()) != effect.progress.detached_on)
}

/// Responds to a report. An instruction that depends on the log waits for a write quorum, so that every later primary
/// agrees with it.
fn answer(messages: &mut MessageStore, report: Delivery, instruction: Instruction) {
    if matches!(instruction, Instruction::Continue) {
        return report.reply(encode_reply(&instruction));
    }
    messages.activate();
    messages.quorum.hold(report, encode_reply(&instruction));
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<AttemptReport>("detached::AttemptReport");
        crate::pinned::assert_bytes::<End>("detached::End");
        crate::pinned::assert_bytes::<Instruction>("detached::Instruction");
    }
}
