//! Limits the tests that run real nodes concurrently to two for each core, regardless of `--test-threads`. They mostly
//! wait.
//!
//! A test waits before it starts its first process, and keeps its turn until its thread exits. So a test with two
//! clusters waits only once, and never while one of its nodes runs.

use parking_lot::{Condvar, Mutex};

/// Number of tests that have a turn.
static RUNNING: Mutex<usize> = Mutex::new(0);
static TURN_ENDED: Condvar = Condvar::new();

thread_local! {
    static TURN: Turn = Turn::take();
}

/// Waits until this test may start nodes.
pub(crate) fn wait() {
    // Only the name of a test has a path. A thread that a test has started must not wait for the end of that test.
    if std::thread::current().name().is_some_and(|name| name.contains("::")) {
        TURN.with(|_| ());
    }
}

struct Turn;

impl Turn {
    fn take() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut running = RUNNING.lock();
        while *running >= 2 * cores {
            TURN_ENDED.wait(&mut running);
        }
        *running += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock() -= 1;
        TURN_ENDED.notify_one();
    }
}
