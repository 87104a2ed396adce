//! The handle with which a node stops its HTTP server. The module `http` starts the server.

use std::net::SocketAddr;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A running server.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: TaskTracker,
    pub(crate) abort: CancellationToken,
}

impl Server {
    /// Returns the address on which the server listens.
    pub(crate) const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts no further requests, and returns whether those in flight have finished in time.
    pub(crate) async fn drain(&self, within: Duration) -> bool {
        self.stopping.cancel();
        self.tasks.close();
        tokio::time::timeout(within, self.tasks.wait()).await.is_ok()
    }

    /// As [`Self::drain`], but closes the connections that remain after `within`, and returns their number.
    pub(crate) async fn stop(&self, within: Duration) -> usize {
        if self.drain(within).await {
            return 0;
        }

        let open = self.tasks.len();
        self.abort.cancel();
        self.tasks.wait().await;
        open
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopping.cancel();
        self.abort.cancel();
    }
}
