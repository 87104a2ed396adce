//! Exactly-once calls to replicated workers. A *client session* numbers this node's requests, so that the primary can
//! recognise a retry. The node has one session for each partition to which it sends such calls, and one for each worker
//! to which it casts.
//!
//! ```text
//!  call ─ begin ─▶ slot ── number ─▶ tries, all with this number ─▶ reply ─┬─ answered ─▶ later requests get their numbers
//!                   └─ waits for the session, or for the window            └─ dropped: cancelled
//!
//!  identity ─▶ send ─┬─ answered ──────────────────────────────────────▶ reply
//!     ▲              ├─ moved, not ready, lost, outcome unknown ─▶ pause ─┐
//!     │              └─ its session has ended ─▶ a new identity, if nothing was applied
//!     └────────────────────── the same identity ◀─────────────────────────┘
//! ```
//!
//! [`SessionClient`] makes the decisions, and this file connects it to the callers. Nothing waits while holding the
//! lock. Functions return the messages to send as [`OutgoingMessage`]s, and their callers send them.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::ids::{GroupId, PartitionId};
use tumen_core::partitions::identity::{Keyed, NumberedRequest, RequestIdentity, SessionId};
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{CallError, Reply, after_doubt};
use tumen_core::partitions::routing::RouteError;
use tumen_core::partitions::session::SessionLimits;
use tumen_core::partitions::session::client::{
    Action, Attempt, AttemptFailure, RequestTicket, SessionClient,
};
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::partitions::session::keys::KeyConflict;
use tumen_core::partitions::session::resting::seed_for_casts;
use tumen_core::{MonotonicTime, SortedMap};

use super::call::{Call, EndedAttempt};
use super::casts::LineId;
use super::keyed_call::KeyDetails;
use super::known_kinds::KnownKinds;
use super::receiving::is_rejected_unseen;
use super::retry::{RetryBackoff, RetryPolicy, final_error};
use super::{CallOptions, Router, Target};
use crate::call_chain::nested::{self, DerivedKey};
use crate::caller::changes;
use crate::calls::delivery::AttemptOutcome;
use crate::calls::worker::DuplicateHandling;
use crate::task;
use crate::transport::Deadline;
use crate::{clock, codec};

/// Maximum number of client sessions on a node. A call to a further partition returns `Overloaded` until a session has
/// been idle long enough to be closed.
const CLIENT_SESSIONS_MAX: usize = 1 << 18;
/// Timeout for one attempt to open a session. After it, the router checks whether a caller is still waiting.
const OPEN_WITHIN: Duration = Duration::from_secs(2);

const OTHER_CONTENT: &str = "this handler runs a second time for its request, and its first run has made this call with other \
    content, which may have taken effect; compute a call's content only from the request and the state, without the time or a random number";

/// The requests that share a session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum SessionUse {
    Calls(PartitionId),
    /// Each cast queue has its own session. Only the requests of one queue run in order, which a resting session relies
    /// on.
    Casts(LineId),
}

impl SessionUse {
    fn of(kinds: &KnownKinds, call: &Call<'_>, partition: PartitionId) -> Self {
        match call.target {
            Target::Cast(cast) => Self::Casts(LineId::of(kinds, partition, cast.message)),
            Target::Partition(_) | Target::Key(_) | Target::SentKey(_) => Self::Calls(partition),
        }
    }

    const fn partition(self) -> PartitionId {
        match self {
            Self::Calls(partition) => partition,
            Self::Casts(line) => line.partition,
        }
    }
}

/// Identity of a call, with the request slot that tracks it.
enum TrackedIdentity<'a> {
    Keyed(Keyed),
    Numbered(RequestSlot<'a>, NumberedRequest),
}

/// A request that has its number.
pub(super) type NumberedSlot<'a> = (RequestSlot<'a>, NumberedRequest);

/// An attempt of a numbered request that has not completed its call.
pub(super) struct NumberedAttempt<'a> {
    pub(super) numbered: NumberedSlot<'a>,
    pub(super) ended: EndedAttempt,
}

/// The method of [`SessionClient`] that handles one of the ways in which a session is terminated.
type EndSession = fn(&mut SessionClient, MonotonicTime, SessionId) -> Vec<Action>;

