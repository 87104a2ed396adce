//! Waits for names in ractor's registry to become free. An actor frees its name only once it has noticed that it was
//! stopped, which may be long after its parent has exited. A successor that spawned the same name before then would
//! fail.

use std::time::Duration;

use parking_lot::Mutex;
use ractor::ActorCell;
use tokio::time::{Instant, timeout_at};
use tumen_core::sorting::SharedSort;

use crate::tasks::SpawnError;

const FREE_WITHIN: Duration = Duration::from_secs(5);

/// The named actors below a linked actor. They are recorded because ractor forgets the links when the linked actor
/// exits.
#[derive(Default)]
pub(super) struct NamedActors(Mutex<Vec<ActorCell>>);

impl NamedActors {
    /// Adds those that are below `root` now.
    pub(super) fn record(&self, root: &ActorCell) {
        let mut named = Vec::new();
        let mut pending = root.get_children();
        while let Some(cell) = pending.pop() {
            pending.extend(cell.get_children());
            if cell.get_name().is_some() {
                named.push(cell);
            }
        }
        self.0.lock().extend(named);
    }

    /// Waits for these actors to exit. The wait is bounded, because one of them may have unlinked itself.
    pub(super) async fn wait_until_ended(&self) {
        let mut named = std::mem::take(&mut *self.0.lock());
        // ractor lists links in the order of a hash map.
        named.shared_sort_by_key(ActorCell::get_id);
        let deadline = Instant::now() + FREE_WITHIN;
        for cell in named {
            let _ = timeout_at(deadline, cell.wait(None)).await;
        }
    }
}

/// Waits for the actor that has this name to exit, if there is one.
pub(super) async fn wait_until_free(name: &str) -> Result<(), SpawnError> {
    let Some(holder) = ractor::registry::where_is(name) else { return Ok(()) };
    holder.wait(Some(FREE_WITHIN)).await.map_err(|_| SpawnError::NameTaken(name.to_owned()))
}
