//! Keeps the tables of a node within its memory budget and on little disk.
//!
//! ```text
//!  buffers and logs exceed their share ─▶ checkpoints, the largest first ─ they lag ─▶ writes wait
//!  a table has many runs, or much garbage ─▶ merge ─▶ the next state snapshot lets the old files go
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::ids::PartitionId;
use tumen_core::sorting::SharedSort;
use tumen_core::storage::Pressure;

use super::Disk;
use crate::maintenance_timer;
use crate::replication::capacity_guard::CapacityGuard;
use crate::replication::replica::{LocalReplica, TableUsage};
use crate::replication::replica_table::ReplicaTable;
use crate::store::StoreError;
use crate::table::{Merge, TableError};

/// Longest and shortest time between two rounds. Without the pause, each fsync of the journal would start one.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// Time after which any write reaches a table's files, so that the space that it frees is found. With many tables, each gets
/// `SAVED_EACH` if that is longer.
const SAVED_WITHIN: Duration = Duration::from_secs(8);
const SAVED_EACH: Duration = Duration::from_millis(100);
/// Both are prolonged by a second for this many bytes of the state snapshot that is written with it.
const STATE_LEN_PER_SECOND: u64 = 1 << 20;
/// A log that exceeds its state by this many bytes is trimmed within the same time.
const LONG_LOG_LEN: u64 = 64 << 10;
/// Time without a checkpoint after which a table counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(3);
/// Length in bytes up to which a merge is small. One task takes only those, so that they never wait for a large one.
pub(in super::super) const SMALL_MERGE_LEN: u64 = 32 << 20;
/// Number of a table's runs at which writes wait for merges, because a lookup may have to search every run.
const RUNS_MAX: usize = 32;

impl TableUsage {
    /// The memory that a checkpoint would free. A log may be as long as the state snapshot that would replace it.
    fn freeable(&self, may_begin_files: bool) -> u64 {
        let is_movable = self.table.runs.is_some() || may_begin_files;
        self.log_len.saturating_sub(self.state_len) + if is_movable { self.table.buffered } else { 0 }
    }
}

/// The number of a table's checkpoints, and the time at which it was first seen.
struct LastCheckpoint {
    number: u64,
    seen_at: Instant,
}

/// Decides when the tables of a node get checkpoints and merges.
pub(in crate::replication) struct TableMaintenance<'a> {
    disk: &'a Disk,
    replicas: &'a ReplicaTable,
    capacity: &'a CapacityGuard,
}

impl<'a> TableMaintenance<'a> {
    pub(in crate::replication) const fn new(
        disk: &'a Disk,
        replicas: &'a ReplicaTable,
        capacity: &'a CapacityGuard,
    ) -> Self {
        Self { disk, replicas, capacity }
    }

    /// Requests checkpoints for as long as the node runs.
    pub(in super::super) async fn run_checkpoints(&self) {
        let budget = self.capacity.budget();
        let mut inherited = u64::MAX;
        let mut unsaved_since = SortedMap::new();

        loop {
            maintenance_timer::timeout(ROUND_EVERY, self.disk.checkpoint_wake.notified()).await;

            let begun = Instant::now();
            let first_lens = self.capacity.lens_for_first_files(self.replicas.len());
            let with_usage = |replica: &Arc<LocalReplica>| {
                let usage = replica.table_usage()?;
                Some((usage.freeable(first_lens.contains(&usage.table.buffered)), usage, Arc::clone(replica)))
            };
            let mut all: Vec<_> = self.replicas.all().iter().filter_map(with_usage).collect();

            let unsaved: u64 = all.iter().map(|(freeable, ..)| freeable).sum();
            // Data from before the files moves into them without holding up the writes.
            inherited = inherited.min(unsaved.saturating_sub(budget.unsaved()));
            let mut pressure = budget.pressure(unsaved.saturating_sub(inherited));
            if all.iter().any(|(_, usage, _)| usage.table.runs >= Some(RUNS_MAX)) {
                pressure = pressure.max(Pressure::High);
            }
            self.capacity.write_gate().set_pressure(pressure);

            // Tables that are too small for files have the same share of the budget.
            let tables = all.iter().map(|(_, usage, _)| usage.table);
            let small = tables.filter(|table| table.runs.is_none() && table.buffered < *first_lens.start());
            let waiting_max =
                budget.unsaved() - small.map(|table| table.buffered).sum::<u64>().min(budget.unsaved() / 2);

            all.retain(|(_, usage, _)| !usage.is_writing);
            all.shared_sort_by_key(|(freeable, ..)| std::cmp::Reverse(*freeable));
            let mut waiting: u64 = all.iter().map(|(freeable, ..)| freeable).sum();
            let saved_within = SAVED_WITHIN.max(SAVED_EACH * all.len() as u32);
            let mut still_unsaved = SortedMap::new();

            for (freeable, usage, replica) in all {
                let within = self.save_within(&replica, &usage, saved_within);
                let since =
                    unsaved_since.get(&replica.partition).copied().unwrap_or_else(maintenance_timer::now);
                let is_due = within.is_some_and(|within| since + within <= maintenance_timer::now());
                if (is_due || waiting > waiting_max) && replica.request_state_write() {
                    waiting -= freeable;
                    self.disk.queue_state_write(&replica);
                } else if within.is_some() {
                    still_unsaved.insert(replica.partition, since);
                }
            }
            unsaved_since = still_unsaved;

            // With many thousands of replicas, this takes at most a tenth of the time.
            maintenance_timer::sleep(ROUND_PAUSE.max(9 * begun.elapsed())).await;
        }
    }