/// The result of all attempts under one identity.
enum CallOutcome {
    Reply(Reply),
    /// The session is gone and nothing was applied, so retry the call in a new session.
    RetryInNewSession,
}

impl Router {
    /// Returns a request number if the call needs one and need not wait for it.
    pub(super) fn try_acquire_slot(&self, call: &Call<'_>) -> Option<NumberedSlot<'_>> {
        let partition = self.shared.routes.partition_of(&call.target)?;
        if call.options.idempotency_key.is_some() || self.is_nested(call) {
            return None;
        }
        self.shared
            .client_sessions
            .try_acquire_slot(self, SessionUse::of(&self.shared.kinds, call, partition))
    }

    /// Sends a message that may change a replicated worker's state, or continues such a call after its first attempt.
    pub(super) fn execute_exactly_once<'a>(
        &'a self,
        call: &'a Call<'a>,
        deadline: Deadline,
        first_try: Option<NumberedAttempt<'a>>,
    ) -> BoxFuture<'a, Reply> {
        Box::pin(async move {
            let mut attempts = Attempts { router: self, lost_runs: 0 };
            let reply = attempts.send(call, deadline, first_try).await;
            if attempts.lost_runs == 0 || call.number.is_none() {
                return reply;
            }

            // A failover undoes a handler's own changes, but not those of the calls that it has made.
            reply.map_err(|error| match error {
                _ if RejectReason::of(&error).is_some_and(RejectReason::is_about_request) => error,
                CallError::Rejected(_) => error.after_change(),
                _ => after_doubt(error),
            })
        })
    }
}

/// The attempts of one call that must take effect once.
struct Attempts<'a> {
    router: &'a Router,
    /// Number of attempts whose handler may have run without its reply being stored.
    lost_runs: u32,
}

impl<'a> Attempts<'a> {
    /// Sends the call.
    async fn send(
        &mut self,
        call: &'a Call<'a>,
        deadline: Deadline,
        mut first_try: Option<NumberedAttempt<'a>>,
    ) -> Reply {
        if first_try.is_none()
            && let Some((key, details)) = self.router.derive_key(call)
        {
            return self.send_nested(call, &key, &details, deadline).await;
        }

        if let Some(key) = call.options.idempotency_key {
            let keyed = match call.key_details {
                Some(details) => Keyed { key: key.digest(), fingerprint: details.fingerprint },
                None => Keyed::with_digest(key.digest(), call.message, &call.body),
            };
            return self.send_keyed(call, keyed, deadline).await;
        }

        loop {
            let ((slot, numbered), ended) = match first_try.take() {
                Some(NumberedAttempt { numbered, ended }) => (numbered, Some(ended)),
                None => {
                    let partition = self.partition_of(call, deadline).await?;
                    let used_for = SessionUse::of(&self.router.shared.kinds, call, partition);
                    let sessions = &self.router.shared.client_sessions;
                    (sessions.acquire_slot(self.router, used_for, deadline).await?, None)
                }
            };
            let tracked = TrackedIdentity::Numbered(slot, numbered);
            let remaining = Deadline::at(deadline.instant());
            match self.send_until_known(call, tracked, remaining, ended).await {
                CallOutcome::Reply(reply) => return reply,
                CallOutcome::RetryInNewSession => {}
            }
        }
    }

    /// Sends a call with its derived key, and records its outcome for the running handler.
    async fn send_nested(
        &mut self,
        call: &Call<'_>,
        derived: &DerivedKey,
        details: &KeyDetails,
        deadline: Deadline,
    ) -> Reply {
        // This comes first, because the handler may drop the call.
        if !call.is_repeatable() {
            changes::make_repeatable();
        }

        let keyed = Keyed { key: derived.key, fingerprint: details.fingerprint };
        let call = Call { body: call.body.clone(), key_details: Some(details), ..*call };
        #[cfg(feature = "testing")]
        let router = self.router;
        let send = self.send_keyed(&call, keyed, deadline);
        #[cfg(feature = "testing")]
        let send = router.explore_nested(&call, send);
        let mut reply = send.await;

        nested::end_call(derived, &reply, self.lost_runs > 0);
        if !derived.is_of_route && KeyConflict::of(&reply).is_some() {
            reply = Err(CallError::WorkerFailed(OTHER_CONTENT.into()));
        }
        if !call.is_repeatable()
            && self.lost_runs == 0
            && reply.as_ref().is_err_and(|err| !err.maybe_changed())
        {
            changes::make_unrepeatable();
        }
        reply
    }

