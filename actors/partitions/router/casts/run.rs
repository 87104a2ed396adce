//! Sends the casts for an unreplicated worker in [runs](crate::calls::cast_run), one run at a time.
//!
//! A run for this node goes straight into the mailbox, and its response triggers the next run, so it needs no task and
//! no timer. If another node is lost, nobody knows how much of a run it has handled. So each cast has a [`Doubt`], which
//! sets the window of its runs to other nodes.

use tumen_core::ids::Version;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::routing::RouteError;

use super::{Cast, LineSender, Pace, RESPONSE_WITHIN, is_passing};
use crate::calls::cast_run::{CAST_RUN, CastRun, RunCast, RunEnd, RunReport};
use crate::calls::delivery::Delivery;
use crate::calls::drop_reason::DropReason;
use crate::calls::worker::{DuplicateHandling, WorkerKind};
use crate::partitions::router::Target;
use crate::partitions::router::receiving::deliver_one;
use crate::partitions::router::retry::RetryBackoff;
use crate::task;
use crate::trace::{self, Outcome};
use crate::transport::Deadline;

/// Maximum number of casts in a run.
pub(super) const RUN_LEN_MAX: usize = 1024;
/// Limit of the sizes of the casts that follow the first one of a run.
const RUN_BYTES_MAX: usize = 256 << 10;
/// Bytes reserved for each cast of a new run, so that a run of short casts isn't copied as it grows.
const PACKED_LEN_USUAL: usize = 32;

/// What happens to casts whose run may have arrived, but whose report is lost. A run has only casts of one sort.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Doubt {
    /// They are idempotent, and are sent again.
    Resend,
    /// Their kind accepts that all of them are dropped.
    DropAll,
    /// Their sender [asks for the report](super::numbered) again.
    AskAgain,
    /// The cast is dropped, so it travels alone.
    DropOne,
}

/// The first casts of a queue.
struct Run {
    packed: Vec<u8>,
    len: usize,
}

struct SentRun {
    len: usize,
    /// Version of the routing table that the run used.
    version: Version,
    report: Result<RunReport, RunFailure>,
}

/// Why a run has no report.
enum RunFailure {
    /// It has not reached its worker.
    Returned(CallError),
    InDoubt(DropReason),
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

impl LineSender<'_> {
    /// Continues a queue that has nothing in flight.
    pub(super) fn continue_line(&self) {
        if !self.send_run_here() {
            self.spawn_line(None);
        }
    }

    fn spawn_line(&self, failed: Option<FailedTry>) {
        let router = self.router.clone();
        let id = self.id;
        task::spawn_on(
            &self.casts.runtime,
            async move { LineSender::new(&router, id).run_line(failed).await },
        );
    }

    /// Sends a run to a local worker. Returns false unless the worker is unreplicated and serves on this node. After
    /// true, either the queue was removed, or the run's response continues it.
    pub(super) fn send_run_here(&self) -> bool {
        // A traced cast has a span, which its task enters.
        if self.plain_kind_of().is_none() || trace::is_enabled() || self.casts.is_stopped() {
            return false;
        }
        let table = self.router.shared.routes.table();
        let version = table.version();
        let slot = table
            .fence_of(self.id.partition)
            .ok()
            .and_then(|fence| self.router.shared.receiver.open_slot(fence));
        drop(table);
        let Some((slot, kind)) = slot.zip(self.id.kind) else { return false };
        if !self.router.shared.lease_guard.is_open() {
            return false;
        }

        let (first, rest) = match self.next_local_run() {
            NextLocalRun::Ready(first, rest) => (first, rest),
            NextLocalRun::QueueEmpty => return true,
            NextLocalRun::Traced => return false,
        };

        let deadline = Deadline::after(RESPONSE_WITHIN);
        let router = self.router.clone();
        let id = self.id;
        let on_end = move |RunEnd { report, returned }| {
            let sender = LineSender::new(&router, id);
            if let Some(line) = sender.casts.lines.lock().get_mut(&id) {
                line.queued()
                    .skip(report.succeeded)
                    .zip(returned)
                    .for_each(|(queued, plain)| queued.plain = plain);
            }
            match sender.end_run(report, version, deadline) {
                None => sender.continue_line(),
                failed => sender.spawn_line(failed),
            }
        };
        deliver_one(&slot, kind, Delivery::local_run(first, rest, deadline.instant(), Box::new(on_end)));
        true
    }

