//! A `Delivery` carries one message to an actor, together with the channel for the response. It ensures that the sender
//! always gets a response, even if the message is dropped.
//!
//! ```text
//!  Delivery ─▶ mailbox ─▶ begin ─▶ handler ─▶ reply ─▶ AttemptOutcome: to a channel here, or into the connection's buffer
//!                │          └ dropped: outcome unknown
//!                └ dropped: not handled
//! ```

pub mod turns;

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::call_chain::CallChain;
use tumen_core::call_header::nested;
use tumen_core::call_header::{CallHeader, WITH_HEADER};
use tumen_core::ids::Epoch;
use tumen_core::partitions::identity::{LogPosition, RequestIdentity};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::request_stats::RequestOutcome;
use tumen_core::partitions::session::RequestVerdict;
use tumen_core::partitions::session::attempts::Attempt;
use tumen_core::partitions::session::control::SessionControl;
use tumen_core::partitions::session::keys::{KeyNote, KeyUse};
use tumen_core::partitions::session::nested::OuterRequest;

use super::body::{Body, PlainBody};
use super::call_ids::{self, WITH_ID};
use super::cast_order::{BatchPosition, IN_BATCH};
use super::cast_run::{CAST_RUN, CastRun, RunCast, RunEnd};
use super::inbox::ReplySender;
use super::local_reply::LocalReply;
use super::mailbox::MailboxSlot;
use super::request_counters::PartitionCounters;
use crate::call_chain::nested::Run;
use crate::caller::CallId;
use crate::caller::changes::Outside;
use crate::codec;
use crate::overload::backlog::BacklogEntry;
use crate::overload::limits::Watch;
use crate::overload::queue_budget::{
    Charge, PAGE, QueueBudget, QueueLoad, QueueStep, SHORT_QUEUE, queued_size,
};
use crate::tasks::TaskMessage;
use crate::transport::Responder;

/// Stands in for the deadline of a cast, which has none. 30 years is within the range of every system's clock.
const CAST_WITHIN: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// The response to one attempt of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The worker's reply, or the reason why no handler ran.
    Reply(Reply),
    /// A replicated worker's reply, with the position of the last log entry on which it depends.
    ReplyWithPosition {
        /// The reply.
        body: Bytes,
        /// Position of that entry.
        position: LogPosition,
    },
    /// An earlier attempt is still running, or its reply isn't committed yet. A later attempt receives the reply.
    Running,
    /// The outcome of the call is final, or can never be known. Another attempt would return the same error.
    Final(CallError),
    /// The call's client session has expired.
    SessionExpired,
    /// A failover has lost the client session of the call, and the effects of all its requests.
    SessionLost,
}

/// The outcome of an attempt, as a caller on the actor's own node receives it.
#[derive(Debug)]
pub(crate) struct LocalOutcome {
    pub(crate) outcome: AttemptOutcome,
    /// A plain message returns to its caller, with the reply or for a retry.
    pub(crate) plain: Option<PlainBody>,
}

impl LocalOutcome {
    /// Returns the reply, and puts a plain message back into the body from which it was [lent](Body::lend).
    #[inline]
    pub(crate) fn into_reply(self, body: &mut Body) -> Reply {
        if let Some(plain) = self.plain {
            *body = Body::Plain(plain);
        }
        self.outcome.into_reply()
    }
}

impl From<AttemptOutcome> for LocalOutcome {
    fn from(outcome: AttemptOutcome) -> Self {
        Self { outcome, plain: None }
    }
}

impl AttemptOutcome {
    /// Creates the response for a replicated worker's reply that depends on the log up to `position`.
    pub fn with_position(reply: Reply, position: LogPosition) -> Self {
        match reply {
            Ok(body) => Self::ReplyWithPosition { body, position },
            Err(failure) => Self::Reply(Err(failure)),
        }
    }

