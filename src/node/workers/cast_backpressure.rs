//! Lets a cast wait for capacity at its receiver.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::names::NameFailure;
use tumen_actors::node::CapacityWait;
use tumen_core::backoff::Backoff;
use tumen_core::partitions::public_error::CallError;

use super::deadlines::check_runtime;
use crate::error::{Error, Result};

/// Backoff of a sender while there is no capacity. The receiver has a full mailbox to work on during that time.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));

/// Retries a cast while there is no capacity for it, for at most `within`. `begin_wait` is called once the cast has to
/// wait, and lets the wait fail if it is part of a cycle.
pub(crate) async fn wait_for_room(
    within: Duration,
    cast: impl Fn() -> Result<()>,
    begin_wait: impl Fn() -> Option<Arc<CapacityWait>>,
) -> Result<()> {
    check_runtime()?;
    // A loop of casts would otherwise keep its thread from the tasks that carry them.
    tokio::task::coop::consume_budget().await;
    let begun = Instant::now();
    let mut delay = RETRY_BACKOFF.first;
    let mut wait = None;
    loop {
        match cast() {
            Err(Error::Call(CallError::Overloaded) | Error::Name(NameFailure::QueueFull(_)))
                if begun.elapsed() < within => {}
            result => return result,
        }
        if let Some(wait) = wait.get_or_insert_with(&begin_wait) {
            wait.check()?;
        }

        tokio::time::sleep(delay.min(within.saturating_sub(begun.elapsed()))).await;
        delay = RETRY_BACKOFF.next(delay);
    }
}
