//! Replies that a child or a plain worker keeps, and sends after the handler has returned.

use std::any::{TypeId, type_name};
use std::fmt;
use std::marker::PhantomData;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use tumen_actors::caller;
use tumen_actors::caller::changes::{self, Outside};
use tumen_actors::calls::kept_reply::{KeptReplies, KeptReply};
use tumen_core::encoding::Encoding;
use tumen_core::partitions::request::{CallError, PublicCallError, Reply};

use crate::error::{Error, Result};
use crate::message::plain::ReplyWay;
use crate::message::{Message, encode};

/// A handle for replying to one call later, from another handler or from a task. A method of a child or a plain worker
/// takes it as a parameter. A hand-written handler gets it from
/// [`ChildContext::reply_later`](crate::ChildContext::reply_later).
///
/// If the handle is dropped or the actor's instance exits, the call fails immediately, with an error that says the call
/// may have been carried out. After a move, the caller's node retries a
/// [`Message::IDEMPOTENT`](crate::Message::IDEMPOTENT) call on the next instance.
#[must_use = "the call fails if its reply is dropped"]
pub struct ReplyTo<R> {
    kept: Arc<KeptReply>,
    encoding: Encoding,
    reply: PhantomData<fn(R)>,
}

impl<R> ReplyTo<R> {
    /// Replies to the call. The reply is not sent before the call's handler has returned.
    ///
    /// Returns false if the caller won't receive the value: the caller has stopped waiting, the node has no lease, the
    /// instance has exited or was replaced, or the value can't be encoded. Even after `true`, the reply can still be
    /// lost in transit.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer {
    /// fn download(&mut self, cx: &mut ChildContext<Self>, reply: tumen::ReplyTo<String>) -> Result<()> {
    ///     cx.spawn("download", async move {
    ///         reply.send("done".to_owned());
    ///         Ok(())
    ///     })
    /// }
    /// # }
    /// ```
    pub fn send(self, value: R) -> bool
    where
        R: Serialize,
    {
        let reply = encode(&value, self.encoding)
            .map_err(|err| CallError::WorkerFailed(format!("the reply {err}").into()));
        drop(value);
        let is_encoded = reply.is_ok();
        self.kept.send(reply) && is_encoded
    }

    /// Replies with an error, as if the handler had returned it. The return value has the same meaning as for
    /// [`Self::send`]. If you call this method from a task or a timer, the error's
    /// [`changed`](Error::changed) is `None`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(reply: tumen::ReplyTo<String>) -> Result<()> {
    /// reply.fail(Error::rejected("the lobby is closed"));
    /// # Ok(()) }
    /// ```
    pub fn fail(self, error: impl Into<Error>) -> bool {
        let error = error.into().into_call_error();
        // Nothing records what a task has done for this call.
        let maybe_changed = changes::has_any() != Some(false) || is_passed_on(&error);
        self.kept.send(Err(if maybe_changed { error.after_change() } else { error }))
    }

    /// Returns whether nobody is waiting for the reply, because the call's deadline has passed, the instance has
    /// exited, or the message was a cast or a timer. If the caller drops its call or its node stops, tumen usually
    /// notices that before the deadline. A schedule waits until it is cancelled.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(mut waiting: Vec<tumen::ReplyTo<String>>) -> Result<()> {
    /// waiting.retain(|reply| !reply.is_abandoned());
    /// # Ok(()) }
    /// ```
    pub fn is_abandoned(&self) -> bool {
        self.kept.is_abandoned()
    }

    /// Completes once nobody is waiting for the reply. Use it in a task, because it doesn't complete while the call's
    /// handler is running.
    pub async fn abandoned(&self) {
        self.kept.ended().await;
    }
}

impl<R> Drop for ReplyTo<R> {
    fn drop(&mut self) {
        self.kept.close();
    }
}

impl<R> fmt::Debug for ReplyTo<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplyTo").field("is_abandoned", &self.is_abandoned()).finish_non_exhaustive()
    }
}

/// The part of a context that keeps replies.
pub(crate) struct Replies {
    /// Set while a handler runs that has not kept its reply.
    expected: Option<Expected>,
    /// True if the last message was a cast, whose reply nobody reads.
    pub(crate) is_for_cast: bool,
    /// Created for the first kept reply. A context can be used inside `catch_unwind`.
    keeping: Option<Box<AssertUnwindSafe<Keeping>>>,
}

#[derive(Clone, Copy)]
struct Expected {
    reply: fn() -> TypeId,
    encoding: Encoding,
}