    /// Creates the response for a request that must not run. Returns `None` if the request should run.
    pub fn from_verdict(verdict: RequestVerdict) -> Option<Self> {
        Some(match verdict {
            RequestVerdict::Run => return None,
            RequestVerdict::Running => Self::Running,
            RequestVerdict::Expired => Self::SessionExpired,
            RequestVerdict::Overloaded => Self::Reply(Err(CallError::Overloaded)),
            RequestVerdict::Answered { at, reply: Ok(body) } => {
                Self::ReplyWithPosition { body, position: at }
            }
            verdict => match verdict.into_reply()? {
                Ok(reply) => Self::Reply(Ok(reply)),
                Err(failure) => Self::Final(failure),
            },
        })
    }

    /// Classifies the attempt for the request counters.
    pub const fn ending(&self) -> RequestOutcome {
        match self {
            Self::Reply(reply) => RequestOutcome::of(reply),
            Self::ReplyWithPosition { .. } => RequestOutcome::Answered,
            Self::Running => RequestOutcome::of_failure(&CallError::NotReady),
            Self::Final(failure) => RequestOutcome::of_failure(failure),
            Self::SessionExpired | Self::SessionLost => RequestOutcome::Expired,
        }
    }

    /// Position on which the reply depends, if it depends on a log.
    pub const fn position(&self) -> Option<LogPosition> {
        match self {
            Self::ReplyWithPosition { position, .. } => Some(*position),
            Self::Reply(_) | Self::Running | Self::Final(_) | Self::SessionExpired | Self::SessionLost => {
                None
            }
        }
    }

    /// The reply for a caller that sends its request only once.
    pub fn into_reply(self) -> Reply {
        match self {
            Self::Reply(reply) => reply,
            Self::ReplyWithPosition { body, .. } => Ok(body),
            Self::Running | Self::SessionLost => Err(CallError::NotReady),
            Self::Final(failure) => Err(failure),
            Self::SessionExpired => Err(CallError::Timeout { maybe_applied: true }),
        }
    }
}

/// One message for one worker, with the channel for the response. If a delivery is dropped before its handler begins,
/// it responds with [`CallError::NotReady`], because nothing changed. If it is dropped later, it responds that the
/// outcome is unknown.
#[derive(Debug)]
pub struct Delivery {
    /// The message's type.
    pub message: MessageId,
    /// The encoded message. It is empty if the message is plain.
    pub body: Bytes,
    /// The message, if it is not encoded.
    plain: Option<PlainBody>,
    /// After this time, the caller no longer waits for the response.
    pub deadline: Instant,
    /// When the call was made, or when it arrived if it comes from another node.
    pub arrived_at: Option<Instant>,
    /// Lets a replicated worker recognise a retry of this request.
    pub identity: Option<RequestIdentity>,
    /// The handlers that are waiting for the response.
    pub callers: CallChain,
    /// The note about the call's idempotency key. It is taken when the request begins.
    pub key_note: Option<Box<KeyNote>>,
    /// Takes the place of the note once the request has begun.
    pub key_use: Option<Box<KeyUse>>,
    /// The call's routing key, if the sender included it. Boxed, because few messages have one.
    pub(crate) key: Option<Box<Bytes>>,
    /// Set for a cast that travels in a batch.
    pub(crate) batch_position: Option<Box<BatchPosition>>,
    /// The casts that follow this one in its run.
    run: Option<Box<CastRun>>,
    /// True if the runtime rejected the message. The idempotency key then stays unused, unless [`Self::outside`]
    /// forbids running the handler again.
    pub is_rejected: bool,
    /// How much of its partition's log the reply depends on. Only a query of one key narrows it.
    pub seen: crate::table::Seen,
    /// What the message's handler may have done outside its actor.
    pub outside: Outside,
    /// The message's slot in the mailbox of a child or a hosted actor. Freed when the handler begins.
    pub(crate) place: Option<MailboxSlot>,
    /// The bytes that the message is charged in the queue of a worker or an entity. Freed when the handler begins.
    pub charge: Option<Box<Charge>>,
    /// Set while the message counts towards the backlog of an actor with slow handlers.
    pub turn: Option<Box<BacklogEntry>>,
    /// Set while the handler runs, if calls to this method have recently timed out on this node.
    watch: Option<Box<Watch>>,
    /// The id under which the caller reports that it has dropped the call.
    pub(crate) call_id: Option<CallId>,
    /// True if the handler is cancelled when the caller is gone. Set when the message's turn begins.
    ends_with_caller: bool,
    is_cast: bool,
    is_from_task: bool,
    reply_target: Option<ReplyTarget>,
    is_begun: bool,
    /// Where the message's outcome is counted. `None` if the message's batch counts it.
    counters: Option<Arc<PartitionCounters>>,
}

