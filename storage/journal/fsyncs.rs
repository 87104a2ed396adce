//! The journal's fsyncs. Two can be in flight, so that on a slow disk a write doesn't have to wait for the running fsync
//! before its own begins.
//!
//! ```text
//!  append 1 ─ fsync of one opened file ───────▶ 1 is durable
//!         append 2 ─ fsync of the other one ──────────▶ 2 is durable, once the first has succeeded too
//! ```
//!
//! Linux reports an error once for each opened file. If two fsyncs shared one, either could take the other's error (K7).

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::segments::failed_sync;
use super::{Journal, JournalWriter, Journaled};
use crate::store::{COMMIT_DURATIONS, DataDir, DataFile};

/// On a faster disk, a second fsync costs more CPU time than it saves in waiting.
const SLOW_FROM: Duration = Duration::from_millis(2);
/// A disk counts as slow after this many slow fsyncs in a row.
const SLOW_COUNT: u32 = 4;

/// The writer's state for fsyncs.
pub(super) struct Fsyncs {
    begun: u64,
    ended: u64,
    /// Number of records that the last one covers.
    count: u64,
}

impl Fsyncs {
    pub(super) const fn after(records: u64) -> Self {
        Self { begun: 0, ended: 0, count: records }
    }
}

/// An fsync that has begun.
struct Fsync {
    number: u64,
    /// Number of records that are durable after it. Replicas keep appending meanwhile.
    count: u64,
    /// The previous segment and the present one. Neither if an earlier fsync covers all records.
    files: [Option<Arc<DataFile>>; 2],
}

impl Fsync {
    fn run(&self) -> io::Result<()> {
        self.files.iter().flatten().try_for_each(|file| file.sync())
    }
}

impl<R: Journaled> Journal<R> {
    /// Waits until the disk has all records.
    pub fn sync(&self) -> io::Result<()> {
        let fsync = self.begin_fsync()?;

        let begun = Instant::now();
        let result = fsync.run();
        if fsync.files[1].is_some() {
            self.record_duration(begun.elapsed());
        }
        self.end_fsync(&fsync, result)
    }

    /// Returns whether a second fsync should begin while one is in flight.
    pub fn is_slow(&self) -> bool {
        match &self.dir {
            DataDir::Real(_) => self.slow_count.load(Ordering::Relaxed) >= SLOW_COUNT,
            DataDir::Simulated(disk) => disk.write_time() >= SLOW_FROM,
        }
    }

    fn begin_fsync(&self) -> io::Result<Fsync> {
        let mut writer = self.writer.lock();
        self.fsync_ended.wait_while(&mut writer, |writer| !writer.may_begin_fsync());
        writer.write()?;

        let number = writer.fsyncs.begun;
        let mut files = [writer.segments.unsynced.take(), None];
        if writer.count > writer.fsyncs.count || files[0].is_some() {
            writer.prepare_fsync();
            // Two fsyncs in flight have consecutive numbers.
            let second_file = writer.segments.second_file.as_ref().filter(|_| number % 2 == 1);
            files[1] = Some(Arc::clone(second_file.unwrap_or(&writer.file)));
        }
        writer.fsyncs.begun += 1;
        writer.fsyncs.count = writer.count;
        Ok(Fsync { number, count: writer.count, files })
    }

    fn end_fsync(&self, fsync: &Fsync, result: io::Result<()>) -> io::Result<()> {
        let mut writer = self.writer.lock();
        // The effect of a failed fsync is unknown, and another one would hide that.
        if result.is_err() {
            writer.is_broken = true;
            failed_sync(&self.dir).set();
        }

        // The earlier fsync may cover the previous segment, and may still fail.
        self.fsync_ended.wait_while(&mut writer, |writer| writer.fsyncs.ended < fsync.number);
        writer.fsyncs.ended += 1;
        self.fsync_ended.notify_all();
        result?;
        // Nothing is acknowledged after a failure, and nothing may follow the torn bytes of a failed append.
        writer.check_intact()?;
        if fsync.files[1].is_none() {
            return Ok(());
        }

        // The mark comes before anybody can learn that these records are durable (K5).
        writer.end_mark.mark_synced(fsync.count);
        self.synced.store(fsync.count, Ordering::SeqCst);
        let stamp = writer.synced_stamp(fsync.count);
        writer.append(&stamp)
    }

    fn record_duration(&self, duration: Duration) {
        COMMIT_DURATIONS.record(duration);
        let count = self.slow_count.load(Ordering::Relaxed).saturating_add(1);
        self.slow_count.store(if duration >= SLOW_FROM { count } else { 0 }, Ordering::Relaxed);
    }
}

impl JournalWriter {
    /// An fsync needs files that no other one is using.
    const fn may_begin_fsync(&self) -> bool {
        let has_own_files = self.segments.second_file.is_some() && self.segments.unsynced.is_none();
        self.fsyncs.begun - self.fsyncs.ended <= if has_own_files { 1 } else { 0 }
    }
}

#[cfg(test)]
mod tests;
