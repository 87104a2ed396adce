//! Deferred replies: a handler can keep its reply, return, and let other code respond to the call later.
//!
//! ```text
//!  Handling ─ the handler returns ─▶ Waiting ─ send: not replaced? leased? ─▶ Over
//!     └─ send ─▶ Early ─ it returns ─┘   └─ dropped · the instance ends · the caller gives up ─▶ Over
//! ```

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::supervision::Role;

use super::delivery::Delivery;
use crate::cluster::LeaseGuard;
use crate::supervision::ActorLimit;
use crate::supervision::{KeptCall, SupervisedInstance};
use crate::task;

/// Maximum number of callers that can wait for one actor's kept replies. This is half the number of messages that a
/// node may have in flight to one child, so the messages that trigger the replies can still get through.
pub const KEPT_REPLIES_MAX: usize = ActorLimit::LaterReplies.max();

/// The kept replies of one instance. Dropping it fails their calls.
#[derive(Debug)]
pub struct KeptReplies {
    room: Arc<Semaphore>,
    ended: CancellationToken,
}

/// One kept reply. It is shared between the runtime and the *holder*, the application code that will send the reply.
#[derive(Debug)]
pub struct KeptReply {
    stage: Mutex<Stage>,
    /// Cancelled when the call has completed or the instance has exited.
    over: CancellationToken,
}

#[derive(Debug)]
enum Stage {
    Handling(OwnedSemaphorePermit),
    Early(Reply),
    Waiting(Box<WaitingCall>),
    Over,
}

#[derive(Debug)]
struct WaitingCall {
    delivery: Delivery,
    supervised: SupervisedInstance,
    lease_guard: LeaseGuard,
    _room: Option<OwnedSemaphorePermit>,
    _counted: KeptCall,
}

impl Default for KeptReplies {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(KEPT_REPLIES_MAX)), ended: CancellationToken::new() }
    }
}

impl KeptReplies {
    /// Keeps the reply of the running handler. `None`: the limit is reached.
    pub fn keep(&self) -> Option<Arc<KeptReply>> {
        let room = Arc::clone(&self.room).try_acquire_owned().ok()?;
        Some(Arc::new(KeptReply { stage: Mutex::new(Stage::Handling(room)), over: self.ended.child_token() }))
    }
}

impl Drop for KeptReplies {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

impl KeptReply {
    /// Sends the reply. Returns false if the caller certainly won't receive it.
    pub fn send(&self, reply: Reply) -> bool {
        let mut stage = self.stage.lock();
        let is_over = self.over.is_cancelled();
        if matches!(*stage, Stage::Handling(_)) {
            *stage = Stage::Early(reply);
            return !is_over;
        }
        drop(stage);
        if is_over {
            self.close();
        }
        self.take_call().is_some_and(|call| call.answer(reply))
    }

    /// Fails the call, unless a reply was already sent.
    pub fn close(&self) {
        if let Some(call) = self.take_call() {
            call.fail();
        }
    }

    /// Cancels the kept reply, because the handler has returned a result itself. If the holder has already sent a
    /// reply, that reply is returned and takes precedence.
    pub fn withdraw(&self) -> Option<Reply> {
        self.over.cancel();
        match std::mem::replace(&mut *self.stage.lock(), Stage::Over) {
            Stage::Early(reply) => Some(reply),
            Stage::Handling(_) | Stage::Waiting(_) | Stage::Over => None,
        }
    }

    /// Returns whether no caller waits.
    pub fn is_abandoned(&self) -> bool {
        self.over.is_cancelled() || matches!(&*self.stage.lock(), Stage::Waiting(call) if call.is_abandoned())
    }

    /// Waits until the call has completed or the instance has exited.
    pub async fn ended(&self) {
        self.over.cancelled().await;
    }

    /// Called when the handler of a cast returns. No caller is waiting for a later reply.
    pub(crate) fn end_cast(&self) -> Reply {
        self.withdraw().unwrap_or(Ok(Bytes::new()))
    }

    /// Takes over the call after the handler has returned without replying. The holder replies later.
    pub(crate) fn attach(
        self: Arc<Self>,
        delivery: Delivery,
        supervised: &SupervisedInstance,
        lease_guard: &LeaseGuard,
    ) {
        if delivery.is_cast() {
            return delivery.reply(self.end_cast());
        }

        let deadline = delivery.deadline;
        let caller = delivery.caller();
        let call = WaitingCall {
            delivery,
            supervised: supervised.clone(),
            lease_guard: lease_guard.clone(),
            _room: None,
            _counted: supervised.keep_call(),
        };
        let mut stage = self.stage.lock();
        match std::mem::replace(&mut *stage, Stage::Over) {
            Stage::Handling(room) => {
                *stage = Stage::Waiting(Box::new(WaitingCall { _room: Some(room), ..call }));
            }
            Stage::Early(reply) => {
                call.answer(reply);
                return;
            }
            Stage::Waiting(_) | Stage::Over => return call.fail(),
        }
        drop(stage);

        // The holder may never use the reply again, or may outlive the instance, so a task watches for the deadline and
        // for the caller leaving.
        let actor_tracker = supervised.actor_tracker().clone();
        task::spawn(async move {
            let reported = OptionFuture::from(caller.map(|caller| actor_tracker.callers().gone(caller)));
            tokio::select! {
                biased;
                () = self.over.cancelled() => {}
                _ = timeout_at(deadline, poll_fn(|cx| self.poll_caller_gone(cx))) => {}
                Some(()) = reported => {}
            }
            self.close();
        });
    }

    fn poll_caller_gone(&self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self.stage.lock() {
            Stage::Waiting(call) => call.delivery.poll_caller_gone(cx),
            Stage::Handling(_) | Stage::Early(_) | Stage::Over => Poll::Ready(()),
        }
    }

    fn take_call(&self) -> Option<Box<WaitingCall>> {
        let mut stage = self.stage.lock();
        self.over.cancel();
        match std::mem::replace(&mut *stage, Stage::Over) {
            Stage::Waiting(call) => return Some(call),
            early @ Stage::Early(_) => *stage = early,
            Stage::Handling(_) | Stage::Over => {}
        }
        None
    }
}

impl WaitingCall {
    fn is_abandoned(&self) -> bool {
        let callers = self.supervised.actor_tracker().callers();
        self.delivery.is_abandoned() || self.delivery.caller().is_some_and(|caller| callers.is_gone(caller))
    }

    /// Sends the reply if the instance may still reply. The lease is checked before `is_replaced`, because an instance
    /// is marked as replaced before the node's next lease becomes valid.
    fn answer(self, reply: Reply) -> bool {
        let may_reply = self.lease_guard.is_open()
            && !self.supervised.is_replaced()
            && !self.is_abandoned()
            && (self.supervised.actor().role != Role::Worker || self.lease_guard.mark_relied_on());
        self.delivery.reply(if may_reply { reply } else { Err(CallError::Timeout { maybe_applied: true }) });
        may_reply
    }

    /// Fails the call. After a move, the caller's node retries an idempotent call on the next instance.
    fn fail(self) {
        let actor = self.supervised.actor();
        let is_stopping = self.supervised.stop_signal().is_stopping();
        let failure = if is_stopping && actor.role == Role::Worker {
            CallError::Fenced { changed: true }
        } else if is_stopping || self.is_abandoned() {
            CallError::Timeout { maybe_applied: true }
        } else {
            CallError::WorkerFailed(
                format!("{actor} kept the reply for later, and then dropped it or ended").into(),
            )
        };
        self.delivery.reply(Err(failure));
    }
}