enum ReplyTarget {
    Inbox(ReplySender),
    Local(oneshot::Sender<AttemptOutcome>),
    Callback(ReplyCallback),
    /// Receives the end of a run of casts from this node.
    Run(Box<dyn FnOnce(RunEnd) + Send + Sync>),
    Remote(Responder),
}

impl fmt::Debug for ReplyTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Inbox(_) => "Inbox",
            Self::Local(_) => "Local",
            Self::Callback(_) => "Callback",
            Self::Run(_) => "Run",
            Self::Remote(_) => "Remote",
        })
    }
}

/// Receives the response to a message. It runs on the task that responds, so it must be fast and must not block.
pub(crate) type ReplyCallback = Box<dyn FnOnce(AttemptOutcome) + Send + Sync>;

/// A request and its reply. The reply is withheld until the log allows it to be sent.
pub struct PendingReply {
    /// The request.
    pub delivery: Delivery,
    /// Its reply.
    pub reply: Reply,
}

impl Delivery {
    #[inline]
    const fn new(
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        identity: Option<RequestIdentity>,
        to: Option<ReplyTarget>,
    ) -> Self {
        Self {
            message,
            body,
            plain: None,
            deadline,
            identity,
            arrived_at: None,
            callers: CallChain::EMPTY,
            key_note: None,
            key_use: None,
            key: None,
            batch_position: None,
            run: None,
            is_rejected: false,
            seen: crate::table::Seen::Logged,
            outside: Outside::Nothing,
            place: None,
            charge: None,
            turn: None,
            watch: None,
            call_id: None,
            ends_with_caller: false,
            is_cast: false,
            is_from_task: false,
            reply_target: to,
            is_begun: false,
            counters: None,
        }
    }

    /// Creates a message from a caller on this node.
    pub const fn local(
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        identity: Option<RequestIdentity>,
        to: oneshot::Sender<AttemptOutcome>,
    ) -> Self {
        Self::new(message, body, deadline, identity, Some(ReplyTarget::Local(to)))
    }

    /// Creates a call from this node that has no way for its reply yet. [`Self::replying_to`], [`Self::open_channel`] or
    /// [`Self::reject`] must follow.
    #[inline]
    pub(crate) fn unsent(message: MessageId, body: Body, deadline: Instant) -> Self {
        let (body, plain) = body.into_parts();
        let mut delivery = Self::new(message, body, deadline, None, None);
        delivery.plain = plain;
        delivery
    }

    /// Sends the reply of an [unsent](Self::unsent) call to a slot in its actor's inbox.
    #[inline(always)]
    pub(crate) fn replying_to(mut self, sender: ReplySender) -> Self {
        self.reply_target = Some(ReplyTarget::Inbox(sender));
        self
    }

    /// Sends the reply of an [unsent](Self::unsent) call through a channel, for a receiver that has no inbox.
    pub(crate) fn open_channel(&mut self) -> LocalReply {
        let (to, reply) = oneshot::channel();
        self.reply_target = Some(ReplyTarget::Local(to));
        LocalReply::of_channel(reply)
    }

    /// Fails an [unsent](Self::unsent) call.
    #[cold]
    pub(crate) fn reject(mut self, error: CallError) -> LocalReply {
        LocalReply::of_rejection(LocalOutcome {
            outcome: AttemptOutcome::Reply(Err(error)),
            plain: self.plain.take(),
        })
    }

