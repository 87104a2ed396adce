//! The runtime's view of an entity's timers.

use std::any::Any;
use std::sync::Arc;

use tokio::time::Instant;

/// The timers of an entity at one moment. There is at least one.
pub trait EntityTimers: Any + Send + Sync {
    /// Time at which the first timer is due.
    fn next_due(&self) -> Option<Instant>;

    /// The concurrency limit that is declared for the first timer's method.
    fn limit_of_next(&self) -> Option<&'static str>;

    /// Name of the first timer.
    fn name_of_next(&self) -> Option<&str>;

    /// The timers that remain after the first one has fired.
    fn after_firing(self: Arc<Self>) -> Option<Arc<dyn EntityTimers>>;
}
