//! The mailboxes of children and hosted actors.

pub mod hosted;

pub use tumen_core::names::queue::outbox::MAILBOX_LEN_MAX;

use crate::cluster::LeaseGuard;

/// Waits until the node has a lease, and no restore blocks handlers. A cast waits like this instead of being returned,
/// because later messages in the mailbox could overtake it.
pub async fn wait_until_allowed(lease_guard: &LeaseGuard) {
    loop {
        if lease_guard.restore_pause().blocks_calls() {
            lease_guard.restore_pause().wait_for_calls().await;
        }
        if lease_guard.is_open() {
            return;
        }
        lease_guard.actor_tracker().wait_for_lease().await;
    }
}
