//! Tests in which no lease may expire under load, so each has the machine for itself.

#![allow(clippy::unwrap_used, reason = "a failed step ends the test")]

mod bursts;
mod cluster_settings;
mod demo;
mod drain;
mod full_threads;
mod process_groups;

use parking_lot::{Mutex, MutexGuard};

/// Waits until no other test runs. `.config/nextest.toml` does the same for nextest, which starts a process for each test.
fn alone() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    ALONE.lock()
}