    /// Creates a local message whose response is passed to a callback instead of a waiting caller.
    pub(crate) fn with_callback(
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        callback: ReplyCallback,
    ) -> Self {
        Self::new(message, body, deadline, None, Some(ReplyTarget::Callback(callback)))
    }

    /// Creates a message for which no caller waits, so it never expires.
    pub(crate) fn cast(message: MessageId, body: Bytes, now: Instant, callback: ReplyCallback) -> Self {
        let mut delivery = Self::with_callback(message, body, now + CAST_WITHIN, callback);
        delivery.is_cast = true;
        delivery
    }

    /// Creates a run of casts from this node. `on_end` receives the casts that have not succeeded.
    pub(crate) fn local_run(
        first: RunCast,
        rest: CastRun,
        deadline: Instant,
        on_end: Box<dyn FnOnce(RunEnd) + Send + Sync>,
    ) -> Self {
        let mut delivery =
            Self::new(first.message, Bytes::new(), deadline, None, Some(ReplyTarget::Run(on_end)));
        delivery.set_cast(first);
        delivery.is_cast = true;
        delivery.run = Some(Box::new(rest));
        delivery
    }

    /// Creates a run of packed casts from another node, whose report is passed to `on_end`.
    pub(crate) fn numbered_run(packed: Bytes, deadline: Instant, on_end: ReplyCallback) -> Self {
        let mut delivery = Self::with_callback(CAST_RUN, packed, deadline, on_end);
        delivery.unwrap_run();
        delivery.run.iter_mut().for_each(|run| run.is_numbered = true);
        delivery
    }

    /// Creates a message from another node.
    pub const fn remote(
        message: MessageId,
        body: Bytes,
        deadline: Instant,
        identity: Option<RequestIdentity>,
        to: Responder,
    ) -> Self {
        Self::new(message, body, deadline, identity, Some(ReplyTarget::Remote(to)))
    }

    /// Returns the encoded length of the message in bytes.
    #[inline]
    pub(crate) fn body_len(&self) -> usize {
        self.plain.as_ref().map_or(self.body.len(), |plain| plain.len)
    }

    /// Removes the message body for the handler. From now on dropping the delivery means that the outcome is unknown.
    #[inline]
    pub fn take_body(&mut self) -> Bytes {
        self.is_begun = true;
        self.place = None;
        self.charge = None;
        std::mem::take(&mut self.body)
    }

    /// Returns whether the message must be charged to the queue's memory budget when `ahead` messages are in front of
    /// it. Small messages in short queues skip the accounting.
    #[inline]
    pub fn needs_room(&self, ahead: usize) -> bool {
        let size = queued_size(self.body_len());
        size >= PAGE || size.saturating_mul(ahead) >= SHORT_QUEUE
    }

    /// Charges the message's bytes to the queue of a worker or an entity. Returns `false` if the node has no capacity
    /// for the message.
    pub fn take_capacity(&mut self, load: &Arc<QueueLoad>, budget: &Arc<QueueBudget>) -> bool {
        // A cast or a task's message was already accepted by its sender's queue, which forwards only a few messages at
        // a time.
        let entry = if self.is_cast || self.is_from_task { QueueStep::Move } else { QueueStep::Receive };
        self.charge = load.charge(budget, entry, queued_size(self.body_len())).map(Box::new);
        self.charge.is_some()
    }

    /// Takes the header of the call from the front of the message.
    ///
    /// # Errors
    /// The header is malformed, or only a newer version can read it.
    #[inline]
    pub(crate) fn unwrap_header(&mut self) -> Result<(), CallError> {
        if self.message == WITH_ID
            && let Some((id, message)) = call_ids::unwrap(&mut self.body)
        {
            self.message = message;
            self.call_id = Some(id);
        }
        if has_fields(self.message) { self.unwrap_fields() } else { Ok(()) }
    }

    fn unwrap_fields(&mut self) -> Result<(), CallError> {
        let (message, header) = CallHeader::unwrap(&mut self.body).map_err(|err| {
            runtime_rejection(format!("the receiver's node can't read the call, so it did not run: {err}"))
        })?;
        self.message = message;
        self.set_header(header);
        Ok(())
    }

