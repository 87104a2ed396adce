//! Remembers the last numbered run of each sender's queue, so that a repeated run is answered
//! instead of executed. The record belongs to the node, so a worker's restart doesn't erase it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::ids::{Boot, PartitionId};
use tumen_core::partitions::request::{CallError, MessageId};

use crate::calls::delivery::{AttemptOutcome, Delivery, send_remote};
use crate::transport::Responder;

/// Type of a message that consists of a [`RunId`] and packed casts. The value must never change.
pub(super) const NUMBERED_RUN: MessageId = MessageId(0x7475_6d65_6e2e_6e72);

/// Age from which a report may be forgotten. Its sender has stopped asking long before.
const KEPT_FOR: Duration = Duration::from_mins(10);

/// Identifies one run, and the only process that may execute it.
#[derive(Clone, Copy)]
pub(super) struct RunId {
    pub(super) sender: Boot,
    pub(super) receiver: Boot,
    /// The index of the worker's kind in the sender's program.
    pub(super) kind: u32,
    /// Greater than that of the sender's earlier runs.
    pub(super) number: u64,
}

#[derive(Clone, Default)]
pub(super) struct ReceivedRuns(Arc<Mutex<BTreeMap<Queue, LastRun>>>);

/// One sender's queue for one worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Queue {
    sender: Boot,
    partition: PartitionId,
    kind: u32,
}

struct LastRun {
    number: u64,
    stage: Stage,
}

enum Stage {
    /// The sender waits on its latest request.
    Running(Responder),
    Ended {
        outcome: AttemptOutcome,
        at: Instant,
    },
}

impl RunId {
    pub(super) fn encode(self, into: &mut BytesMut) {
        into.put_u64_le(self.sender.0);
        into.put_u64_le(self.receiver.0);
        into.put_u32_le(self.kind);
        into.put_u64_le(self.number);
    }

    fn decode(bytes: &mut Bytes) -> Option<Self> {
        Some(Self {
            sender: Boot(bytes.try_get_u64_le().ok()?),
            receiver: Boot(bytes.try_get_u64_le().ok()?),
            kind: bytes.try_get_u32_le().ok()?,
            number: bytes.try_get_u64_le().ok()?,
        })
    }
}

impl ReceivedRuns {
    /// Returns the run if it is new. Any other request is answered here, or once its run has ended.
    ///
    /// This comes before the fence is checked, so a rejection is remembered too. Otherwise a delayed copy could run after
    /// its sender has sent the same casts elsewhere.
    pub(super) fn admit(
        &self,
        me: Boot,
        partition: PartitionId,
        mut body: Bytes,
        deadline: Instant,
        reply: Responder,
    ) -> Option<Delivery> {
        let Some(RunId { sender, kind, number, .. }) =
            RunId::decode(&mut body).filter(|id| id.receiver == me)
        else {
            send_remote(reply, &AttemptOutcome::SessionExpired);
            return None;
        };

        let queue = Queue { sender, partition, kind };
        let mut runs = self.0.lock();
        match runs.get_mut(&queue) {
            Some(last) if number <= last.number => {
                last.answer(number, reply);
                return None;
            }
            Some(_) => {}
            None => runs.retain(|_, last| !last.is_expired()),
        }
        runs.insert(queue, LastRun { number, stage: Stage::Running(reply) });
        drop(runs);

        let runs = self.clone();
        Some(Delivery::numbered_run(
            body,
            deadline,
            Box::new(move |outcome| runs.end(queue, number, &outcome)),
        ))
    }

    fn end(&self, queue: Queue, number: u64, outcome: &AttemptOutcome) {
        let mut runs = self.0.lock();
        let Some(last) = runs.get_mut(&queue).filter(|last| last.number == number) else { return };
        let ended = Stage::Ended { outcome: outcome.clone(), at: Instant::now() };
        if let Stage::Running(reply) = std::mem::replace(&mut last.stage, ended) {
            drop(runs);
            send_remote(reply, outcome);
        }
    }
}

impl LastRun {
    fn answer(&mut self, number: u64, reply: Responder) {
        match &mut self.stage {
            // The sender no longer waits for an earlier run.
            _ if number < self.number => send_remote(reply, &AttemptOutcome::Reply(Err(CallError::NotReady))),
            Stage::Running(waiting) => *waiting = reply,
            Stage::Ended { outcome, .. } => send_remote(reply, outcome),
        }
    }

    fn is_expired(&self) -> bool {
        matches!(self.stage, Stage::Ended { at, .. } if at.elapsed() >= KEPT_FOR)
    }
}
