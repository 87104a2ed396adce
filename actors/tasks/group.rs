//! The tasks of all workers and entities of one partition. They finish while the partition still serves.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{MoveDelay, StateAndSignals, Tasks};
use crate::supervision::{Reported, StopSignal};
use crate::task;

/// The tasks of all workers and entities of one partition.
#[derive(Debug, Default)]
pub struct TaskGroup {
    entries: Mutex<Vec<Entry>>,
    stopping_since: OnceLock<Instant>,
    signal: StopSignal,
}

#[derive(Clone, Debug)]
struct Entry {
    tasks: Weak<StateAndSignals>,
    stop_limit: Duration,
}

impl TaskGroup {
    /// Adds the tasks of one instance, which get `stop_limit` to finish when the partition moves.
    pub fn add(&self, tasks: &Tasks, stop_limit: Duration) {
        let mut entries = self.entries.lock();
        if entries.len() == entries.capacity() {
            entries.retain(|entry| entry.tasks.strong_count() > 0);
            // Reserve spare capacity, or else a list that stays nearly full would be searched on each call.
            let len = entries.len();
            entries.reserve(len);
        }
        entries.push(Entry { tasks: Arc::downgrade(&tasks.0), stop_limit });
        drop(entries);

        if self.stopping_since.get().is_some() {
            tasks.begin_stop();
        }
    }

    /// Raised at the first step of the partition's stop, before the signals of its workers.
    pub fn signal(&self) -> StopSignal {
        self.signal.clone()
    }

    /// See [`Tasks::finish_within`]. An owner without tasks only loses its streams. Later tasks begin with their signal raised, and a
    /// further call waits for them.
    pub(crate) async fn finish(&self) {
        self.signal.request();
        let spent = self.stopping_since.get_or_init(Instant::now).elapsed();
        let entries = self.entries.lock().clone();
        task::join_all(entries.into_iter().map(|entry| entry.finish(spent))).await;
    }

    /// Returns the strongest of the reasons in [`Tasks::move_delay`].
    pub(crate) fn move_delay(&self) -> Option<MoveDelay> {
        self.all().iter().filter_map(Tasks::move_delay).max()
    }

    /// See [`Tasks::report_move_delay`].
    pub(crate) fn report_move_delays(&self) -> Vec<Reported> {
        self.all().iter().filter_map(Tasks::report_move_delay).collect()
    }

    /// See [`Tasks::close`].
    pub(crate) fn close(&self) {
        self.all().iter().for_each(Tasks::close);
    }

    /// Interrupts the wait in [`Self::finish`].
    pub(crate) fn close_finishing(&self) {
        self.all().iter().filter(|tasks| tasks.signal().is_stopping()).for_each(Tasks::close);
    }

    fn all(&self) -> Vec<Tasks> {
        self.entries.lock().iter().filter_map(|entry| entry.tasks.upgrade().map(Tasks)).collect()
    }
}

impl Entry {
    async fn finish(self, spent: Duration) {
        let Some(tasks) = self.tasks.upgrade().map(Tasks) else { return };
        tasks.begin_stop();
        if tasks.is_idle() {
            return;
        }

        // The first tasks and then the handlers may take this long, and later tasks don't prolong that.
        let half = self.stop_limit / 2;
        let left = self.stop_limit.saturating_add(half).saturating_sub(spent);
        tasks.finish_within(half.min(left)).await;
    }
}
