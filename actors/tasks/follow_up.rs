//! The future that a task runs after its present one.
//!
//! A task that has just found nothing left to do still counts as running. A handler that adds work at that moment can't
//! know whether the task will see it, so it leaves a follow-up. The task takes that follow-up or closes the slot in one
//! step, so no wake-up is lost.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::supervision::Failure;

pub(super) type TaskFuture = BoxFuture<'static, Result<(), Failure>>;

/// Belongs to the tokio task, so that the application's future is never dropped under the lock of all tasks.
#[derive(Default)]
pub(super) struct FollowUp(Mutex<Slot>);

#[derive(Default)]
struct Slot {
    next: Option<TaskFuture>,
    is_closed: bool,
}

impl FollowUp {
    /// Replaces an earlier follow-up, and returns that one. Fails if the task has already exited.
    pub(super) fn set(&self, future: TaskFuture) -> Result<Option<TaskFuture>, TaskFuture> {
        let mut slot = self.0.lock();
        if slot.is_closed { Err(future) } else { Ok(slot.next.replace(future)) }
    }

    pub(super) fn take_or_close(&self) -> Option<TaskFuture> {
        let mut slot = self.0.lock();
        slot.is_closed = slot.next.is_none();
        slot.next.take()
    }
}
