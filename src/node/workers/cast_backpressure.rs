//! Lets a cast wait for capacity at its receiver.

use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::names::NameFailure;
use tumen_core::backoff::Backoff;
use tumen_core::partitions::public_error::CallError;

use crate::error::{Error, Result};

/// Backoff of a sender while there is no capacity. The receiver has a full mailbox to work on during that time.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));

/// Retries a cast while there is no capacity for it, for at most `within`.
pub(crate) async fn wait_for_room(within: Duration, cast: impl Fn() -> Result<()>) -> Result<()> {
    // A loop of casts would otherwise keep its thread from the tasks that carry them.
    tokio::task::coop::consume_budget().await;
    let begun = Instant::now();
    let mut delay = RETRY_BACKOFF.first;
    loop {
        match cast() {
            Err(Error::Call(CallError::Overloaded) | Error::Name(NameFailure::QueueFull(_)))
                if begun.elapsed() < within => {}
            result => return result,
        }
        tokio::time::sleep(delay.min(within.saturating_sub(begun.elapsed()))).await;
        delay = RETRY_BACKOFF.next(delay);
    }
}
