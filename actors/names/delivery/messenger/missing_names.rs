//! Lets messages wait, in order, for a name that is missing from the table but may be about to return. For example, a
//! node that rejoins its cluster after a takeover starts with an empty table.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tumen_core::backoff::Backoff;
use tumen_core::names::queue::EnqueueError;
use tumen_core::names::{Name, directory_of};
use tumen_core::partitions::identity::LogPosition;

use super::{Messenger, MessengerParts};
use crate::names::delivery::queue::{CloseReason, NameMessage, NameQueue};
use crate::task;

/// Delays between checks of whether a missing name may still return. Its messages leave as soon as it does.
const CHECK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(320));

impl Messenger {
    /// Returns whether a name that is missing from the table may be about to be claimed again.
    pub(super) fn may_return(&self, name: &Name) -> bool {
        self.shared.reclaims.is_pending(name) || self.shared.table.awaits_copy()
    }

    /// Queues a message behind the other messages to its name, whether or not the name has returned by now.
    pub(super) fn enqueue_for_missing(&self, name: &Name, item: NameMessage) {
        let Some((queue, is_new)) = self.shared.table.queue_even_if_missing(name) else {
            return item.reject(name, EnqueueError::Closed, None);
        };
        self.enqueue(&queue, None, item);
        if is_new {
            self.watch_missing(queue);
        }
    }

    /// Starts the task that closes the queue of a missing name once it is no longer needed.
    pub(crate) fn watch_missing(&self, queue: Arc<NameQueue>) {
        task::spawn_on(&self.shared.runtime, self.clone().close_unless_name_returns(queue));
    }

    async fn close_unless_name_returns(self, queue: Arc<NameQueue>) {
        let mut delay = CHECK_BACKOFF.first;
        loop {
            tokio::select! {
                biased;
                () = self.wait_until_stopped() => {}
                () = sleep(delay) => {}
            }
            delay = CHECK_BACKOFF.next(delay);

            // The reason comes first: a name that returns is in the table before it stops being expected.
            let reason = self.reason_to_close(&queue.name);
            let close = || {
                let Some(reason) = reason else { return queue.close_if_idle() };
                queue.close(reason);
                true
            };
            if self.shared.table.remove_missing_if(&queue, close) {
                return;
            }
        }
    }

    /// Returns why no message can wait for a missing name any longer. `None`: the name may still return.
    fn reason_to_close(&self, name: &Name) -> Option<CloseReason> {
        if self.has_stopped() {
            return Some(CloseReason::NodeStops);
        }

        // An empty directory hasn't been loaded yet.
        let MessengerParts { table, .. }: &MessengerParts = &self.shared;
        let is_loading = table.position(directory_of(name)) == LogPosition::ZERO;
        if is_loading || self.may_return(name) {
            return None;
        }
        Some(CloseReason::NameFree)
    }
}
