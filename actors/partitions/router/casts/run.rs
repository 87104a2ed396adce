//! Sends the casts for an unreplicated worker in [runs](crate::calls::cast_run), one run at a time.
//!
//! A run for this node goes straight into the mailbox, and its response triggers the next run, so it needs no task and
//! no timer. If another node is lost, nobody knows how much of a run it has handled. So other nodes receive runs only
//! if the casts can be retried, or their kind accepts that loss.

use tumen_core::ids::Version;
use tumen_core::partitions::request::CallError;

use super::{Cast, LineId, RESPONSE_WITHIN, is_passing};
use crate::calls::cast_run::{CAST_RUN, CastRun, RunCast, RunEnd, RunReport};
use crate::calls::delivery::{AttemptOutcome, Delivery};
use crate::calls::drop_reason::DropReason;
use crate::calls::worker::{DuplicateHandling, WorkerKind};
use crate::partitions::router::receiving::deliver_one;
use crate::partitions::router::{Router, Target};
use crate::task;
use crate::trace::{self, Outcome};
use crate::transport::Deadline;

/// Maximum number of casts in a run.
pub(super) const RUN_LEN_MAX: usize = 1024;
/// Limit of the sizes of the casts that follow the first one of a run.
const RUN_BYTES_MAX: usize = 256 << 10;
/// Bytes reserved for each cast of a new run, so that a run of short casts isn't copied as it grows.
const PACKED_LEN_USUAL: usize = 32;

/// The first casts of a queue.
struct Run {
    first: Cast,
    /// The others.
    packed: Vec<u8>,
    len: usize,
}

/// The next step for the casts to a worker on this node.
enum NextLocalRun {
    /// The first cast of a run, and the others.
    Ready(RunCast, CastRun),
    QueueEmpty,
    /// The first cast has a trace, so it travels alone.
    Traced,
}

/// The failure of a queue's first cast in a run.
pub(super) struct FailedTry {
    /// Version of the routing table that the run used.
    version: Version,
    failure: CallError,
}

impl Router {
    /// Continues a queue that has nothing in flight.
    pub(super) fn continue_line(&self, id: LineId) {
        if !self.send_run_here(id) {
            self.spawn_line(id, None);
        }
    }

    fn spawn_line(&self, id: LineId, failed: Option<FailedTry>) {
        task::spawn_on(&self.shared.casts.runtime, self.clone().run_line(id, failed));
    }

    /// Sends a run to a local worker. Returns false unless the worker is unreplicated and serves on this node. After
    /// true, either the queue was removed, or the run's response continues it.
    pub(super) fn send_run_here(&self, id: LineId) -> bool {
        // A traced cast has a span, which its task enters.
        if self.plain_kind_of(id).is_none() || trace::is_enabled() || self.shared.casts.is_stopped() {
            return false;
        }
        let table = self.shared.routing_table.load();
        let version = table.version();
        let slot = table.fence_of(id.partition).ok().and_then(|fence| self.open_slot(fence));
        drop(table);
        let Some((slot, kind)) = slot.zip(id.kind) else { return false };
        if !self.shared.lease_guard.is_open() {
            return false;
        }

        let (first, rest) = match self.next_local_run(id) {
            NextLocalRun::Ready(first, rest) => (first, rest),
            NextLocalRun::QueueEmpty => return true,
            NextLocalRun::Traced => return false,
        };

        let deadline = Deadline::after(RESPONSE_WITHIN);
        let router = self.clone();
        let on_end = move |RunEnd { report, returned }| {
            if let Some(line) = router.shared.casts.lines.lock().get_mut(&id) {
                line.queued()
                    .skip(report.succeeded)
                    .zip(returned)
                    .for_each(|(queued, plain)| queued.plain = plain);
            }
            match router.end_run(id, report, version, deadline) {
                None => router.continue_line(id),
                failed => router.spawn_line(id, failed),
            }
        };
        deliver_one(&slot, kind, Delivery::local_run(first, rest, deadline.instant(), Box::new(on_end)));
        true
    }

    /// Packs the first casts of a queue, and moves their plain messages into the run. An empty queue is removed.
    fn next_local_run(&self, id: LineId) -> NextLocalRun {
        let mut lines = self.shared.casts.lines.lock();
        let Some(line) = lines.get_mut(&id).filter(|line| line.len() > 0) else {
            lines.remove(&id);
            return NextLocalRun::QueueEmpty;
        };

        let casts = line.queued().take(RUN_LEN_MAX);
        let mut packed = Vec::with_capacity(casts.len() * PACKED_LEN_USUAL);
        let mut plain = Vec::with_capacity(casts.len());
        let mut first = None;
        let mut size = 0;
        for queued in casts {
            let Cast { message, key, body, cause, .. } = &queued.cast;
            size += if first.is_some() { queued.size } else { 0 };
            if size > RUN_BYTES_MAX || !cause.is_empty() {
                break;
            }
            // The first cast may be large, so it is not copied.
            if first.is_none() {
                first = Some(RunCast::new(*message, key.clone(), body.clone(), queued.plain.take()));
                continue;
            }
            CastRun::pack(&mut packed, *message, key, body);
            plain.push(queued.plain.take());
        }

        match first {
            Some(first) => NextLocalRun::Ready(first, CastRun::with_plain(packed.into(), plain)),
            None => NextLocalRun::Traced,
        }
    }