    async fn send_keyed(&mut self, call: &Call<'_>, keyed: Keyed, deadline: Deadline) -> Reply {
        match self.send_until_known(call, TrackedIdentity::Keyed(keyed), deadline, None).await {
            CallOutcome::Reply(reply) => reply,
            CallOutcome::RetryInNewSession => Err(CallError::NotReady),
        }
    }

    /// Returns the partition of a call. If the node has no snapshot yet, it waits for the first one.
    async fn partition_of(&self, call: &Call<'_>, deadline: Deadline) -> Result<PartitionId, CallError> {
        let key = match call.target {
            Target::Partition(partition) => return Ok(partition),
            Target::Cast(cast) => return Ok(cast.partition),
            Target::Key(key) | Target::SentKey(key) => key,
        };
        let mut backoff = RetryBackoff::new(deadline.instant());
        loop {
            let (version, found) = {
                let table = self.router.shared.routes.table();
                (table.version(), table.partition_of(GroupId::Users, key))
            };
            match found {
                Ok(partition) => return Ok(partition),
                Err(RouteError::NoPlan) => {}
                Err(error) => return Err(CallError::NoPartition(error.to_string())),
            }
            if Box::pin(backoff.wait(self.router.versions(), None, version, &CallError::NotReady))
                .await
                .is_none()
            {
                return Err(CallError::NotReady);
            }
        }
    }

    /// Sends the call until its result is known or the deadline has passed.
    async fn send_until_known(
        &mut self,
        call: &Call<'_>,
        mut tracked: TrackedIdentity<'_>,
        deadline: Deadline,
        mut first_try: Option<EndedAttempt>,
    ) -> CallOutcome {
        let mut remaining = deadline;
        let mut retry_policy =
            RetryPolicy::new(DuplicateHandling::AppliedOnce, call.options.idempotent, deadline.instant());

        loop {
            let (version, attempt_outcome) = match first_try.take() {
                Some(ended) => ended,
                None => match self.router.send_attempt(call, Some(tracked.identity()), remaining) {
                    (version, Ok(pending)) => (version, pending.wait(remaining).await),
                    (version, Err(failure)) => (version, AttemptOutcome::Reply(Err(failure))),
                },
            };
            call.record_position(&attempt_outcome);

            let failure = match attempt_outcome {
                AttemptOutcome::Reply(Ok(reply)) | AttemptOutcome::ReplyWithPosition { body: reply, .. } => {
                    return tracked.handle_reply(Ok(reply));
                }
                // The log may have the reply to the earlier attempt, which is worth waiting for.
                AttemptOutcome::Reply(Err(failure))
                    if retry_policy.maybe_applied && is_rejected_unseen(&failure) =>
                {
                    CallError::NotReady
                }
                AttemptOutcome::Reply(Err(
                    failure @ (CallError::Rejected(_) | CallError::WorkerFailed(_)),
                )) => return tracked.handle_reply(Err(failure)),
                AttemptOutcome::Final(failure) => {
                    // This is the reply to one of the attempts that were counted as lost.
                    self.lost_runs = self.lost_runs.saturating_sub(1);
                    return tracked.handle_reply(Err(failure));
                }
                AttemptOutcome::SessionExpired => {
                    return tracked.handle_session_ended(SessionClient::handle_expired);
                }
                AttemptOutcome::SessionLost => {
                    return tracked.handle_session_ended(SessionClient::handle_lost);
                }
                AttemptOutcome::Running => {
                    retry_policy.maybe_applied = true;
                    CallError::NotReady
                }
                AttemptOutcome::Reply(Err(failure)) => failure,
            };

            self.lost_runs += u32::from(failure.maybe_changed());
            tracked.handle_attempt_ended(&failure);
            // A cast outlasts a period without a quorum, and must keep its number in order to be applied only once.
            let is_patient =
                matches!(call.target, Target::Cast(_)) && !matches!(failure, CallError::NoPartition(_));
            if is_patient && retry_policy.maybe_applied && !failure.maybe_changed() {
                retry_policy.set_deadline(Instant::now() + call.options.within);
            }
            let failure = match retry_policy.check(&self.router.shared.lease_guard, version, failure) {
                Ok(failure) => failure,
                Err(_) if is_patient && retry_policy.maybe_applied => CallError::NotReady,
                Err(error) => return tracked.cancel(error, retry_policy.maybe_applied),
            };

            let partition = self.router.shared.routes.partition_of(&call.target);
            match Box::pin(retry_policy.wait(self.router.versions(), partition, version, failure)).await {
                Ok(more) => remaining = more,
                Err(error) => return tracked.cancel(error, retry_policy.maybe_applied),
            }
            if let Some(outcome) = tracked.retry() {
                return outcome;
            }
        }
    }
}

