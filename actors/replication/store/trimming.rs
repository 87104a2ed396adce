//! Begins further segments, and frees the segments and states that no replica needs.
//!
//! ```text
//!  too many bytes? old logs are rewritten ─▶ note what is needed ─▶ fsync ─▶ manifest ─▶ next segment, old ones removed
//! ```
//!
//! The conversion of a directory from format 1 or 2 is the same: it rewrites each log that is in no segment yet, and its manifest
//! commits together with the deletion of the logs in `copies.redb`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::journal::segments::Manifest;
use super::{Disk, records};
use crate::maintenance_timer;
use crate::replication::replica::{DiskState, LocalReplica};
use crate::replication::replica_table::ReplicaTable;
use crate::store::{Batch, StoreError};
use tumen_storage::migrations::run_files;

/// Interval between two rounds, unless a segment is full earlier.
const TRIM_EVERY: Duration = Duration::from_secs(1);
/// Length in bytes from which a log is never rewritten, because its record could be too long.
const RECORD_LEN_MAX: u64 = 1 << 30;
/// Length in bytes from which a segment is full on the smallest disk.
const SEGMENT_LEN_MIN: u64 = 512 << 10;

/// The journal is quiet if it grows by fewer bytes between two rounds.
const QUIET_LEN: u64 = 64 << 10;

/// Sizes in bytes.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Length from which a segment is full.
    pub(super) segment_len: u64,
    /// The segments may have this size, plus twice the bytes that it takes to free all of them. So freeing at most
    /// doubles the written bytes.
    pub(super) spare_len: u64,
    /// A longer log is trimmed by a state snapshot instead of being rewritten, because the journal waits during a
    /// rewrite.
    pub(super) rewrite_len: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { segment_len: 8 << 20, spare_len: 32 << 20, rewrite_len: 8 << 20 }
    }
}

/// State between two rounds.
pub(super) struct Trimming {
    /// The manifest that the store has.
    pub(super) manifest: Manifest,
    /// The replicas have to leave the segments before this one, because one of them is damaged or is being purged.
    pub(super) intact_from: u64,
}

impl Disk {
    /// Records the number of bytes that the node may use of its disk.
    pub(in super::super) fn set_capacity(&self, capacity: u64) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    /// The limits, scaled down for a small disk.
    pub(super) fn limits(&self) -> Limits {
        let segment_len =
            self.limits.segment_len.min((self.capacity.load(Ordering::Relaxed) / 64).max(SEGMENT_LEN_MIN));
        Limits { segment_len, spare_len: self.limits.spare_len.min(4 * segment_len), ..self.limits }
    }

    /// Number of bytes of replaced states that may wait for their deletion.
    pub(in super::super) fn replaced_len_max(&self) -> u64 {
        self.limits().segment_len
    }

    /// Size of all segments in bytes.
    pub(in super::super) fn segments_len(&self) -> u64 {
        self.journal.segment_lens().values().sum()
    }

    /// Runs one round. `replicas` returns all replicas of the node.
    pub(super) async fn trim(
        &self,
        replicas: impl FnOnce() -> Arc<[Arc<LocalReplica>]>,
    ) -> Result<(), StoreError> {
        self.trim_to(self.limits().spare_len, replicas).await?;
        self.remove_unused_files().await;
        Ok(())
    }