    /// Packs the first casts of a queue, and moves their plain messages into the run. An empty queue is removed.
    fn next_local_run(&self) -> NextLocalRun {
        let mut lines = self.casts.lines.lock();
        let Some(line) = lines.get_mut(&self.id).filter(|line| line.len() > 0) else {
            lines.remove(&self.id);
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

    /// Sends the next casts of a queue to their primary as a run. Returns false if `first` has to travel as a call.
    pub(super) async fn send_run(&self, first: &Cast, pace: &mut Pace) -> bool {
        let Some(kind) = self.plain_kind_of() else { return false };
        let doubt = self.doubt_of(kind, first.message, first.is_idempotent);
        let is_alike = |next: &Cast| {
            (next.message == first.message && next.is_idempotent == first.is_idempotent)
                || self.doubt_of(kind, next.message, next.is_idempotent) == doubt
        };

        let deadline = Deadline::after(RESPONSE_WITHIN);
        let window = if first.size() > RUN_BYTES_MAX || doubt == Doubt::DropOne { 1 } else { pace.run_len };
        let sent = match doubt {
            Doubt::AskAgain => self.send_numbered_run(window, is_alike).await,
            _ if window > 1 => self.send_unnumbered_run(first, window, is_alike).await,
            _ => None,
        };
        let Some(SentRun { len, version, report }) = sent else { return false };

        let failed = match report {
            Ok(report) => {
                let taken = report.succeeded + 1;
                pace.run_len = RUN_LEN_MAX.min(2 * if taken < len { taken } else { pace.run_len });
                self.end_run(report, version, deadline)
            }
            Err(RunFailure::Returned(failure)) => Some(FailedTry { version, failure }),
            Err(RunFailure::InDoubt(_)) if doubt == Doubt::Resend => return false,
            Err(RunFailure::InDoubt(reason)) => {
                (0..len).for_each(|_| self.end_first_cast(Err(reason)));
                None
            }
        };
        match failed {
            // A retry as a call would be in doubt if the connection broke.
            Some(FailedTry { version, failure }) if doubt == Doubt::AskAgain && is_passing(&failure) => {
                let backoff = pace.backoff.get_or_insert_with(|| RetryBackoff::new(deadline.instant()));
                if backoff
                    .wait(self.router.versions(), Some(self.id.partition), version, &failure)
                    .await
                    .is_some()
                {
                    return true;
                }
            }
            Some(failed) => self.finish_first_cast(failed).await,
            None => {}
        }
        pace.backoff = None;
        true
    }

    async fn send_unnumbered_run(
        &self,
        first: &Cast,
        len_max: usize,
        is_alike: impl Fn(&Cast) -> bool,
    ) -> Option<SentRun> {
        let Run { packed, len } = self.next_run(len_max, is_alike).filter(|run| run.len > 1)?;
        let _room = self.casts.batch_room.try_acquire_many(packed.len().div_ceil(1024) as u32).ok()?;

        let deadline = Deadline::after(RESPONSE_WITHIN);
        let call = self.router.new_call(
            Target::Partition(self.id.partition),
            CAST_RUN,
            packed.into(),
            first.options(),
            None,
        );
        let (version, pending) = self.router.send_attempt(&call, None, deadline);
        let report = read_report(pending.ok()?.wait(deadline).await.into_reply(), len);
        Some(SentRun { len, version, report })
    }

    async fn send_numbered_run(&self, len_max: usize, is_alike: impl Fn(&Cast) -> bool) -> Option<SentRun> {
        let (version, primary) = {
            let table = self.router.routing_table();
            let primary = table.primary_of(self.id.partition).map(|route| route.primary.clone());
            (table.version(), primary.and_then(|primary| Ok((primary, table.fence_of(self.id.partition)?))))
        };
        let (to, fence) = match primary {
            Ok((to, fence)) if to != self.router.shared.me => (to, fence),
            Err(RouteError::NoPrimary(_)) => {
                return Some(SentRun {
                    len: 0,
                    version,
                    report: Err(RunFailure::Returned(CallError::NotReady)),
                });
            }
            Ok(_) | Err(_) => return None,
        };

        let window = self.casts.numbered.take_window(self.id, to.boot);
        let Run { packed, len } = self.next_run(window.min(len_max), is_alike)?;
        // One cast needs no room, just as if it were a call. So a worker that never responds can't block the others.
        let room = self.casts.batch_room.try_acquire_many(packed.len().div_ceil(1024) as u32);
        let Run { packed, len } =
            if room.is_ok() { Run { packed, len } } else { self.next_run(1, |_| true)? };

        let reply = self.send_numbered(fence, &to, &packed).await;
        let report =
            reply.map_or(Err(RunFailure::InDoubt(DropReason::NodeLost)), |reply| read_report(reply, len));
        if report.as_ref().is_ok_and(|report| report.last.is_ok()) {
            self.casts.numbered.widen(self.id, to.boot, window);
        }
        Some(SentRun { len, version, report })
    }

    /// Retries the first cast of a queue if that is safe and may help, and completes it.
    pub(super) async fn finish_first_cast(&self, FailedTry { version, failure }: FailedTry) {
        let Some(cast) = self.casts.first(self.id) else { return };
        let deadline = Deadline::after(RESPONSE_WITHIN);
        let call = self.call_of(&cast);
        let reply = self
            .router
            .retry(&call, DuplicateHandling::AppliedTwice, deadline.instant(), version, failure)
            .await;
        self.router.durations().record_ended(Outcome::of(reply.as_ref().err()), deadline);

        let sent = match reply {
            Ok(_) => Ok(()),
            Err(failure) if is_passing(&failure) => self.send_cast(&cast).await,
            Err(failure) => Err(DropReason::of(&failure)),
        };
        self.end_first_cast(sent);
    }

    /// Packs the first cast of a queue, and the following ones that `is_alike` accepts.
    fn next_run(&self, len_max: usize, is_alike: impl Fn(&Cast) -> bool) -> Option<Run> {
        let mut lines = self.casts.lines.lock();
        let casts = lines.get_mut(&self.id)?.encoded().take(len_max);
        let mut run = Run { packed: Vec::with_capacity(casts.len() * PACKED_LEN_USUAL), len: 0 };
        let mut size = 0;
        for cast in casts {
            if run.len > 0 {
                size += cast.size();
                if size > RUN_BYTES_MAX || !cast.cause.is_empty() || !is_alike(cast) {
                    break;
                }
            }
            CastRun::pack(&mut run.packed, cast.message, &cast.key, &cast.body);
            run.len += 1;
        }
        Some(run)
    }

    /// Removes the casts that have succeeded. Returns the failure of the next one.
    fn end_run(&self, report: RunReport, version: Version, deadline: Deadline) -> Option<FailedTry> {
        let succeeded = report.succeeded + usize::from(report.last.is_ok());
        if succeeded > 0 {
            self.router.durations().record_times(Outcome::Ok, deadline.elapsed(), succeeded as u64);
            self.casts.remove_first(self.id, succeeded);
        }
        report.last.err().map(|failure| FailedTry { version, failure })
    }

    /// Returns whether such a cast goes to an unreplicated worker on another node, and can't join a run.
    pub(super) fn travels_alone(&self, message: MessageId, is_idempotent: bool) -> bool {
        let table = self.router.shared.routes.table();
        let is_remote = table
            .fence_of(self.id.partition)
            .is_ok_and(|fence| self.router.shared.receiver.open_slot(fence).is_none());
        let doubt = self.plain_kind_of().map(|kind| self.doubt_of(kind, message, is_idempotent));
        is_remote && doubt == Some(Doubt::DropOne)
    }

    fn doubt_of(&self, kind: &WorkerKind, message: MessageId, is_idempotent: bool) -> Doubt {
        if is_idempotent {
            Doubt::Resend
        } else if kind.streams_casts {
            Doubt::DropAll
        } else if kind.self_contained.contains(&message) {
            Doubt::AskAgain
        } else {
            Doubt::DropOne
        }
    }

    fn plain_kind_of(&self) -> Option<&WorkerKind> {
        self.router.shared.kinds.users().iter().nth(self.id.kind?).filter(|kind| !kind.is_replicated())
    }
}

/// Decodes the response to a run of `len` casts.
fn read_report(reply: Reply, len: usize) -> Result<RunReport, RunFailure> {
    match reply {
        Ok(bytes) => RunReport::decode(&bytes, len).ok_or(RunFailure::InDoubt(DropReason::Interrupted)),
        Err(failure) if failure.maybe_changed() => Err(RunFailure::InDoubt(DropReason::of(&failure))),
        Err(failure) => Err(RunFailure::Returned(failure)),
    }
}
