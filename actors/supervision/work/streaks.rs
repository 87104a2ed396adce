//! Keeps the [`StreakTable`] of each sort of work and kind, and exchanges the tables' changes with the other nodes.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_core::SortedMap;
use tumen_core::ids::NodeName;
use tumen_core::supervision::{FailingWork, Sharing, StreakTable, StreakUpdate, Work, WorkStreak};

use super::{WorkOutcome, WorkRun};
use crate::clock::Clock;
use crate::supervision::StopSignal;

/// Number of tables from which the reports of other nodes add no further one.
const TABLES_MAX: usize = 4096;

/// The streaks of failures that one node knows.
pub(crate) struct Streaks {
    clock: Clock,
    node: Arc<OnceLock<NodeName>>,
    tables: Mutex<SortedMap<(Work, String), Arc<KindStreaks>>>,
}

/// The streaks of one sort of work and one kind.
pub(super) struct KindStreaks {
    work: Work,
    kind: String,
    clock: Clock,
    node: Arc<OnceLock<NodeName>>,
    /// Lets a success skip the lock. It changes only under that lock.
    awaits_success: AtomicBool,
    table: Mutex<StreakTable<StopSignal>>,
    /// For tasks, the restarts of their owners.
    restarts: Option<Arc<Self>>,
}

/// A change for the other nodes. They decode this type, so its fields never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KindUpdate {
    work: Work,
    kind: String,
    update: StreakUpdate,
}

impl Streaks {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, node: Arc::default(), tables: Mutex::default() }
    }

    /// Sets the name under which this node's failures are reported.
    pub(crate) fn name_node(&self, node: NodeName) {
        self.node.get_or_init(|| node);
    }

    pub(super) fn of(&self, work: Work, kind: &str) -> Arc<KindStreaks> {
        let restarts = (work == Work::Task).then(|| self.of(Work::Restart, kind));
        let new = || {
            Arc::new(KindStreaks {
                work,
                kind: kind.to_owned(),
                clock: self.clock,
                node: Arc::clone(&self.node),
                awaits_success: AtomicBool::new(false),
                table: Mutex::default(),
                restarts,
            })
        };
        Arc::clone(self.tables.lock().entry((work, kind.to_owned())).or_insert_with(new))
    }

    /// Takes a change that another node has reported.
    pub(crate) fn handle_update(&self, KindUpdate { work, kind, update }: KindUpdate) {
        let tables = self.tables.lock();
        if tables.len() >= TABLES_MAX && !tables.contains_key(&(work, kind.clone())) {
            return;
        }
        drop(tables);

        let streaks = self.of(work, &kind);
        let mut table = streaks.table.lock();
        table.handle_update(self.clock.now(), update);
        streaks.awaits_success.store(true, Relaxed);
    }

    /// Returns up to `limit` changes for the other nodes. With `has_new_node`, all streaks count as changed.
    pub(crate) fn take_updates(&self, has_new_node: bool, limit: usize) -> Vec<KindUpdate> {
        let mut updates = Vec::new();
        for streaks in self.tables.lock().values() {
            let mut table = streaks.table.lock();
            if has_new_node {
                table.announce_all();
            }
            for update in table.take_updates(self.clock.now(), limit - updates.len()) {
                updates.push(KindUpdate { work: streaks.work, kind: streaks.kind.clone(), update });
            }
        }
        updates
    }

    /// Returns the work that keeps failing, among the streaks with this sharing.
    pub(crate) fn failing(&self, sharing: Sharing) -> Vec<FailingWork> {
        let now = self.clock.now();
        let tables = self.tables.lock();
        let mut all = Vec::new();
        for streaks in tables.values() {
            let mut table = streaks.table.lock();
            table.expire(now, StopSignal::is_stopping);
            streaks.awaits_success.store(table.awaits_success(), Relaxed);
            let mut failing = table.failing(now, &streaks.kind, sharing);
            drop(table);

            // A task that fails restarts its actor. Only the task's own streak knows whether it makes progress in between.
            if streaks.work == Work::Restart && !failing.is_empty() {
                let tasks = tables.get(&(Work::Task, streaks.kind.clone()));
                let has_failed_tasks = tasks.is_some_and(|tasks| !tasks.table.lock().is_empty());
                failing.iter_mut().for_each(|it| it.is_intermittent |= has_failed_tasks);
            }
            all.extend(failing);
        }
        all
    }
}

impl KindStreaks {
    #[inline]
    pub(super) fn record(&self, run: WorkRun<'_>, outcome: &WorkOutcome) {
        match outcome {
            WorkOutcome::Failed(error) => self.record_failure(run, error),
            // Rejected work has run to completion, so it no longer counts as failing.
            WorkOutcome::Succeeded | WorkOutcome::Rejected(_) if self.awaits_success.load(Relaxed) => {
                self.record_success(run);
            }
            WorkOutcome::Succeeded | WorkOutcome::Rejected(_) => {}
        }
    }

    #[cold]
    fn record_success(&self, run: WorkRun<'_>) {
        let now = self.clock.now();
        let has_recovered = self.table.lock().record_success(now, run.method, run.unit());
        // Each failure of the task has restarted its owner, so the owner has recovered too.
        if has_recovered && let Some(restarts) = &self.restarts {
            restarts.table.lock().record_success(now, "", run.unit());
        }
    }

    #[cold]
    fn record_failure(&self, run: WorkRun<'_>, error: &str) {
        // The schedule of a child stores its failures.
        if run.work == Work::Schedule && !run.is_of_entity {
            return;
        }

        let now = self.clock.now();
        let sharing = if run.is_of_entity { Sharing::Local } else { Sharing::Cluster };
        let new = WorkStreak::new(run.work, run.recovery, now);
        let mut table = self.table.lock();
        if let Some(streak) =
            table.record_failure(now, run.method, run.unit(), sharing, run.host.cloned(), new)
        {
            streak.handle_failure(now, run.key, error, self.node.get().map(NodeName::as_str));
            self.awaits_success.store(true, Relaxed);
        }
    }
}
