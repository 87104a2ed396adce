//! The messages of tasks for their owner. They keep their order and have no deadline: one that the owner can't handle now,
//! as without a lease, returns to the front.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::AbortHandle;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tumen_core::call_chain::CallChain;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::Tasks;
use crate::alarm::LEASE_CHECK_EVERY;
use crate::caller::changes;
use crate::overload::queue_budget::{PAGE, QueueBudget, QueueStep, queued_size};
use crate::supervision::{ActorLimit, SupervisedInstance};
use crate::{call_chain, maintenance_timer, task};

/// Number of messages that can wait for one owner. Further ones return `Overloaded`.
const INBOX_LEN_MAX: usize = ActorLimit::TaskMessages.max();
/// The inbox also counts as full once the waiting messages have this many bytes.
const INBOX_BYTES_MAX: usize = 32 << 20;

tokio::task_local! {
    /// Shows whether the owner has cancelled the running task or linked actor. Its future is dropped only later.
    pub(super) static SENDER: AbortHandle;
    /// Set while a task sends the message for which it has waited.
    static HAS_WAITED: ();
}

#[derive(Default)]
pub(super) struct Inbox {
    waiting: VecDeque<Sent>,
    waiting_bytes: usize,
    /// `None` until the tasks have an owner.
    budget: Option<Arc<QueueBudget>>,
    /// Changes only together with this inbox, so no other actor can take the capacity that a task has waited for.
    is_over_budget: bool,
    /// The length that the owner's mailbox includes.
    reported_len: usize,
    /// Number of messages that the owner has taken but not responded to.
    unanswered: usize,
    stage: Stage,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Open,
    /// The owner has just returned a message.
    Paused,
    Closed,
}

struct Sent {
    message: MessageId,
    body: Bytes,
    cause: CallChain,
    caller: Option<oneshot::Sender<Reply>>,
    /// Set for the call of a task or a linked actor.
    sender: Option<AbortHandle>,
}

impl Sent {
    fn size(&self) -> usize {
        queued_size(self.body.len())
    }

    fn is_cancelled(&self) -> bool {
        self.sender.as_ref().is_some_and(AbortHandle::is_aborted)
            || self.caller.as_ref().is_some_and(oneshot::Sender::is_closed)
    }
}

/// A message that the owner has taken, and has to respond to.
pub struct TaskMessage {
    sent: Sent,
    tasks: Tasks,
}

impl TaskMessage {
    pub(crate) fn answer(self, reply: Reply) {
        self.tasks.handle_response(self.sent, reply);
    }

    pub(crate) const fn message(&self) -> MessageId {
        self.sent.message
    }

    pub(crate) fn cause(&self) -> CallChain {
        self.sent.cause.clone()
    }

    pub(crate) fn body(&self) -> Bytes {
        self.sent.body.clone()
    }
}

impl Tasks {
    /// Sends the owner a message without waiting for its handler.
    ///
    /// # Errors
    /// The inbox is full, or the owner has exited.
    pub fn cast(&self, message: MessageId, body: Bytes) -> Result<(), CallError> {
        self.push(Sent { cause: call_chain::cause(), message, body, caller: None, sender: None })
            .inspect(|()| changes::add())
    }

    /// Sends the owner a message once there is capacity, and waits for the reply.
    pub async fn call(&self, message: MessageId, body: Bytes) -> Reply {
        loop {
            self.wait_for_room().await?;
            let (caller, reply) = oneshot::channel();
            let sender = SENDER.try_with(Clone::clone).ok();
            match self.push(Sent {
                cause: call_chain::cause(),
                message,
                body: body.clone(),
                caller: Some(caller),
                sender,
            }) {
                Ok(()) => return reply.await.unwrap_or_else(|_| Err(owner_ended())),
                // Another task has taken the capacity.
                Err(CallError::Overloaded) => {}
                Err(err) => return Err(err),
            }
        }
    }

    /// Waits until the inbox has capacity.
    ///
    /// # Errors
    /// The owner has exited, or its own handler would wait for it.
    pub async fn wait_for_room(&self) -> Result<(), CallError> {
        self.check_caller()?;
        self.wait_until(|state| state.is_closed || state.inbox.has_capacity()).await;
        self.check_caller()
    }

    /// Waits until the inbox has capacity, and calls `send`. Its casts are accepted even if another thread has taken
    /// that capacity.
    ///
    /// # Errors
    /// As [`Self::wait_for_room`].
    pub async fn with_room<T>(&self, send: impl FnOnce() -> T) -> Result<T, CallError> {
        self.wait_for_room().await?;
        Ok(HAS_WAITED.sync_scope((), send))
    }

