//! Threads for the work that keeps a node in its cluster: handshakes, the control lane, leases, Raft, membership and the arbiter.
//!
//! tokio has no priorities. On the application's runtime, each task switch of a lease renewal would wait
//! behind a burst of the application's tasks. A task stays on the runtime that started it, and so do the tasks that it starts.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use super::blocked_threads;
use crate::task;

/// The second thread sends heartbeats while the first one computes a large assignment.
const THREADS: usize = 2;

/// A node's control threads. They end with [`Self::stop`], with this value, or with the application's runtime.
pub(super) struct ControlThreads {
    pub(super) runtime: Handle,
    stopped: CancellationToken,
}

/// A runtime that a task can drop without waiting for its threads.
struct OwnedRuntime(Option<Runtime>);

impl ControlThreads {
    pub(super) fn start() -> io::Result<Self> {
        let owned = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("tumen-control")
            .enable_all()
            .build()?;
        let threads = Self { runtime: owned.handle().clone(), stopped: CancellationToken::new() };
        task::spawn_on(&threads.runtime, blocked_threads::watch(Handle::current()));

        let owned = OwnedRuntime(Some(owned));
        let stopped = threads.stopped.clone();
        task::spawn(async move {
            stopped.cancelled().await;
            drop(owned);
        });
        Ok(threads)
    }

    pub(super) fn stop(&self) {
        self.stopped.cancel();
    }
}

impl Drop for ControlThreads {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
