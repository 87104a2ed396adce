//! One call from its first attempt to its reply.

use std::num::NonZeroU64;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_base::cache_hint::will_use;
use tumen_core::call_chain::worker_label;
use tumen_core::cluster::backup::restore;
use tumen_core::entities::effects::REPORT;
use tumen_core::entities::indexes::requests::FIND;
use tumen_core::entities::messages::requests::DELIVER;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::entities::watches::events::WATCH;
use tumen_core::entities::watches::waits::{COLLECT, WAIT};
use tumen_core::ids::{GroupId, NodeName, Version};
use tumen_core::partitions::content::Digest;
use tumen_core::partitions::identity::{LogPosition, RequestIdentity};
use tumen_core::partitions::reject_reason::{RejectReason, runtime_rejection};
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId, Reply, after_doubt};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::partitions::session::erasure::ERASE;

use super::Router;
use super::attempt::PendingReply;
use super::client_session::{NumberedAttempt, NumberedSlot};
use super::keyed_call::KeyDetails;
use super::known_kinds::DESCRIBE;
use super::options::CallOptions;
use super::retry::RetryPolicy;
use super::routes::Target;
use crate::call_chain;
use crate::caller::changes;
use crate::calls::delivery::AttemptOutcome;
use crate::calls::outcomes::{CallEntry, CountedCall, is_fault};
use crate::calls::worker::DuplicateHandling;
use crate::trace::{self, Outcome, Step};
use crate::transport::Deadline;

/// One call, as its sender requested it.
pub(crate) struct Call<'a> {
    pub(super) target: Target<'a>,
    pub(super) message: MessageId,
    pub(super) body: Bytes,
    pub(super) options: CallOptions,
    /// Receives the position on which the reply depends, if the caller asked for it.
    pub(super) position: Option<&'a Mutex<LogPosition>>,
    pub(super) key_details: Option<&'a KeyDetails>,
    /// The content of a call that may get a derived key.
    pub(super) digest: Option<&'a Digest>,
    /// Number in its [id](crate::caller), once a call of the application has begun.
    pub(super) number: Option<NonZeroU64>,
}

impl Call<'_> {
    pub(super) const fn group(&self) -> GroupId {
        match self.target {
            Target::Key(_) | Target::SentKey(_) | Target::Cast(_) => GroupId::Users,
            Target::Partition(partition) => partition.group,
        }
    }

    #[inline]
    pub(crate) fn is_from_application(&self) -> bool {
        match self.target {
            Target::Key(_) | Target::SentKey(_) | Target::Cast(_) => self.message != DESCRIBE,
            Target::Partition(partition) => partition.group == GroupId::Users && !is_built_in(self.message),
        }
    }

    /// Returns whether making this call again changes nothing further. That holds for requests to a directory, such as
    /// starting a child, because they specify the desired result.
    pub(super) fn is_repeatable(&self) -> bool {
        self.options.is_repeatable() || self.group() == GroupId::Names
    }

    pub(super) fn record_position(&self, outcome: &AttemptOutcome) {
        if let Some((position, newest)) = self.position.zip(outcome.position()) {
            *position.lock() = newest;
        }
    }

    #[inline(always)]
    pub(super) fn finish(&self, outcome: AttemptOutcome) -> Reply {
        self.record_position(&outcome);
        outcome.into_reply()
    }
}

/// The progress of a call. Most calls complete with their first attempt, which needs no separate future.
enum CallProgress<'a> {
    FirstTry { version: Version, pending: PendingReply, numbered: Option<NumberedSlot<'a>> },
    Other(BoxFuture<'a, Reply>),
}

/// A call that has begun. If this is dropped before the call completes, the primary is told that the caller is gone.
struct RunningCall<'a> {
    router: &'a Router,
    call: &'a Call<'a>,
    deadline: Deadline,
    progress: CallProgress<'a>,
    /// Set until an application call completes.
    counted: Option<CallEntry>,
    /// True if it counts among the [`changes`] of the handler that makes it.
    is_change: bool,
}