    /// Copies the fields of the call's header into the delivery.
    pub(crate) fn set_header(&mut self, CallHeader { chain, key, is_cast, key_note }: CallHeader) {
        self.callers = chain;
        self.set_key(key);
        self.is_cast |= is_cast;
        self.key_note = key_note.map(Box::new);
    }

    /// Begins the run from which its handler's calls derive their keys, if it has an identity.
    #[inline]
    pub fn begin_run(&self) -> Option<Run> {
        let request = match self.identity? {
            RequestIdentity::Numbered(numbered) => OuterRequest::Numbered(numbered),
            RequestIdentity::Keyed(keyed) => {
                let key = self.key_use.as_ref().map_or(keyed.key, |it| it.own_key);
                OuterRequest::Keyed(key.0.to_le_bytes(), self.callers.key_lifetime())
            }
        };
        let deadline = (!self.is_cast && self.batch_position.is_none()).then_some(self.deadline);
        Some(Run::new(
            request,
            deadline,
            self.key_use.as_ref().map(|it| it.attempts.clone()).unwrap_or_default(),
        ))
    }

    /// Records the calls of a handler that has failed. They are stored with its idempotency key if the request may run again.
    pub fn record_failed(&mut self, attempt: &Attempt) {
        if let Some(key_use) = &mut self.key_use {
            key_use.attempts = attempt.to_stored();
            key_use.allows_retry = attempt.allows_retry();
        }
    }

    /// Unpacks a run of casts, or one cast of a batch. A malformed message keeps its wrapper type, which no actor
    /// handles.
    #[inline]
    pub(crate) fn unwrap_casts(&mut self) {
        if self.message == CAST_RUN {
            self.unwrap_run();
        }
        if self.message == IN_BATCH
            && let Some(place) = BatchPosition::unwrap(&mut self.body)
            && let Some((message, key, is_cast)) = nested::unwrap_details(&mut self.body)
        {
            self.batch_position = Some(Box::new(place));
            self.message = message;
            self.set_key(key);
            self.is_cast = is_cast;
        }
    }

    fn unwrap_run(&mut self) {
        let mut run = CastRun::new(std::mem::take(&mut self.body));
        if let Some(first) = run.take_next(|_| true) {
            self.set_cast(first);
            self.is_cast = true;
            self.run = Some(Box::new(run));
        }
    }

    /// Returns whether this is a cast of a run.
    #[inline]
    pub(crate) const fn is_run(&self) -> bool {
        self.run.is_some()
    }

