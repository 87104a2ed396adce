//! The signal by which a running handler learns that its actor should stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Raised once, when an instance of an actor should stop. All clones share it.
#[derive(Clone, Debug, Default)]
pub struct StopSignal(Arc<StopFlag>);

#[derive(Debug, Default)]
struct StopFlag {
    /// Workers read this for each message, so it has no lock.
    is_raised: AtomicBool,
    raised: Notify,
}

impl StopSignal {
    /// Raises the signal.
    pub fn request(&self) {
        self.0.is_raised.store(true, Ordering::SeqCst);
        self.0.raised.notify_waiters();
    }

    /// Returns whether it is raised.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.0.is_raised.load(Ordering::SeqCst)
    }

    /// Waits until it is raised.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        let signal = self.clone();
        async move {
            // This future exists before the flag is read, so it misses no request.
            let raised = signal.0.raised.notified();
            if !signal.is_stopping() {
                raised.await;
            }
        }
    }
}