    /// Sends the next casts of a queue to their primary, if several may travel together. Returns whether any has
    /// completed. `len_max` adapts to the number of casts that the worker takes in one run.
    pub(super) async fn stream_run(&self, id: LineId, len_max: &mut usize) -> bool {
        let casts = &self.shared.casts;
        let Some(kind) = self.plain_kind_of(id) else { return false };

        // If the node is lost, a run is retried or dropped as a whole.
        let may_follow = |first: &Cast, next: &Cast| {
            first.size() <= RUN_BYTES_MAX
                && first.is_idempotent == next.is_idempotent
                && (first.is_idempotent || kind.streams_casts)
        };
        let Some(Run { first, packed, len }) = self.next_run(id, *len_max, may_follow) else { return false };
        if len == 1 {
            return false;
        }

        let mut body = Vec::with_capacity(first.size() + packed.len());
        CastRun::pack(&mut body, first.message, &first.key, &first.body);
        body.extend_from_slice(&packed);
        let Ok(_room) = casts.batch_room.try_acquire_many(body.len().div_ceil(1024) as u32) else {
            return false;
        };

        let deadline = Deadline::after(RESPONSE_WITHIN);
        let call =
            self.new_call(Target::Partition(id.partition), CAST_RUN, body.into(), first.options(), None);
        let (version, Ok(pending)) = self.send_attempt(&call, None, deadline) else { return false };

        match read_report(pending.wait(deadline).await, len) {
            Ok(report) => {
                let taken = report.succeeded + 1;
                *len_max = RUN_LEN_MAX.min(2 * if taken < len { taken } else { *len_max });
                if let Some(failed) = self.end_run(id, report, version, deadline) {
                    self.finish_first_cast(id, failed).await;
                }
                true
            }
            Err(failure) if failure.maybe_changed() && !first.is_idempotent => {
                (0..len).for_each(|_| self.end_first_cast(id, Err(DropReason::of(&failure))));
                true
            }
            Err(_) => false,
        }
    }

    /// Retries the first cast of a queue if that is safe and may help, and completes it.
    pub(super) async fn finish_first_cast(&self, id: LineId, FailedTry { version, failure }: FailedTry) {
        let Some(cast) = self.shared.casts.first(id) else { return };
        let deadline = Deadline::after(RESPONSE_WITHIN);
        let call = self.call_of(&cast);
        let reply =
            self.retry(&call, DuplicateHandling::AppliedTwice, deadline.instant(), version, failure).await;
        self.durations().record_ended(Outcome::of(reply.as_ref().err()), deadline);

        let sent = match reply {
            Ok(_) => Ok(()),
            Err(failure) if is_passing(&failure) => self.send_cast(&cast).await,
            Err(failure) => Err(DropReason::of(&failure)),
        };
        self.end_first_cast(id, sent);
    }

    /// Packs the first casts of a queue. If there are none, removes the queue.
    fn next_run(&self, id: LineId, len_max: usize, may_follow: impl Fn(&Cast, &Cast) -> bool) -> Option<Run> {
        let mut lines = self.shared.casts.lines.lock();
        let mut casts = lines.get_mut(&id)?.encoded();
        let Some(first) = casts.next() else {
            drop(casts);
            lines.remove(&id);
            return None;
        };

        let others = casts.take(len_max - 1);
        let packed = Vec::with_capacity(others.len() * PACKED_LEN_USUAL);
        let mut run = Run { first: first.clone(), packed, len: 1 };
        let mut size = 0;
        for cast in others {
            size += cast.size();
            if size > RUN_BYTES_MAX || !cast.cause.is_empty() || !may_follow(first, cast) {
                break;
            }
            CastRun::pack(&mut run.packed, cast.message, &cast.key, &cast.body);
            run.len += 1;
        }
        Some(run)
    }

    /// Removes the casts that have succeeded. Returns the failure of the next one.
    fn end_run(
        &self,
        id: LineId,
        report: RunReport,
        version: Version,
        deadline: Deadline,
    ) -> Option<FailedTry> {
        let succeeded = report.succeeded + usize::from(report.last.is_ok());
        if succeeded > 0 {
            self.durations().record_times(Outcome::Ok, deadline.elapsed(), succeeded as u64);
            self.shared.casts.remove_first(id, succeeded);
        }
        report.last.err().map(|failure| FailedTry { version, failure })
    }

    /// Returns whether the worker is an unreplicated one on another node, whose kind doesn't stream its casts.
    pub(super) fn lacks_streaming(&self, id: LineId) -> bool {
        let table = self.shared.routing_table.load();
        let is_remote = table.fence_of(id.partition).is_ok_and(|fence| self.open_slot(fence).is_none());
        is_remote && self.plain_kind_of(id).is_some_and(|kind| !kind.streams_casts)
    }

    fn plain_kind_of(&self, id: LineId) -> Option<&WorkerKind> {
        self.shared.kinds.users.iter().nth(id.kind?).filter(|kind| !kind.is_replicated())
    }
}

/// Decodes the response to a run. An error concerns the whole run: either it has not reached its worker, or its
/// response was lost.
fn read_report(outcome: AttemptOutcome, len: usize) -> Result<RunReport, CallError> {
    RunReport::decode(&outcome.into_reply()?, len).ok_or(CallError::Timeout { maybe_applied: true })
}
