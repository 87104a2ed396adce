//! A node's partitions take turns with the background work on their indexes and projections, so that calls keep their
//! share of the CPU.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use super::Partition;

/// Delay between two build rounds on a node.
const BUILD_PAUSE: Duration = Duration::from_millis(1);
/// Delay between two check rounds on a node.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Build,
    Check,
}

/// Waits until a round may run. The turn lasts until the result is dropped.
pub(crate) fn take_turn(
    partition: &Partition,
    purpose: Purpose,
) -> impl Future<Output = OwnedMutexGuard<()>> + Send + use<> {
    let shared = &partition.records.kinds().per_node.indexes;
    let (turns, delay) = match purpose {
        Purpose::Build => (Arc::clone(&shared.builds), BUILD_PAUSE),
        Purpose::Check => (Arc::clone(&shared.checks), CHECK_PAUSE),
    };
    // A build must not run ahead of the replicas.
    let replicated = partition.log.wait_for_quorum(None).ok().flatten();

    async move {
        if let Some((_, replicated)) = replicated {
            _ = replicated.await;
        }
        let turn = turns.lock_owned().await;
        tokio::time::sleep(delay).await;
        turn
    }
}
