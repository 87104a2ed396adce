//! Sends several casts to a replicated worker without waiting for each response.
//!
//! Only first attempts travel together. The worker runs a cast only if the previous one has succeeded, so after a
//! rejection the rest has not run. Casts whose outcome is unknown keep their request numbers, and are retried one at a
//! time.

use tokio::sync::SemaphorePermit;
use tumen_core::call_header::nested::wrap_details;
use tumen_core::ids::Version;
use tumen_core::partitions::identity::RequestIdentity;
use tumen_core::partitions::request::CallError;

use super::{Cast, LineSender, RESPONSE_WITHIN, is_passing};
use crate::calls::cast_order::{BatchPosition, IN_BATCH};
use crate::calls::delivery::AttemptOutcome;
use crate::calls::drop_reason::DropReason;
use crate::partitions::router::Target;
use crate::partitions::router::attempt::PendingReply;
use crate::partitions::router::client_session::{NumberedAttempt, NumberedSlot, SessionUse};
use crate::partitions::router::receiving::is_rejected_unseen;
use crate::trace::{self, Outcome, Step};
use crate::transport::Deadline;
use crate::{call_chain, clock};

/// Maximum number of casts in a batch.
pub(super) const BATCH_LEN_MAX: usize = 256;
/// Limit for all of a node's batches together, which leaves capacity for calls on the data lane. Each cast counts as at
/// least 1 KiB.
pub(super) const BATCHES_KIB_MAX: usize = 2048;

/// The first casts of a queue.
pub(super) struct Batch<'a> {
    pub(super) casts: Vec<Cast>,
    room: Vec<SemaphorePermit<'a>>,
}

struct FirstTry<'a> {
    numbered: NumberedSlot<'a>,
    version: Version,
    pending: PendingReply,
}

impl LineSender<'_> {
    /// Returns the next casts of a queue, if several can travel together.
    pub(super) fn next_batch(&self, len_max: usize) -> Option<Batch<'_>> {
        let mut batch = Batch { casts: Vec::new(), room: Vec::new() };
        for cast in self.casts.lines.lock().get_mut(&self.id)?.encoded().take(len_max) {
            if !self.router.shared.kinds.changes_replicated_worker(cast.message) || !cast.cause.is_empty() {
                break;
            }
            let Ok(room) = self.casts.batch_room.try_acquire_many(cast.size().div_ceil(1024) as u32) else {
                break;
            };
            batch.room.push(room);
            batch.casts.push(cast.clone());
        }
        (batch.casts.len() > 1).then_some(batch)
    }

    /// Sends a batch. Returns the number of casts that have completed. The others have not run, and stay in their
    /// queue.
    pub(super) async fn send_batch(&self, casts: &[Cast]) -> usize {
        let run = self.run_batch(casts);
        if !trace::is_enabled() {
            return run.await;
        }
        let partition = self.id.partition.to_string();
        call_chain::traced(Step::Call, &partition, None, run, |_| Outcome::of(None)).await
    }

    async fn run_batch(&self, casts: &[Cast]) -> usize {
        let deadline = Deadline::after(RESPONSE_WITHIN);
        let tries = self.send_first_tries(casts, deadline);
        let mut ended = 0;

        for FirstTry { numbered, version, pending } in tries {
            let outcome = pending.wait(deadline).await;
            if is_returned(&outcome) {
                break;
            }

            let cast = &casts[ended];
            let call = self.call_of(cast);
            let remaining = Deadline::after(RESPONSE_WITHIN);
            let first_try = NumberedAttempt { numbered, ended: (version, outcome) };
            let reply = self.router.execute_exactly_once(&call, remaining, Some(first_try)).await;
            self.router.durations().record_ended(Outcome::of(reply.as_ref().err()), deadline);

            let sent = match reply {
                Ok(_) => Ok(()),
                Err(failure) if is_passing(&failure) => self.send_cast(cast).await,
                Err(failure) => Err(DropReason::of(&failure)),
            };
            self.end_first_cast(sent);
            ended += 1;
        }
        ended
    }

    /// Stops at the first cast that would have to wait for its number or for a primary.
    fn send_first_tries(&self, casts: &[Cast], deadline: Deadline) -> Vec<FirstTry<'_>> {
        let batch = clock::random_u64();
        let mut tries = Vec::with_capacity(casts.len());

        for (index, cast) in (0..).zip(casts) {
            let with_details = wrap_details(cast.message, &cast.key, true, &cast.body);
            let body = BatchPosition { batch, index }.wrap(&with_details);
            let call =
                self.router.new_call(Target::Partition(cast.partition), IN_BATCH, body, cast.options(), None);

            let Some(numbered) =
                self.router.shared.client_sessions.try_acquire_slot(self.router, SessionUse::Casts(self.id))
            else {
                break;
            };
            let identity = Some(RequestIdentity::Numbered(numbered.1));
            let (version, Ok(pending)) = self.router.send_attempt(&call, identity, deadline) else { break };
            tries.push(FirstTry { numbered, version, pending });
        }
        tries
    }
}

/// Returns whether a first attempt has changed nothing, and a later attempt may succeed.
fn is_returned(outcome: &AttemptOutcome) -> bool {
    match outcome {
        // A primary that has gone back to an older version doesn't know `IN_BATCH`.
        AttemptOutcome::Reply(Err(failure @ CallError::Rejected(_))) => is_rejected_unseen(failure),
        AttemptOutcome::Reply(Err(failure)) => is_passing(failure),
        AttemptOutcome::SessionExpired | AttemptOutcome::SessionLost => true,
        AttemptOutcome::Reply(Ok(_))
        | AttemptOutcome::ReplyWithPosition { .. }
        | AttemptOutcome::Running
        | AttemptOutcome::Final(_) => false,
    }
}