/// Sends a message about a session to a partition's primary. It may be lost.
fn send_session_request(router: &Router, partition: PartitionId, request: &SessionControl) {
    let options = CallOptions { within: OPEN_WITHIN, ..CallOptions::default() };
    let call = Call {
        target: Target::Partition(partition),
        message: SessionControl::message(),
        body: encode_request(request),
        options,
        position: None,
        key_details: None,
        digest: None,
        number: None,
    };
    drop(router.send_attempt(&call, None, Deadline::after(options.within)));
}

/// Opens a session. It retries as long as a caller waits for it.
async fn open_session(router: Router, session: Arc<ClientSession>, first: u128) {
    let mut nonce = Some(first);
    while let Some(current) = nonce.take() {
        let options = CallOptions { within: OPEN_WITHIN, idempotent: true, ..CallOptions::default() };
        let body = encode_request(&SessionControl::Open { nonce: current });
        let reply =
            router.call_partition(session.partition(), SessionControl::message(), body, options).await;
        let opened = reply.and_then(|bytes| {
            let malformed = |_| CallError::WorkerFailed("the primary sent a malformed session id".into());
            codec::decode_body(&bytes).map_err(malformed)
        });
        for message in session.handle_open_result(router.now(), current, opened) {
            match message {
                OutgoingMessage::Open { nonce: next } => nonce = Some(next),
                OutgoingMessage::Send(request) => {
                    send_session_request(&router, session.partition(), &request);
                }
            }
        }
    }
}

fn encode_request(request: &SessionControl) -> Bytes {
    let mut body = BytesMut::new();
    codec::encode_body_into(request, &mut body).expect("it is small and encodable");
    body.freeze()
}

impl TrackedIdentity<'_> {
    const fn identity(&self) -> RequestIdentity {
        match self {
            Self::Keyed(keyed) => RequestIdentity::Keyed(*keyed),
            Self::Numbered(_, numbered) => RequestIdentity::Numbered(*numbered),
        }
    }

    fn handle_reply(self, reply: Reply) -> CallOutcome {
        match self {
            Self::Keyed(_) => CallOutcome::Reply(reply),
            Self::Numbered(slot, _) => slot.handle_reply(reply),
        }
    }

    fn handle_session_ended(self, end: EndSession) -> CallOutcome {
        match self {
            // An idempotency key belongs to no session.
            Self::Keyed(_) => CallOutcome::Reply(Err(CallError::Timeout { maybe_applied: true })),
            Self::Numbered(mut slot, numbered) => match slot.handle_session_ended(numbered.session, end) {
                CallError::Timeout { maybe_applied: false } => CallOutcome::RetryInNewSession,
                failure => CallOutcome::Reply(Err(failure)),
            },
        }
    }

    fn handle_attempt_ended(&self, failure: &CallError) {
        if let Self::Numbered(slot, _) = self {
            let unknown = failure.maybe_changed();
            slot.handle_try_ended(if unknown {
                AttemptFailure::Unknown
            } else {
                AttemptFailure::NothingChanged
            });
        }
    }

    fn cancel(self, failure: CallError, maybe_applied: bool) -> CallOutcome {
        let maybe_applied = match self {
            Self::Keyed(_) => maybe_applied,
            Self::Numbered(mut slot, _) => slot.cancel().maybe_changed() || maybe_applied,
        };
        CallOutcome::Reply(Err(final_error(failure, maybe_applied)))
    }

    /// Fetches the identity for the next attempt. If the call has completed in the meantime, returns its outcome
    /// instead.
    fn retry(&mut self) -> Option<CallOutcome> {
        let Self::Numbered(slot, numbered) = self else { return None };
        match slot.retry() {
            Ok(next) => {
                *numbered = next;
                None
            }
            Err(CallError::Timeout { maybe_applied: false }) => Some(CallOutcome::RetryInNewSession),
            Err(failure) => Some(CallOutcome::Reply(Err(failure))),
        }
    }
}