#[derive(Default)]
struct Keeping {
    all: KeptReplies,
    /// The reply of the present handler, until the runtime takes it.
    present: Option<Arc<KeptReply>>,
    /// True if the current handler was rejected because there was no capacity.
    is_rejected: bool,
}

impl Replies {
    pub(crate) const fn new() -> Self {
        Self { expected: None, is_for_cast: false, keeping: None }
    }

    /// A handler begins. `reply` returns the type of its reply.
    #[inline]
    pub(crate) fn begin(&mut self, reply: fn() -> TypeId, encoding: Encoding) {
        self.expected = Some(Expected { reply, encoding });
        if self.keeping.is_some() {
            self.abandon_present();
        }
    }

    pub(crate) fn keep<R: 'static>(&mut self) -> Result<ReplyTo<R>> {
        let Some(Expected { reply, encoding }) = self.expected else {
            return Err(Error::runtime_rejection(
                "no reply was kept: only a handler has one, and can keep it once",
            ));
        };
        if reply() != TypeId::of::<R>() {
            return Err(Error::runtime_rejection(format!(
                "no reply was kept: the message's Reply is not {}",
                type_name::<R>()
            )));
        }
        let keeping = &mut self.keeping.get_or_insert_default().0;
        keeping.present = keeping.all.keep();
        keeping.is_rejected = keeping.present.is_none();
        let kept = keeping.present.clone().ok_or(Error::Call(PublicCallError::Overloaded))?;
        self.expected = None;
        Ok(ReplyTo { kept, encoding, reply: PhantomData })
    }

    /// The handler has returned. After an error the runtime calls [`Self::take_present`].
    /// `has_memory`: the actor has a state whose changes no log records and no failure undoes.
    #[inline]
    pub(crate) fn finish<M: Message>(
        &mut self,
        result: Result<M::Reply>,
        way: ReplyWay<'_, M>,
        has_memory: bool,
    ) -> Reply {
        if let Some(reply) = self.overrule(result.as_ref().err()) {
            return reply;
        }
        match result {
            Ok(_) if self.is_for_cast => Ok(Bytes::new()),
            Ok(value) => way.send(value),
            Err(err) => Err(for_caller(err, has_memory)),
        }
    }

    #[inline]
    fn overrule(&mut self, error: Option<&Error>) -> Option<Reply> {
        self.expected = None;
        self.keeping.as_mut()?.0.overrule(error)
    }

    /// Returns the reply that the last handler has left for later.
    pub(crate) fn take_present(&mut self) -> Option<Arc<KeptReply>> {
        self.keeping.as_mut()?.present.take()
    }

    /// Returns the result of a handler that has no caller, such as a timer's.
    pub(crate) fn without_caller(&mut self, reply: Reply) -> Reply {
        self.abandon_present().unwrap_or(reply)
    }

    fn abandon_present(&mut self) -> Option<Reply> {
        Some(self.take_present()?.withdraw().unwrap_or(Ok(Bytes::new())))
    }
}

impl Keeping {
    /// Returns the answer that takes the place of the handler's result.
    fn overrule(&mut self, error: Option<&Error>) -> Option<Reply> {
        if std::mem::take(&mut self.is_rejected)
            && matches!(error, Some(Error::Call(PublicCallError::Overloaded)))
        {
            // An `async` method may have done anything before it wanted to keep its reply.
            if changes::outside().is_some_and(|outside| outside > Outside::Nothing) {
                return Some(Err(
                    Error::passing("overloaded", CallError::Overloaded.to_string()).into_call_error()
                ));
            }
            return Some(Err(CallError::Overloaded));
        }
        if matches!(error, Some(Error::ReplyLater)) {
            return None;
        }
        self.present.take()?.withdraw()
    }
}

/// With a rejection a handler declares that it has not changed its memory. With `?` on a failed call it doesn't.
#[cold]
fn for_caller(error: Error, has_memory: bool) -> CallError {
    let error = error.into_call_error();
    if has_memory && caller::current().is_some() && is_passed_on(&error) {
        error.after_change()
    } else {
        error
    }
}

fn is_passed_on(error: &CallError) -> bool {
    error.failure().is_some_and(|failure| failure.source.is_some())
}

/// Returns the error of a handler, if it has failed.
#[inline]
pub(crate) const fn failure_of<T>(result: &Result<T>) -> Option<&Error> {
    match result {
        Ok(_) | Err(Error::ReplyLater) => None,
        Err(err) => Some(err),
    }
}