    fn check_caller(&self) -> Result<(), CallError> {
        let state = self.0.state.lock();
        if state.is_closed {
            return Err(owner_ended());
        }
        let callers = call_chain::current();
        // An entity becomes the owner only after the handler that first uses its tasks.
        let owner = state.owner.as_ref().map(|owner| &owner.label).or(callers.actors().last());
        owner.map_or(Ok(()), |owner| callers.check(owner))
    }

    fn push(&self, sent: Sent) -> Result<(), CallError> {
        self.update(|state| {
            if state.is_closed {
                return Err(owner_ended());
            }
            if !state.inbox.has_capacity() && HAS_WAITED.try_get().is_err() {
                return Err(CallError::Overloaded);
            }
            state.inbox.set_bytes(state.inbox.waiting_bytes + sent.size());
            state.inbox.waiting.push_back(sent);
            Ok(())
        })
    }

    fn handle_response(&self, sent: Sent, reply: Reply) {
        let is_passing = |err: &CallError| {
            err.is_safe_to_retry() || matches!(err, CallError::NoQuorum | CallError::Overloaded)
        };
        if reply.as_ref().is_err_and(is_passing) {
            return self.put_back(sent);
        }
        self.update(|state| state.inbox.unanswered -= 1);
        match (sent.caller, reply) {
            // The task may have exited.
            (Some(caller), reply) => drop(caller.send(reply)),
            (None, Err(error)) => {
                let Some(owner) = self.0.state.lock().owner.clone() else { return };
                let message_type = owner.supervised.actor_tracker().message_name(sent.message);
                tracing::warn!(actor = %owner.name(), message_type, %error, "message of a task failed");
            }
            (None, Ok(_)) => {}
        }
    }

    fn put_back(&self, sent: Sent) {
        // The owner rejects a message on its own task. Only a late response comes from a thread without a runtime.
        let runtime = Handle::try_current().ok();
        let is_paused = self.update(|state| state.inbox.put_back(sent, runtime.is_some()));
        if !is_paused {
            return;
        }
        let Some(runtime) = runtime else { return };
        let tasks = self.clone();
        task::spawn_on(&runtime, async move {
            maintenance_timer::sleep(LEASE_CHECK_EVERY).await;
            tasks.update(|state| state.inbox.resume());
        });
    }
}

impl Inbox {
    pub(super) fn count_against(&mut self, budget: &Arc<QueueBudget>) {
        if self.budget.replace(Arc::clone(budget)).is_none() {
            budget.record(0, self.waiting_bytes);
        }
    }

    pub(super) fn take(&mut self, tasks: &Tasks) -> Option<TaskMessage> {
        while self.is_ready() {
            let sent = self.waiting.pop_front()?;
            self.set_bytes(self.waiting_bytes - sent.size());
            if sent.is_cancelled() {
                continue;
            }
            self.unanswered += 1;
            return Some(TaskMessage { sent, tasks: tasks.clone() });
        }
        None
    }

    pub(super) fn close(&mut self) {
        self.stage = Stage::Closed;
        self.waiting = VecDeque::new();
        self.set_bytes(0);
    }

    /// Returns whether a pause begins.
    fn put_back(&mut self, sent: Sent, may_pause: bool) -> bool {
        self.unanswered -= 1;
        if self.stage != Stage::Closed {
            self.set_bytes(self.waiting_bytes + sent.size());
            self.waiting.push_front(sent);
        }
        let pauses = may_pause && self.stage == Stage::Open;
        if pauses {
            self.stage = Stage::Paused;
        }
        pauses
    }

    pub(super) fn report_to(&mut self, owner: &SupervisedInstance) {
        owner.count_task_messages(self.reported_len, self.waiting.len());
        self.reported_len = self.waiting.len();
    }

    fn resume(&mut self) {
        if self.stage == Stage::Paused {
            self.stage = Stage::Open;
        }
    }

    fn set_bytes(&mut self, bytes: usize) {
        if let Some(budget) = &self.budget {
            budget.record(self.waiting_bytes, bytes);
            self.is_over_budget = bytes >= PAGE && !budget.admits(QueueStep::Receive, bytes, PAGE);
        }
        self.waiting_bytes = bytes;
    }

    fn has_capacity(&self) -> bool {
        self.waiting.len() < INBOX_LEN_MAX && self.waiting_bytes < INBOX_BYTES_MAX && !self.is_over_budget
    }

    pub(super) fn casts(&self) -> usize {
        self.waiting.iter().filter(|sent| sent.caller.is_none()).count()
    }

    pub(super) fn is_ready(&self) -> bool {
        self.stage == Stage::Open && !self.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.stage == Stage::Closed || (self.is_empty() && self.unanswered == 0)
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

fn owner_ended() -> CallError {
    runtime_rejection("this instance of the actor has ended; nothing changed; end the task")
}
