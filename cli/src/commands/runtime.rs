//! The threads of a node. The allocator returns a thread's freed memory to the system only when that thread requests
//! it, or exits.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

const RETURN_EVERY: Duration = Duration::from_secs(2);
/// Blocking threads take turns. With tokio's 10 s, a node's periodic jobs would keep all of them alive.
const IDLE_THREAD_ENDS_AFTER: Duration = Duration::from_millis(500);

thread_local! {
    static RETURNED_AT: Cell<Instant> = Cell::new(Instant::now());
}

pub(super) fn build() -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .enable_all()
        .thread_keep_alive(IDLE_THREAD_ENDS_AFTER)
        .on_thread_park(return_freed_memory)
        .build()
}

fn return_freed_memory() {
    if RETURNED_AT.get().elapsed() >= RETURN_EVERY {
        mimalloc::collect(false);
        RETURNED_AT.set(Instant::now());
    }
}