    #[inline]
    pub(crate) fn is_numbered_run(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.is_numbered)
    }

    /// After a cast has succeeded, turns this delivery into the run's next cast. Returns `false` if there is none, or
    /// if `is_wanted` doesn't accept its type.
    #[inline]
    pub(crate) fn continue_run(&mut self, is_wanted: impl FnOnce(MessageId) -> bool) -> bool {
        let Some(run) = &mut self.run else { return false };
        let Some(next) = run.take_next(is_wanted) else { return false };
        run.succeeded += 1;
        self.set_cast(next);
        true
    }

    #[inline(always)]
    fn set_cast(&mut self, RunCast { message, key, body, plain }: RunCast) {
        self.message = message;
        self.plain = plain;
        self.body = body;
        self.key = key;
        self.is_begun = false;
    }

    #[inline]
    fn set_key(&mut self, key: Bytes) {
        self.key = (!key.is_empty()).then(|| Box::new(key));
    }

    /// Moves the delivery out of its batch, and leaves a placeholder without a caller behind.
    pub(crate) fn detach(&mut self) -> Self {
        let empty =
            Self::with_callback(self.message, Bytes::new(), self.deadline, Box::new(drop::<AttemptOutcome>));
        std::mem::replace(self, empty)
    }

    /// Returns whether the caller is known to have stopped waiting.
    pub fn is_abandoned(&self) -> bool {
        Instant::now() >= self.deadline
            || matches!(&self.reply_target, Some(ReplyTarget::Inbox(to)) if to.is_abandoned())
            || matches!(&self.reply_target, Some(ReplyTarget::Local(to)) if to.is_closed())
            || matches!(&self.reply_target, Some(ReplyTarget::Remote(to)) if to.is_closed())
    }

    /// Completes when a caller on this node drops its call.
    pub(crate) fn poll_caller_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.reply_target {
            Some(ReplyTarget::Inbox(to)) => to.poll_abandoned(cx.waker()),
            Some(ReplyTarget::Local(to)) => to.poll_closed(cx),
            _ => Poll::Pending,
        }
    }

    /// Returns whether the message comes from a handler, or from one of the receiver's own tasks. A stop may be waiting
    /// for such messages.
    pub fn is_from_actor(&self) -> bool {
        self.is_from_task || !self.callers.actors().is_empty()
    }

    /// Returns whether this is a cast. A child that returns a cast to its sender must not handle any later message.
    pub const fn is_cast(&self) -> bool {
        self.is_cast
    }

    /// Returns whether this is a client's message about its session.
    #[inline]
    pub fn is_session_request(&self) -> bool {
        static SESSION: LazyLock<MessageId> = LazyLock::new(SessionControl::message);
        self.message == *SESSION
    }

    /// Sets the counters that record this message's outcome.
    pub fn count_with(&mut self, counters: Arc<PartitionCounters>) {
        self.counters = Some(counters);
    }

    /// Sends the worker's reply.
    pub fn reply(mut self, reply: Reply) {
        self.reply_in_place(reply);
    }

    /// Like [`Self::reply`], for a delivery that stays in its batch.
    #[inline]
    pub fn reply_in_place(&mut self, reply: Reply) {
        self.send_outcome_in_place(AttemptOutcome::Reply(reply));
    }

    /// Sends the response.
    pub fn send_outcome(mut self, outcome: AttemptOutcome) {
        self.send_outcome_in_place(outcome);
    }

    /// Like [`Self::send_outcome`], for a delivery that stays in its batch.
    #[inline]
    pub fn send_outcome_in_place(&mut self, outcome: AttemptOutcome) {
        self.place = None;
        self.charge = None;
        self.turn = None;
        self.watch = None;
        if let Some(counters) = self.counters.take() {
            counters.record_ended(outcome.ending());
        }
        self.send_once(outcome);
    }

    /// Marks the call's error with the changes that the handler has made outside its actor.
    #[cold]
    pub(crate) fn add_changes_to(&self, error: &mut CallError) {
        if self.outside != Outside::Nothing && !self.is_cast {
            *error = self.outside.add_to(error.clone());
        }
    }

    fn send_once(&mut self, mut outcome: AttemptOutcome) {
        if let AttemptOutcome::Reply(Err(error)) | AttemptOutcome::Final(error) = &mut outcome {
            self.add_changes_to(error);
            if matches!(self.reply_target, Some(ReplyTarget::Remote(_))) || self.is_numbered_run() {
                *error = error.clone().for_peer();
            }
        }
        if let Some(run) = self.run.take() {
            if let Some(ReplyTarget::Run(on_end)) =
                self.reply_target.take_if(|to| matches!(to, ReplyTarget::Run(_)))
            {
                return on_end(run.into_end(outcome.into_reply(), self.plain.take()));
            }
            outcome = AttemptOutcome::Reply(Ok(run.report(outcome.into_reply())));
        }
        match self.reply_target.take() {
            Some(ReplyTarget::Inbox(to)) => to.send(LocalOutcome { outcome, plain: self.plain.take() }),
            // A caller that stopped waiting has closed the channel.
            Some(ReplyTarget::Local(to)) => drop(to.send(outcome)),
            Some(ReplyTarget::Callback(callback)) => callback(outcome),
            Some(ReplyTarget::Remote(to)) => send_remote(to, &outcome),
            Some(ReplyTarget::Run(_)) | None => {}
        }
    }
}

/// Returns whether a message of this type begins with a [`CallHeader`].
#[inline]
pub(crate) fn has_fields(message: MessageId) -> bool {
    message == WITH_HEADER
}