/// All client sessions of this node.
#[derive(Default)]
pub(super) struct ClientSessions {
    by_use: RwLock<foldhash::HashMap<SessionUse, Arc<ClientSession>>>,
}

/// One client session and the callers that wait for it.
struct ClientSession {
    used_for: SessionUse,
    inner: Mutex<Inner>,
}

struct Inner {
    client: SessionClient,
    next_ticket: u64,
    /// Callers that wait for a request number.
    waiting: SortedMap<RequestTicket, oneshot::Sender<Result<NumberedRequest, CallError>>>,
    /// Requests that failed without a reply of their own. Each failure stays here until its caller fetches it.
    failures: SortedMap<RequestTicket, CallError>,
    /// Number of callers.
    callers: usize,
    last_used_at: MonotonicTime,
    /// The session was removed from the table. Callers look for the next one.
    is_removed: bool,
}

/// A message to send without waiting for it.
enum OutgoingMessage {
    /// Open the session. [`ClientSession::handle_open_result`] receives the result.
    Open { nonce: u128 },
    /// Send this; no reply is needed.
    Send(SessionControl),
}

/// Tracks one request from its ticket until it completes. Dropping it cancels the request.
pub(super) struct RequestSlot<'a> {
    router: &'a Router,
    session: Arc<ClientSession>,
    ticket: RequestTicket,
    attempt: Attempt,
    number: Option<oneshot::Receiver<Result<NumberedRequest, CallError>>>,
    is_ended: bool,
}

