//! The signal by which a running handler learns that its actor should stop.

use tokio_util::sync::CancellationToken;

/// Raised once, when an instance of an actor should stop. All clones share it.
#[derive(Clone, Debug, Default)]
pub struct StopSignal(CancellationToken);

impl StopSignal {
    /// Raises the signal.
    pub fn request(&self) {
        self.0.cancel();
    }

    /// Returns whether it is raised.
    pub fn is_stopping(&self) -> bool {
        self.0.is_cancelled()
    }

    /// Waits until it is raised.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.clone().cancelled_owned()
    }
}