    /// The time within which a replica's state has to be written for the sake of its files or its log. `None`: never.
    fn save_within(&self, replica: &LocalReplica, usage: &TableUsage, usual: Duration) -> Option<Duration> {
        let for_state = Duration::from_secs(usage.state_len / STATE_LEN_PER_SECOND);
        let is_named = || {
            self.disk.named_files.newest(replica.partition).is_some_and(|it| replica.table().has_only(&it))
        };
        let has_long_log = !usage.is_partial && usage.log_len >= usage.state_len + LONG_LOG_LEN;
        match usage.table.runs {
            None => (usage.table.is_large() || has_long_log).then_some(usual + for_state),
            // The store still holds the files that a merge has replaced.
            Some(_) if !is_named() => {
                Some(if self.capacity.is_disk_short() { Duration::ZERO } else { ROUND_EVERY } + for_state)
            }
            Some(_) if usage.table.buffered == 0 && !has_long_log => None,
            Some(_) => Some(if self.capacity.is_disk_short() { ROUND_EVERY } else { usual } + for_state),
        }
    }

    /// Merges runs, each time at most `len_max` bytes. Returns only if the disk fails.
    pub(in super::super) async fn run_merges(&self, len_max: u64) -> StoreError {
        let mut last_checkpoints = SortedMap::new();
        loop {
            let Some((partition, merge)) = self.next_merge(len_max, &mut last_checkpoints) else {
                maintenance_timer::timeout(ROUND_EVERY, self.disk.merge_wake.notified()).await;
                continue;
            };
            let len = merge.input_len();
            let begun = Instant::now();
            match self.disk.files.write(move || merge.run()).await {
                Ok(()) => tracing::debug!(%partition, len, took = ?begun.elapsed(), "runs of a table merged"),
                Err(TableError::Failed(reason)) => return self.disk.failure_of(reason),
                Err(error) => {
                    tracing::warn!(%partition, %error, "runs of a table not merged, retrying");
                    maintenance_timer::sleep(ROUND_EVERY).await;
                }
            }
            self.disk.checkpoint_wake.notify_one();
            if self.capacity.is_disk_short() {
                // The next merge needs a measurement that has seen this one.
                maintenance_timer::sleep(2 * tumen_core::cluster::replication::capacity::CHECK_EVERY).await;
            }
        }
    }

    /// Begins a merge, if possible in the table with the most runs.
    fn next_merge(
        &self,
        len_max: u64,
        last_checkpoints: &mut SortedMap<PartitionId, LastCheckpoint>,
    ) -> Option<(PartitionId, Merge)> {
        let with_files = |replica: &Arc<LocalReplica>| {
            let table = replica.table();
            let sizes = table.sizes();
            (sizes.runs? > 0).then_some((sizes, replica.partition, table))
        };
        let mut tables: Vec<_> = self.replicas.all().iter().filter_map(with_files).collect();
        tables.shared_sort_by_key(|(sizes, ..)| std::cmp::Reverse(sizes.runs));

        let is_short = self.capacity.is_disk_short();
        let now = maintenance_timer::now();
        if is_short && len_max <= SMALL_MERGE_LEN && self.capacity.capacity_for_files() < 2 * SMALL_MERGE_LEN
        {
            // Two concurrent merges could use up the space that the journal needs.
            return None;
        }
        // The other merge task may need space too.
        let len_max =
            len_max.min(self.capacity.capacity_for_files() / if len_max > SMALL_MERGE_LEN { 1 } else { 2 });

        tables.into_iter().find_map(|(sizes, partition, table)| {
            let checkpoints = table.read().checkpoints();
            let last = last_checkpoints
                .entry(partition)
                .or_insert(LastCheckpoint { number: checkpoints, seen_at: now });
            if last.number != checkpoints {
                *last = LastCheckpoint { number: checkpoints, seen_at: now };
            }
            let is_idle = sizes.buffered == 0 && now >= last.seen_at + IDLE_AFTER;
            Some((partition, table.begin_merge(is_short || is_idle, len_max)?))
        })
    }
}