impl ClientSessions {
    /// Returns a request number if the session is open and has capacity.
    pub(super) fn try_acquire_slot<'a>(
        &self,
        router: &'a Router,
        used_for: SessionUse,
    ) -> Option<NumberedSlot<'a>> {
        let now = router.now();
        let session = self.get_or_create(used_for, now)?;
        let mut inner = session.inner.lock();
        let ticket = RequestTicket(inner.next_ticket);
        // A removed session is closed, so it returns no number.
        let numbered = inner.client.try_send(now, ticket)?;
        inner.add_caller(now);
        drop(inner);
        Some((RequestSlot::new(router, session, ticket), numbered))
    }

    /// Waits for a request number in the session.
    async fn acquire_slot<'a>(
        &self,
        router: &'a Router,
        used_for: SessionUse,
        deadline: Deadline,
    ) -> Result<NumberedSlot<'a>, CallError> {
        let (mut slot, numbered) = loop {
            let now = router.now();
            let session = self.get_or_create(used_for, now).ok_or(CallError::Overloaded)?;
            if let Some(begun_request) = session.begin_request(router, now) {
                break begun_request;
            }
        };
        match numbered {
            Some(numbered) => Ok((slot, numbered)),
            None => match Box::pin(slot.wait_for_number(deadline.instant())).await {
                Ok(numbered) => Ok((slot, numbered)),
                Err(CallError::Timeout { maybe_applied: false }) => Err(CallError::NotReady),
                Err(failure) => Err(failure),
            },
        }
    }

    /// Runs once a second. Sends the sessions' acknowledgements and close requests to the primaries.
    pub(super) fn tick(&self, router: &Router) {
        for (partition, request) in self.handle_tick(router.now()) {
            send_session_request(router, partition, &request);
        }
    }

    /// Closes the sessions without callers, and tells their primaries.
    pub(super) fn close_unused(&self, router: &Router) {
        for (partition, request) in self.end_unused() {
            send_session_request(router, partition, &request);
        }
    }

    /// Returns the session for these requests and creates it if there is none. `None`: the node has too many sessions.
    fn get_or_create(&self, used_for: SessionUse, now: MonotonicTime) -> Option<Arc<ClientSession>> {
        let found = self.by_use.read().get(&used_for).cloned();
        if found.is_some() {
            return found;
        }
        let mut all = self.by_use.write();
        if !all.contains_key(&used_for) && all.len() >= CLIENT_SESSIONS_MAX {
            return None;
        }
        Some(Arc::clone(all.entry(used_for).or_insert_with(|| Arc::new(ClientSession::new(used_for, now)))))
    }

    /// Closes sessions that have no callers and have been idle for long. Returns the messages for the primaries.
    fn handle_tick(&self, now: MonotonicTime) -> Vec<(PartitionId, SessionControl)> {
        let mut requests = Vec::new();
        let mut idle = Vec::new();
        for session in self.all() {
            let mut inner = session.inner.lock();
            let actions =
                if inner.callers == 0 && now.since(inner.last_used_at) >= SessionLimits::default().idle / 2 {
                    idle.push(session.used_for);
                    inner.end()
                } else {
                    inner.client.handle_tick(now)
                };
            requests.extend(outgoing_requests(session.partition(), inner.apply_actions(actions)));
        }
        if !idle.is_empty() {
            let mut all = self.by_use.write();
            idle.iter().for_each(|used_for| drop(all.remove(used_for)));
        }
        requests
    }

    /// Closes all sessions without callers, and returns the messages for the primaries.
    fn end_unused(&self) -> Vec<(PartitionId, SessionControl)> {
        let mut all = self.by_use.write();
        let unused = all.extract_if(|_, session| session.inner.lock().callers == 0);
        let unused: Vec<_> = unused.collect();
        drop(all);
        end_sessions(unused)
    }

    /// Closes all sessions, including those with waiting callers. The primaries are not notified.
    pub(super) fn end_all(&self) {
        let all = std::mem::take(&mut *self.by_use.write());
        drop(end_sessions(all));
    }

    fn all(&self) -> Vec<Arc<ClientSession>> {
        sorted(self.by_use.read().values().cloned().collect())
    }
}

fn sorted(mut sessions: Vec<Arc<ClientSession>>) -> Vec<Arc<ClientSession>> {
    sessions.sort_unstable_by_key(|session| session.used_for);
    sessions
}

fn end_sessions(
    all: impl IntoIterator<Item = (SessionUse, Arc<ClientSession>)>,
) -> Vec<(PartitionId, SessionControl)> {
    let mut requests = Vec::new();
    for session in sorted(all.into_iter().map(|(_, session)| session).collect()) {
        let mut inner = session.inner.lock();
        let actions = inner.end();
        requests.extend(outgoing_requests(session.partition(), inner.apply_actions(actions)));
    }
    requests
}

fn outgoing_requests(
    partition: PartitionId,
    messages: Vec<OutgoingMessage>,
) -> impl Iterator<Item = (PartitionId, SessionControl)> {
    messages.into_iter().filter_map(move |message| match message {
        OutgoingMessage::Send(request) => Some((partition, request)),
        // No caller waits for this session.
        OutgoingMessage::Open { .. } => None,
    })
}

impl ClientSession {
    fn new(used_for: SessionUse, now: MonotonicTime) -> Self {
        let seed = match used_for {
            SessionUse::Calls(_) => clock::random_u128(),
            SessionUse::Casts(_) => seed_for_casts(clock::random_u128()),
        };
        let inner = Inner {
            client: SessionClient::new(SessionLimits::default(), seed),
            next_ticket: 0,
            waiting: SortedMap::new(),
            failures: SortedMap::new(),
            callers: 0,
            last_used_at: now,
            is_removed: false,
        };
        Self { used_for, inner: Mutex::new(inner) }
    }

    const fn partition(&self) -> PartitionId {
        self.used_for.partition()
    }