impl Future for RunningCall<'_> {
    type Output = Reply;

    #[inline(always)]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        let this = self.get_mut();
        let reply = ready!(this.router.poll_call(this.call, this.deadline, &mut this.progress, cx));
        if let Some(entry) = this.counted.take() {
            let counted = this.router.outcomes().resume(entry, this.deadline);
            let has_failed = reply.as_ref().is_err_and(|error| note_fault(this.call, &counted, error));
            counted.end(has_failed);
        }

        if let Err(error) = &reply {
            if this.is_change && !error.maybe_changed() {
                changes::withdraw_call(this.call.is_repeatable());
            }
            changes::note_failed_call(error.code(), error.maybe_unseen(), || this.router.actor_of(this.call));
        }
        Poll::Ready(reply)
    }
}

impl Drop for RunningCall<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(entry) = self.counted {
            drop(self.router.outcomes().resume(entry, self.deadline));
            self.router.report_dropped(self.call);
        }
    }
}

/// Returns whether an error counts against health. If so, it notes the call's key.
#[cold]
fn note_fault(call: &Call<'_>, counted: &CountedCall<'_>, error: &CallError) -> bool {
    if !is_fault(error) {
        return false;
    }

    if [CALL, QUERY].contains(&call.message)
        && let Some(envelope) = Envelope::decode(&call.body)
    {
        counted.note_key(envelope.id, error);
    } else if let Target::Key(key) | Target::SentKey(key) = call.target {
        counted.note_key(&String::from_utf8_lossy(key), error);
    } else if let Target::Partition(partition) = call.target {
        counted.note_key(&partition.to_string(), error);
    }
    true
}

/// The first attempt of a call that has to continue with [`Router::resume_call`].
pub(super) struct FailedAttempt {
    pub(super) error: CallError,
    /// The retry waits for a routing table that is newer than this, or for its backoff.
    pub(super) version: Version,
    pub(super) deadline: Deadline,
    /// See [`RunningCall::is_change`].
    pub(super) is_change: bool,
}

/// The outcome of an attempt, and the version of the routing table that it used.
pub(super) type EndedAttempt = (Version, AttemptOutcome);

impl Router {
    #[inline(always)]
    pub(super) fn execute<'a>(&'a self, call: Call<'a>) -> impl Future<Output = Reply> + Send + use<'a> {
        if let Target::Key(key) | Target::SentKey(key) = call.target {
            self.count_key(key, call.message);
        }
        let takes_detour =
            (trace::is_enabled() || !self.shared.casts.is_empty()) && call.is_from_application();
        self.run_call(call, takes_detour)
    }

    /// Runs a call of the application that waits for no cast.
    pub(super) fn run_call_now<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Reply> {
        if trace::is_enabled() { self.run_call_in_span(call) } else { Box::pin(self.run_call(call, false)) }
    }

    fn run_call_in_span<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Reply> {
        let partition =
            self.shared.routes.partition_of(&call.target).map(|id| id.to_string()).unwrap_or_default();
        let outcome = |reply: &Reply| Outcome::of(reply.as_ref().err());
        call_chain::traced(Step::Call, &partition, None, self.run_call(call, false), outcome)
    }

