//! Reads a worker's whole state between two handlers.

use super::instance_state::{AbsentWorker, InstanceState};
use super::{PartitionWorker, PartitionWorkerState};
use crate::calls::worker::RunningWorker;
use crate::replication::Inspection;
use crate::supervision::{Interrupted, catch_panic};
use crate::task;

impl PartitionWorker {
    /// Hashes the state, so that it can be compared with the replica's. An error terminates the instance.
    pub(super) async fn inspect(
        &self,
        state: &mut PartitionWorkerState,
        inspection: Inspection,
    ) -> Result<(), Interrupted> {
        if !matches!(state.instance_state, InstanceState::Running { .. }) || self.stop_signal.is_stopping() {
            return Ok(());
        }
        let wants_state = inspection.wants_state();
        let Some(sender) = inspection.begin(self.lease_guard.now()) else { return Ok(()) };

        let read = move |worker: &dyn RunningWorker| {
            let hash = worker.hash_state()?;
            Some((hash, if wants_state { worker.write_state() } else { None }))
        };
        if let Ok(Some(inspected)) =
            on_thread(&mut state.worker, move |worker| catch_panic(|| read(worker))).await?
        {
            // The comparison may have been cancelled.
            drop(sender.send(inspected));
        }
        Ok(())
    }
}

/// Moves the worker to a blocking thread for `read`, which must not panic. An error means that the worker didn't come back,
/// because the process is exiting.
pub(super) async fn on_thread<T: Send + 'static>(
    worker: &mut Box<dyn RunningWorker>,
    read: impl FnOnce(&dyn RunningWorker) -> T + Send + 'static,
) -> Result<T, Interrupted> {
    let moved = std::mem::replace(worker, Box::new(AbsentWorker));
    let reading = task::spawn_blocking(move || {
        let result = read(&*moved);
        (moved, result)
    });
    let (returned, result) = reading.await.map_err(|err| Interrupted::Failed(err.to_string()))?;
    *worker = returned;
    Ok(result)
}