    /// Starts a request that must take effect once. Also returns its number if one is available immediately. Returns
    /// `None` if this session is closed, in which case the caller must look up the partition's next session.
    fn begin_request<'a>(
        self: &Arc<Self>,
        router: &'a Router,
        now: MonotonicTime,
    ) -> Option<(RequestSlot<'a>, Option<NumberedRequest>)> {
        let mut inner = self.inner.lock();
        if inner.is_removed {
            return None;
        }

        let ticket = RequestTicket(inner.next_ticket);
        inner.add_caller(now);
        let actions = inner.client.handle_request(now, ticket);
        let mut slot = RequestSlot::new(router, Arc::clone(self), ticket);
        if let [Action::Send { ticket: sent, numbered }] = actions[..]
            && sent == ticket
        {
            return Some((slot, Some(numbered)));
        }

        let (to, number) = oneshot::channel();
        inner.waiting.insert(ticket, to);
        slot.number = Some(number);
        let messages = inner.apply_actions(actions);
        drop(inner);
        self.send_messages(router, messages);
        Some((slot, None))
    }

    /// Sends the messages that the session's state machine has returned.
    fn send_messages(self: &Arc<Self>, router: &Router, messages: Vec<OutgoingMessage>) {
        for message in messages {
            match message {
                OutgoingMessage::Send(request) => send_session_request(router, self.partition(), &request),
                OutgoingMessage::Open { nonce } => {
                    // Without a runtime no caller is left that could wait for the session.
                    let Ok(runtime) = Handle::try_current() else { continue };
                    task::spawn_on(&runtime, open_session(router.clone(), Arc::clone(self), nonce));
                }
            }
        }
    }

    /// Handles the result of opening the session: its id, or the reason why it failed.
    fn handle_open_result(
        &self,
        now: MonotonicTime,
        nonce: u128,
        opened: Result<SessionId, CallError>,
    ) -> Vec<OutgoingMessage> {
        let mut inner = self.inner.lock();
        let actions = match opened {
            Ok(id) => inner.client.handle_opened(now, nonce, id),
            Err(
                CallError::Stale { .. }
                | CallError::NotReady
                | CallError::Fenced { .. }
                | CallError::Timeout { .. },
            ) => inner.client.handle_open_lost(nonce),
            Err(failure) => inner.client.handle_open_rejected(nonce, &failure),
        };
        inner.apply_actions(actions)
    }
}

impl Inner {
    /// Records that a caller has taken the next ticket.
    const fn add_caller(&mut self, now: MonotonicTime) {
        self.next_ticket += 1;
        self.callers += 1;
        self.last_used_at = now;
    }

    fn end(&mut self) -> Vec<Action> {
        self.is_removed = true;
        self.client.handle_end()
    }

    /// Sends results to the callers and returns the messages to send.
    fn apply_actions(&mut self, actions: Vec<Action>) -> Vec<OutgoingMessage> {
        let mut messages = Vec::new();
        for action in actions {
            match action {
                Action::Open { nonce } => messages.push(OutgoingMessage::Open { nonce }),
                Action::Acknowledge { session, lowest } => {
                    messages.push(OutgoingMessage::Send(SessionControl::Acknowledge { session, lowest }));
                }
                Action::End { session } => {
                    messages.push(OutgoingMessage::Send(SessionControl::End { session }));
                }
                Action::Send { ticket, numbered } => {
                    if let Some(waiting) = self.waiting.remove(&ticket) {
                        // A caller that stopped waiting drops its slot, and that cancels the request.
                        drop(waiting.send(Ok(numbered)));
                    }
                }
                Action::Fail { ticket, failure } => match self.waiting.remove(&ticket) {
                    Some(waiting) => drop(waiting.send(Err(failure))),
                    None => drop(self.failures.insert(ticket, failure)),
                },
            }
        }
        messages
    }

    /// Returns the failure of a request that failed without a reply of its own.
    fn take_failure(&mut self, ticket: RequestTicket) -> CallError {
        self.failures.remove(&ticket).unwrap_or(CallError::Timeout { maybe_applied: true })
    }
}

impl<'a> RequestSlot<'a> {
    const fn new(router: &'a Router, session: Arc<ClientSession>, ticket: RequestTicket) -> Self {
        Self { router, session, ticket, attempt: Attempt(1), number: None, is_ended: false }
    }