    /// Sends a call, with retries, until it completes. A thousand concurrent calls must fit into a core's cache, so the
    /// future is kept small: this is not an `async fn`, which would store its arguments twice, and the rare paths are
    /// boxed.
    #[expect(clippy::manual_async_fn, reason = "see above: it makes the future smaller")]
    #[inline(always)]
    fn run_call<'a>(
        &'a self,
        mut call: Call<'a>,
        takes_detour: bool,
    ) -> impl Future<Output = Reply> + Send + use<'a> {
        async move {
            if takes_detour {
                let detour = if self.shared.casts.is_empty() {
                    self.run_call_now(call)
                } else {
                    self.run_call_behind_casts(call)
                };
                return detour.await;
            }
            self.start_call(&mut call).await
        }
    }

    #[inline(always)]
    fn start_call<'a>(&'a self, call: &'a mut Call<'_>) -> RunningCall<'a> {
        if call.is_from_application() && !matches!(call.target, Target::Cast(_)) {
            call.number = Some(self.shared.lease_guard.actor_tracker().callers().next_number());
        }

        let call = &*call;
        let is_change = changes::has_any().is_some() && self.may_change(call);
        if is_change {
            changes::add_call(call.is_repeatable());
        }

        let deadline = Deadline::after(call.options.within);
        let mut counted = None;
        let progress = self.begin_call(call, deadline, |primary| {
            counted = call.number.map(|_| self.count(Some(primary), call.message, &call.body, deadline));
        });
        if counted.is_none() && call.number.is_some() {
            counted = Some(self.count_unsent(call, deadline));
        }
        RunningCall {
            router: self,
            call,
            deadline,
            progress,
            counted: counted.map(CountedCall::into_entry),
            is_change,
        }
    }

    pub(super) fn may_change(&self, call: &Call<'_>) -> bool {
        self.shared.kinds.handling(call.group(), call.message) != Some(DuplicateHandling::ReadOnly)
            && (call.is_from_application() || call.group() == GroupId::Names)
    }

    /// Returns the name of a call's receiver, for an error.
    #[cold]
    pub(super) fn actor_of(&self, call: &Call<'_>) -> Option<String> {
        if [CALL, QUERY].contains(&call.message) {
            return Some(Envelope::decode(&call.body)?.id.to_owned());
        }
        let partition = self.shared.routes.partition_of(&call.target)?;
        let kinds = self.shared.kinds.of(call.group());
        let kind = kinds.index_for(call.message).and_then(|index| kinds.iter().nth(index));
        Some(
            kind.map_or_else(
                || partition.to_string(),
                |kind| worker_label(&kind.name, partition).to_string(),
            ),
        )
    }

    #[cold]
    fn report_dropped(&self, call: &Call<'_>) {
        let Some(number) = call.number else { return };
        let Some(partition) = self.shared.routes.partition_of(&call.target) else { return };
        if let Ok(route) = self.shared.routes.table().primary_of(partition) {
            self.shared.call_ids.report_dropped(self.shared.call_ids.id_of(number), Some(route.primary));
        }
    }

    /// Continues a call whose [first attempt on this node](super::local_worker) has failed.
    pub(super) async fn resume_call(
        &self,
        call: &Call<'_>,
        counted: CountedCall<'_>,
        attempt: FailedAttempt,
    ) -> Reply {
        let FailedAttempt { error, version, deadline, is_change } = attempt;
        let progress = self.continue_call(call, deadline, None, version, AttemptOutcome::Reply(Err(error)));
        RunningCall { router: self, call, deadline, progress, counted: Some(counted.into_entry()), is_change }
            .await
    }

    /// Sends the first attempt, unless the call has to wait for something.
    fn begin_call<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
        on_routed: impl FnOnce(&NodeName),
    ) -> CallProgress<'a> {
        let rejected = |error| CallProgress::Other(Box::pin(std::future::ready(Err(error))));
        let len = call.body.len();
        if len > BODY_LEN_MAX {
            return rejected(runtime_rejection(format!(
                "a message has at most {BODY_LEN_MAX} bytes, this one has {len}"
            )));
        }

        #[cfg(feature = "testing")]
        if let Some(error) = self.explore_call(call, crate::supervision::Loss::Request) {
            return rejected(error);
        }

        let Some(duplicates) = self.shared.kinds.of(call.group()).known_handling(call.message) else {
            return CallProgress::Other(self.execute_unregistered(call, deadline));
        };
        let numbered = match duplicates {
            DuplicateHandling::AppliedOnce => match self.try_acquire_slot(call) {
                None => return CallProgress::Other(self.execute_exactly_once(call, deadline, None)),
                numbered => numbered,
            },
            _ if call.options.idempotency_key.is_some() => return rejected(no_deduplication_error()),
            DuplicateHandling::AppliedTwice | DuplicateHandling::ReadOnly => None,
        };

        let identity = numbered.as_ref().map(|(_, numbered)| RequestIdentity::Numbered(*numbered));
        match self.send_attempt_with(call, identity, deadline, on_routed) {
            (version, Ok(pending)) => CallProgress::FirstTry { version, pending, numbered },
            (version, Err(failure)) => {
                self.continue_call(call, deadline, numbered, version, AttemptOutcome::Reply(Err(failure)))
            }
        }
    }

    fn poll_call<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
        progress: &mut CallProgress<'a>,
        cx: &mut Context<'_>,
    ) -> Poll<Reply> {
        will_use(call);
        will_use(progress);

        let reply = loop {
            match progress {
                CallProgress::Other(rest) => break ready!(rest.as_mut().poll(cx)),
                CallProgress::FirstTry { version, pending, numbered } => {
                    let outcome = ready!(pending.poll(Some(&self.shared.timer), deadline, cx));
                    if let AttemptOutcome::Reply(Ok(body)) | AttemptOutcome::ReplyWithPosition { body, .. } =
                        &outcome
                        && numbered.as_mut().is_none_or(|(slot, _)| slot.try_finish(body.len()))
                    {
                        break call.finish(outcome);
                    }
                    *progress = self.continue_call(call, deadline, numbered.take(), *version, outcome);
                }
            }
        };

        #[cfg(feature = "testing")]
        let reply = reply
            .and_then(|body| self.explore_call(call, crate::supervision::Loss::Reply).map_or(Ok(body), Err));
        if call.is_from_application() {
            self.durations().record_ended(Outcome::of(reply.as_ref().err()), deadline);
        }
        Poll::Ready(reply)
    }

    /// Continues a call that its first attempt did not complete.
    #[cold]
    fn continue_call<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
        numbered: Option<NumberedSlot<'a>>,
        version: Version,
        outcome: AttemptOutcome,
    ) -> CallProgress<'a> {
        CallProgress::Other(match numbered {
            Some(numbered) => {
                let first_try = NumberedAttempt { numbered, ended: (version, outcome) };
                self.execute_exactly_once(call, deadline, Some(first_try))
            }
            None => Box::pin(async move {
                match call.finish(outcome) {
                    Ok(reply) => Ok(reply),
                    Err(failure) => {
                        let known = self.shared.kinds.of(call.group()).known_handling(call.message);
                        let duplicates = known.unwrap_or(DuplicateHandling::AppliedTwice);
                        self.retry(call, duplicates, deadline.instant(), version, failure).await
                    }
                }
            }),
        })
    }

    /// Called after the first attempt has failed. Retries the call if that is safe and may help, and otherwise returns
    /// the failure.
    pub(super) async fn retry(
        &self,
        call: &Call<'_>,
        duplicates: DuplicateHandling,
        deadline: Instant,
        mut version: Version,
        mut failure: CallError,
    ) -> Reply {
        let mut retry_policy = RetryPolicy::new(duplicates, call.options.idempotent, deadline);
        loop {
            // A cast has no caller to inform, and its queue retries it if the last failure is transient.
            let is_in_doubt = retry_policy.maybe_applied && !matches!(call.target, Target::Cast(_));
            let of_all_tries = |last| if is_in_doubt { after_doubt(last) } else { last };

            if RejectReason::of(&failure) == Some(RejectReason::NeedsIdentity) {
                return self
                    .execute_exactly_once(call, Deadline::at(deadline), None)
                    .await
                    .map_err(of_all_tries);
            }
            failure = retry_policy.check(&self.shared.lease_guard, version, failure).map_err(of_all_tries)?;

            let partition = self.shared.routes.partition_of(&call.target);
            let remaining = retry_policy.wait(self.versions(), partition, version, failure).await?;

            let (known, pending) = self.send_attempt(call, None, remaining);
            version = known;
            failure = match pending {
                Ok(pending) => match call.finish(pending.wait(remaining).await) {
                    Ok(reply) => return Ok(reply),
                    Err(failure) => failure,
                },
                Err(failure) => failure,
            };
        }
    }
}

/// Returns whether the runtime itself sends this message to the users' partitions.
fn is_built_in(message: MessageId) -> bool {
    [
        SessionControl::message(),
        restore::CONFIRM,
        DELIVER,
        WATCH,
        WAIT,
        COLLECT,
        REPORT,
        DESCRIBE,
        ERASE,
        FIND,
    ]
    .contains(&message)
}

/// The caller passed an idempotency key, but the worker of this message keeps no state.
pub(super) fn no_deduplication_error() -> CallError {
    let reason = "the worker of this message has no replicated state, so it cannot detect duplicates by an \
               idempotency key; nothing changed";
    runtime_rejection(reason)
}
