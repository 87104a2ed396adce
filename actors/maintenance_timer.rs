//! The timers of [`tumen_base::maintenance_timer`], also for actors.

use std::time::Duration;

use ractor::{ActorRef, ActorStatus};
pub use tumen_base::maintenance_timer::*;

use crate::task;

/// Sends an actor a message after each period, until the actor stops.
pub(crate) fn send_every<M: ractor::Message>(actor: ActorRef<M>, period: Duration, message: fn() -> M) {
    let mut ticks = Ticks::after_each(period);
    task::spawn(async move {
        loop {
            ticks.tick().await;
            if actor.get_status() >= ActorStatus::Draining || actor.cast(message()).is_err() {
                return;
            }
        }
    });
}
