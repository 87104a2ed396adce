//! Lets a part pass an event to a replica without knowing the parts that the resulting actions reach.

use std::sync::Arc;

use tokio::task::JoinError;

use super::leadership::state::StateError;
use super::replica::{LocalReplica, ReplicaActions};
use crate::task;

/// Performs [`ReplicaActions`]. [`Driver`](super::driver::Driver) implements this trait. The senders that it starts
/// know only the trait, through which they pass the responses back.
pub(super) trait Perform: Clone + Send + Sync + 'static {
    /// Performs the actions of an event. The replica must be unlocked, because writing the journal locks it.
    fn perform(&self, replica: &Arc<LocalReplica>, out: ReplicaActions);

    /// Passes an event to a replica, and performs the resulting actions.
    #[inline]
    fn drive<T>(&self, replica: &Arc<LocalReplica>, event: impl FnOnce(&mut ReplicaActions) -> T) -> T {
        let mut out = ReplicaActions::default();
        let result = event(&mut out);
        self.perform(replica, out);
        result
    }
}

/// As [`Perform::drive`], on a blocking thread, for an event that reads or writes a whole state.
pub(super) async fn drive_blocking<T: Send + 'static>(
    driver: &impl Perform,
    replica: &Arc<LocalReplica>,
    event: impl FnOnce(&LocalReplica, &mut ReplicaActions) -> T + Send + 'static,
) -> Result<T, JoinError> {
    let moved_replica = Arc::clone(replica);
    let running = task::spawn_blocking(move || {
        let mut out = ReplicaActions::default();
        (event(&moved_replica, &mut out), out)
    });
    let (result, out) = running.await?;
    driver.perform(replica, out);
    Ok(result)
}

/// As [`drive_blocking`]. A panic in a worker's code counts as a state that cannot be serialised.
pub(super) async fn serialise_state<T: Send + 'static>(
    driver: &impl Perform,
    replica: &Arc<LocalReplica>,
    serialise: impl FnOnce(&LocalReplica, &mut ReplicaActions) -> Result<T, StateError> + Send + 'static,
) -> Result<T, StateError> {
    drive_blocking(driver, replica, serialise).await.map_err(|err| StateError::Unwritable(err.to_string()))?
}
