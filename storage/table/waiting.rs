//! Decides where a read waits for the disk: on a reader thread, on the caller's, or nowhere.
//!
//! ```text
//!  fetch ─▶ on this thread, from the caches ─ a block is missing ─▶ again, on a reader thread
//! ```

use std::cell::Cell;
use std::sync::Arc;

use super::Table;
use super::error::TableError;

thread_local! {
    /// True while the caller can't await a reader thread.
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
    /// `Some` within [`from_caches`]. `true`: a block was missing.
    static HAS_MISSED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs its function when it is dropped, also after a panic.
struct Restore<F: FnMut()>(F);

impl<F: FnMut()> Drop for Restore<F> {
    fn drop(&mut self) {
        self.0();
    }
}

/// Runs code that polls its futures only once. During that code, tables are read on this thread.
#[inline]
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    let previous = MAY_BLOCK.replace(true);
    let _restore = Restore(|| MAY_BLOCK.set(previous));
    work()
}

/// Runs code whose reads of tables fail where they would need the disk. If any read does, the result is dropped and
/// this returns `None`.
pub fn from_caches<T>(work: impl FnOnce() -> T) -> Option<T> {
    let outer = HAS_MISSED.replace(Some(false));
    let _restore = Restore(|| HAS_MISSED.set(outer.map(|missed| missed || HAS_MISSED.get() == Some(true))));
    let result = work();
    if HAS_MISSED.get() == Some(false) { Some(result) } else { None }
}

/// Returns whether this thread is within [`from_caches`].
#[inline]
pub(super) fn avoids_disk() -> bool {
    HAS_MISSED.get().is_some()
}

/// Records that a block was in no cache, and returns the error that aborts the read.
pub(super) fn missed() -> TableError {
    HAS_MISSED.set(HAS_MISSED.get().map(|_| true));
    TableError::Postponed(String::new())
}

impl Table {
    /// Runs a job on a reader thread if the table has files, and otherwise immediately.
    pub async fn run<T: Send + 'static>(&self, job: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        if MAY_BLOCK.get() {
            return job(self);
        }

        let files = self.read().stored().map(|stored| Arc::clone(&stored.files));
        let Some(files) = files else { return job(self) };
        let table = self.clone();
        files.read(move || job(&table)).await
    }

    /// As [`Self::run`], for a short job. It needs no other thread if the caches have all that it reads.
    pub async fn fetch<T: Send + 'static>(&self, job: impl Fn(&Self) -> T + Send + 'static) -> T {
        if MAY_BLOCK.get() && !avoids_disk() {
            return job(self);
        }
        if let Some(result) = from_caches(|| job(self)) {
            return result;
        }
        if avoids_disk() {
            // The application's query begins again on a reader thread, and must not see an error before.
            return std::future::pending().await;
        }
        self.run(job).await
    }
}