impl From<TaskMessage> for Delivery {
    fn from(sent: TaskMessage) -> Self {
        let deadline = Instant::now() + CAST_WITHIN;
        let cause = sent.cause();
        let mut delivery = Self::with_callback(
            sent.message(),
            sent.body(),
            deadline,
            Box::new(move |outcome| sent.answer(outcome.into_reply())),
        );
        delivery.callers = cause;
        delivery.is_from_task = true;
        delivery
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        if let Some(counters) = self.counters.take() {
            counters.record_lost();
        }
        if self.reply_target.is_some() {
            let unknown = CallError::Timeout { maybe_applied: true };
            self.send_once(AttemptOutcome::Reply(Err(if self.is_begun {
                unknown
            } else {
                CallError::NotReady
            })));
        }
    }
}

/// The first byte of an encoded response is one of these tags.
const REPLIED: u8 = 0;
const FAILED: u8 = 1;
const RUNNING: u8 = 2;
const FINAL: u8 = 3;
const EXPIRED: u8 = 4;
const REPLIED_WITH_POSITION: u8 = 5;
/// Optional second byte after [`EXPIRED`]. A node that doesn't know this byte reads the response as an expired session.
const LOST: u8 = 1;

/// Encodes a response directly into the connection's buffer.
pub(crate) fn send_remote(to: Responder, outcome: &AttemptOutcome) {
    to.send_with(|buffer| {
        let mut failed = |tag, failure: &CallError| {
            buffer.put_u8(tag);
            codec::encode_body_into(failure, buffer).expect("a failure is small and encodable");
        };
        match outcome {
            AttemptOutcome::Reply(Ok(body)) => {
                buffer.extend_from_slice(&[REPLIED]);
                buffer.extend_from_slice(body);
            }
            AttemptOutcome::Reply(Err(failure)) => failed(FAILED, failure),
            AttemptOutcome::Final(failure) => failed(FINAL, failure),
            AttemptOutcome::ReplyWithPosition { body, position } => {
                buffer.extend_from_slice(&[REPLIED_WITH_POSITION]);
                buffer.extend_from_slice(&position.epoch.0.to_le_bytes());
                buffer.extend_from_slice(&position.sequence.to_le_bytes());
                buffer.extend_from_slice(body);
            }
            AttemptOutcome::Running => buffer.put_u8(RUNNING),
            AttemptOutcome::SessionExpired => buffer.put_u8(EXPIRED),
            AttemptOutcome::SessionLost => buffer.put_slice(&[EXPIRED, LOST]),
        }
    });
}

/// Decodes a response that [`send_remote`] has encoded.
#[inline]
pub(crate) fn decode(mut bytes: Bytes) -> AttemptOutcome {
    let failure = |bytes: &[u8]| codec::decode_body(bytes).ok();
    let outcome = match bytes.try_get_u8().ok() {
        Some(REPLIED) => Some(AttemptOutcome::Reply(Ok(bytes))),
        Some(FAILED) => {
            failure(&bytes).map(call_ids::retry_if_unread).map(|failure| AttemptOutcome::Reply(Err(failure)))
        }
        Some(FINAL) => failure(&bytes).map(AttemptOutcome::Final),
        Some(REPLIED_WITH_POSITION) => decode_with_position(bytes),
        Some(RUNNING) => Some(AttemptOutcome::Running),
        Some(EXPIRED) if bytes.first() == Some(&LOST) => Some(AttemptOutcome::SessionLost),
        Some(EXPIRED) => Some(AttemptOutcome::SessionExpired),
        _ => None,
    };
    outcome.unwrap_or_else(|| {
        AttemptOutcome::Final(CallError::WorkerFailed("the other node sent a malformed reply".into()))
    })
}

fn decode_with_position(mut body: Bytes) -> Option<AttemptOutcome> {
    let epoch = body.try_get_u64_le().ok()?;
    let sequence = body.try_get_u64_le().ok()?;
    Some(AttemptOutcome::ReplyWithPosition { body, position: LogPosition::new(Epoch(epoch), sequence) })
}
