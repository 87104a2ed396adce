//! Passes the changes of a restore's record to this node's workers.

use tumen_core::cluster::backup::restore::Restore;

use crate::cluster::health_monitor::Health;
use crate::partitions::WorkerTable;
use crate::restore_pause::RestorePause;

/// Wakes the workers and the health monitor when a restore begins, advances or finishes.
pub(crate) async fn follow(pause: RestorePause, worker_table: WorkerTable, health: Health) {
    let mut restores = pause.subscribe();
    if restores.borrow().is_some() {
        restores.mark_changed();
    }
    while restores.changed().await.is_ok() {
        let restore = restores.borrow_and_update().clone();
        match restore {
            Some(restore) if restore.is_awaited() => tracing::info!("application waits for a restore"),
            Some(Restore { backup, stage, .. }) => {
                tracing::info!(backup, ?stage, "restore is unfinished, application pauses");
            }
            None => tracing::info!("restore finished, application continues"),
        }
        worker_table.wake_workers();
        health.request_check();
    }
}