    /// The fast path of [`Self::handle_reply`], for when the reply is valid and no other request is waiting for a
    /// number. Returns `false`, and changes nothing, otherwise.
    pub(super) fn try_finish(&mut self, reply_len: usize) -> bool {
        let inner = &mut *self.session.inner.lock();
        self.is_ended = inner.client.ends_quietly(self.ticket)
            && inner
                .client
                .handle_reply_of_len(inner.last_used_at, self.ticket, self.attempt, reply_len)
                .is_some();
        inner.callers -= usize::from(self.is_ended);
        self.is_ended
    }

    /// Waits for a request number. An error describes how the request failed before it got one.
    async fn wait_for_number(&mut self, deadline: Instant) -> Result<NumberedRequest, CallError> {
        let Some(number) = &mut self.number else { return Err(CallError::NotReady) };
        match tokio::time::timeout_at(deadline, number).await {
            Ok(received) => received.unwrap_or(Err(CallError::NotReady)),
            Err(_) => {
                // No attempt was sent, even if a number has just arrived.
                self.handle_try_ended(AttemptFailure::NothingChanged);
                Err(self.cancel())
            }
        }
    }

    /// Records that an attempt has finished without a reply.
    fn handle_try_ended(&self, end: AttemptFailure) {
        self.session.inner.lock().client.handle_attempt_failed(self.ticket, self.attempt, end);
    }

    /// Returns the identity for the next attempt. An error describes how the request has failed in the meantime.
    fn retry(&mut self) -> Result<NumberedRequest, CallError> {
        let now = self.router.now();
        let mut inner = self.session.inner.lock();
        match inner.client.retry(now, self.ticket) {
            Some((attempt, numbered)) => {
                self.attempt = attempt;
                Ok(numbered)
            }
            None => Err(inner.take_failure(self.ticket)),
        }
    }

    /// Handles the primary's report that the session is gone. Returns the resulting error for this request.
    fn handle_session_ended(&mut self, session: SessionId, end: EndSession) -> CallError {
        // This attempt wasn't handled. The outcome of earlier attempts is unknown.
        self.handle_try_ended(AttemptFailure::NothingChanged);
        self.end_request(|client, now| end(client, now, session))
    }

    /// Handles the reply to a request. Returns the reply only if it belongs to the newest attempt, and otherwise the
    /// request's outcome.
    fn handle_reply(mut self, reply: Reply) -> CallOutcome {
        let mut is_accepted = false;
        let ticket = self.ticket;
        let attempt = self.attempt;
        let len = reply.as_ref().map_or(0, |reply| reply.len());
        let failure =
            self.end_request(|client, now| match client.handle_reply_of_len(now, ticket, attempt, len) {
                Some(actions) => {
                    is_accepted = true;
                    actions
                }
                None => Vec::new(),
            });
        match failure {
            _ if is_accepted => CallOutcome::Reply(reply),
            CallError::Timeout { maybe_applied: false } => CallOutcome::RetryInNewSession,
            failure => CallOutcome::Reply(Err(failure)),
        }
    }

    /// Cancels the request, because no caller waits any longer. Returns the failure to report.
    fn cancel(&mut self) -> CallError {
        let ticket = self.ticket;
        self.end_request(|client, now| client.handle_timeout(now, ticket))
    }

    /// Completes the request with `act`, and returns its error.
    fn end_request(
        &mut self,
        act: impl FnOnce(&mut SessionClient, MonotonicTime) -> Vec<Action>,
    ) -> CallError {
        let now = self.router.now();
        let mut inner = self.session.inner.lock();
        inner.callers -= usize::from(!std::mem::replace(&mut self.is_ended, true));
        inner.waiting.remove(&self.ticket);
        let actions = act(&mut inner.client, now);
        let messages = inner.apply_actions(actions);
        let failure = inner.take_failure(self.ticket);
        drop(inner);
        self.session.send_messages(self.router, messages);
        failure
    }
}

impl Drop for RequestSlot<'_> {
    fn drop(&mut self) {
        if !self.is_ended {
            self.cancel();
        }
    }
}