    /// As [`Self::trim`], with this in place of [`Limits::spare_len`].
    async fn trim_to(
        &self,
        spare_len: u64,
        replicas: impl FnOnce() -> Arc<[Arc<LocalReplica>]>,
    ) -> Result<(), StoreError> {
        let mut trimming = self.trimming.lock().await;
        let Trimming { manifest: stored, intact_from } = &mut *trimming;

        // A replica that is created after this line writes only to the present segment.
        let replicas = replicas();
        // No log can leave the present segment. If that is damaged, this round begins another, and the next moves them.
        self.leave_old_segments(&replicas, spare_len, stored.last.min(*intact_from)).await?;

        let mut stale = self.with_queue(|queue| std::mem::take(&mut queue.deleted));
        let machine_boot = self.journal.machine_boot.clone();
        let mut next = Manifest { first: stored.last, machine_boot, is_migrating: false, ..*stored };
        for replica in replicas.iter() {
            next.first = next.first.min(replica.disk_usage().oldest_segment.unwrap_or(u64::MAX));
            let states = replica.with_disk_state(DiskState::take_stale_states).unwrap_or_default();
            stale.extend(states.into_iter().map(|number| (replica.partition, number..=number)));
        }

        let mut batch = Batch::new();
        for (partition, numbers) in &stale {
            batch = records::delete_states(*partition, numbers.clone(), batch);
        }

        // After a failure replicas write nothing, so a log may be in no segment.
        self.failed().cloned().map_or(Ok(()), Err)?;
        // The records that make segments and states needless must reach the disk first.
        if self.journal.needs_sync() {
            self.journal.run(|journal| journal.sync()).await?;
        }
        next.records = self.journal.synced();

        let mut file = None;
        if self.journal.present_len() >= self.limits().segment_len || next.last < *intact_from {
            let number = next.last + 1;
            // The file must exist before the manifest names it, or a start after a crash takes it for lost.
            file = self.journal.run(move |journal| journal.prepare_segment(number)).await?;
            next.last += u64::from(file.is_some());
        }

        if next == *stored && batch.is_empty() {
            return Ok(());
        }
        if stored.is_migrating {
            batch = self.store.put_journal_position(None, records::delete_all_logs(batch));
        }
        self.store.write(next.put(batch)).await?;
        // Until that write has finished, a restart may find these states, so their files are released only now (T2).
        stale.into_iter().for_each(|(partition, numbers)| self.named_files.release(partition, numbers));

        let previous = std::mem::replace(stored, next);
        let first = stored.first;
        if let Some(file) = file {
            self.journal.continue_in(stored, file).map_err(|error| self.journal.error(&error))?;
        }

        if first == previous.first && !previous.is_migrating {
            return Ok(());
        }
        // Files go only after the manifest has dropped them. Otherwise a start after a crash finds a gap (K1).
        let freeing = self.journal.run(move |journal| {
            journal.free_before(first);
            if previous.is_migrating {
                run_files::remove_all(&journal.dir);
            }
            Ok(())
        });
        freeing.await
    }

    /// Makes the replicas leave the oldest segments, as far as all segments together are too large, and all
    /// segments before `first_min`.
    async fn leave_old_segments(
        &self,
        replicas: &[Arc<LocalReplica>],
        spare_len: u64,
        first_min: u64,
    ) -> Result<(), StoreError> {
        let usages: Vec<_> = replicas.iter().map(|replica| replica.disk_usage()).collect();
        let is_long = |log_len: u64| log_len > self.limits().rewrite_len;
        let costs = usages.iter().map(|it| it.log_len + if is_long(it.log_len) { it.state_len } else { 0 });
        let mut capacity = spare_len + 2 * costs.sum::<u64>();

        let mut lens = self.journal.segment_lens().into_iter().rev();
        let mut first = lens.next().map_or(0, |(present, _)| present);
        for (number, len) in lens {
            let Some(left) = capacity.checked_sub(len) else { break };
            first = number;
            capacity = left;
        }

        for (replica, usage) in replicas.iter().zip(usages) {
            match usage.oldest_segment {
                Some(oldest) if oldest >= first.max(first_min) => {}
                Some(_) if is_long(usage.log_len) && usage.can_trim_log => {
                    if replica.request_state_write() {
                        self.queue_state_write(replica);
                    }
                }
                Some(_) if usage.log_len > RECORD_LEN_MAX => {}
                Some(_) | None => {
                    let rewritten = Arc::clone(replica);
                    self.journal
                        .run(move |journal| journal.write_with(|to| rewritten.rewrite_log(to)))
                        .await?;
                    // The batch confirms the write to the replica, whose responses may be waiting for it.
                    self.queue_write(replica, false);
                }
            }
        }
        Ok(())
    }

    /// Deletes the states that later ones have replaced. `frees_segments`: the journal keeps no spare segments either.
    pub(in super::super) async fn free_space(
        &self,
        replicas: &ReplicaTable,
        frees_segments: bool,
    ) -> Result<(), StoreError> {
        // A state is replaced once the journal names the next one.
        let all = replicas.all();
        let write_early = move |to: &mut _| all.iter().for_each(|replica| replica.write_early(to));
        self.journal.run(|journal| journal.write_with(write_early)).await?;
        self.trim_to(if frees_segments { 0 } else { self.limits().spare_len }, || replicas.all()).await?;
        self.remove_unused_files().await;
        Ok(())
    }

    /// Trims the segments for as long as the node runs. A round is never interrupted.
    pub(in super::super) async fn run_trimming(
        &self,
        replicas: &ReplicaTable,
        stopping: &CancellationToken,
    ) -> Result<(), StoreError> {
        let due = || maintenance_timer::timeout(TRIM_EVERY, self.trim_wake.notified());
        let mut last_len = 0;
        while stopping.run_until_cancelled(due()).await.is_some() {
            // Spare segments save work under load. Without load, they only take up space and prolong a restart.
            let is_quiet = self.journal.present_len().abs_diff(last_len) < QUIET_LEN;
            let spare_len = if is_quiet { 0 } else { self.limits().spare_len };
            self.trim_to(spare_len, || replicas.all()).await?;
            last_len = self.journal.present_len();
            self.remove_unused_files().await;
        }
        Ok(())
    }
}
