//! The [linked tasks](tumen_actors::tasks) of an active entity, and the backoff after they fail.

use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::clock::random_u64;
use tumen_actors::tasks::{NEWS_AT_ONCE, News, Spawner, Tasks};

use crate::handlers::activations::Activation;
use crate::partition::SLEEP_MAX;

/// Minimum interval between checks of whether an entity's tasks have finished.
const CHECK_AFTER_MIN: Duration = Duration::from_secs(1);

/// The ids of the entities whose tasks have sent a message or exited.
pub(crate) type Woken = Arc<Mutex<Vec<Arc<str>>>>;

/// The tasks of an active entity. Dropping this aborts them.
pub(crate) struct EntityTasks {
    pub(crate) tasks: Tasks,
    pub(crate) waker: Waker,
    /// Number of consecutive messages from tasks since other messages last had a turn.
    pub(crate) in_row: usize,
    /// Number of restarts in a row.
    pub(crate) failures: u32,
    pub(crate) since: Instant,
    /// Set from a failure until the entity has an object again.
    pub(crate) restart_at: Option<Instant>,
}

pub(crate) struct EntityWaker {
    pub(crate) id: Arc<str>,
    pub(crate) woken: Woken,
    pub(crate) host: Waker,
}

impl Activation {
    /// The spawner for a new object.
    pub(crate) fn spawner(&self) -> Spawner {
        self.tasks.as_ref().map(|linked| Spawner::of(linked.tasks.clone())).unwrap_or_default()
    }

    /// Time at which the host looks at the entity again, if tasks or streams keep it active.
    pub(crate) fn next_task_check(&self, now: Instant) -> Option<Instant> {
        let is_busy = self.stop.is_none() && self.tasks.as_ref()?.tasks.is_in_use();
        let pause = self.kind.idle_after.clamp(CHECK_AFTER_MIN, SLEEP_MAX);
        self.restart_at().or(is_busy.then_some(now + pause))
    }

    pub(crate) fn restart_at(&self) -> Option<Instant> {
        if self.stop.is_some() {
            return None;
        }
        self.tasks.as_ref()?.restart_at
    }

    /// Handles an operator's restart of the entity. The restart completes at the entity's next turn, because a handler
    /// may still be running.
    pub(crate) fn interrupt_tasks(&mut self) {
        if let Some(linked) = self.tasks.as_mut().filter(|it| it.tasks.is_in_use() || it.restart_at.is_some())
        {
            linked.failures = 0;
            linked.tasks.restart();
        }
    }

    pub(crate) fn postpone_restart(&mut self, now: Instant) {
        if let Some(linked) = &mut self.tasks {
            linked.failures = linked.failures.saturating_add(1);
            linked.restart_at = Some(now + self.kind.supervision.pause(linked.failures, random_u64()));
        }
    }
}

impl EntityTasks {
    pub(crate) fn take_news(&mut self) -> Option<News> {
        if !self.tasks.has_news() {
            return None;
        }
        // Yield, because a task that sends continuously would otherwise starve the entity's calls and sent messages.
        if self.in_row == NEWS_AT_ONCE {
            self.in_row = 0;
            self.waker.wake_by_ref();
            return None;
        }
        self.in_row += 1;
        self.tasks.take_news()
    }
}

impl Drop for EntityTasks {
    fn drop(&mut self) {
        self.tasks.end();
    }
}

impl Wake for EntityWaker {
    fn wake(self: Arc<Self>) {
        // The id comes first, so that the host finds it when it wakes.
        self.woken.lock().push(Arc::clone(&self.id));
        self.host.wake_by_ref();
    }
}
