//! The tasks of all workers and entities of one partition. They finish while the partition still serves.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::{StateAndSignals, Tasks};
use crate::task;

#[derive(Debug, Default)]
pub(crate) struct TaskGroup(Mutex<Vec<Entry>>);

#[derive(Clone, Debug)]
struct Entry {
    tasks: Weak<StateAndSignals>,
    stop_limit: Duration,
}

impl TaskGroup {
    pub(crate) fn add(&self, tasks: &Tasks, stop_limit: Duration) {
        let mut entries = self.0.lock();
        if entries.len() == entries.capacity() {
            entries.retain(|entry| entry.tasks.strong_count() > 0);
            // Otherwise a list that stays nearly full is searched at each call.
            let len = entries.len();
            entries.reserve(len);
        }
        entries.push(Entry { tasks: Arc::downgrade(&tasks.0), stop_limit });
    }

    /// See [`Tasks::finish`]. An owner without tasks notices nothing.
    pub(crate) async fn finish(&self) {
        let entries = self.0.lock().clone();
        task::join_all(entries.into_iter().map(Entry::finish)).await;
    }

    /// See [`Tasks::close`].
    pub(crate) fn close(&self) {
        self.all().iter().for_each(Tasks::close);
    }

    /// Ends the wait of [`Self::finish`].
    pub(crate) fn close_finishing(&self) {
        self.all().iter().filter(|tasks| tasks.signal().is_stopping()).for_each(Tasks::close);
    }

    fn all(&self) -> Vec<Tasks> {
        self.0.lock().iter().filter_map(|entry| entry.tasks.upgrade().map(Tasks)).collect()
    }
}

impl Entry {
    async fn finish(self) {
        if let Some(tasks) = self.tasks.upgrade().map(Tasks).filter(|tasks| !tasks.is_idle()) {
            tasks.finish(self.stop_limit).await;
        }
    }
}
