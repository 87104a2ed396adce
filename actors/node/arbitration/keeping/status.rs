//! What metrics, the doctor and the caller of a stop learn about the copy.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Keeper;
use crate::node::Runtime;

/// Time for the store to show whether it takes parts. The doctor must not wait for an arbiter that is away.
const PROBE_WITHIN: Duration = Duration::from_secs(2);

impl Runtime {
    /// Returns the length of the arbiter's copy in bytes, and the time since it was last current. `None`: this node doesn't
    /// write the copy.
    pub fn arbiter_copy(&self) -> Option<(usize, Duration)> {
        let progress = (*self.keeper()?.progress.lock())?;
        Some((progress.len, self.parts.clock.now().since(progress.current_at)))
    }

    /// Asks the arbiter for the places of the copy's parts, and returns its error if it refuses them.
    pub fn arbiter_parts_refusal(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async {
            tokio::time::timeout(PROBE_WITHIN, self.keeper()?.store.find_refusal()).await.ok()?
        })
    }

    /// Returns why the stop of this node has not stored the last copy, on which its cluster depends.
    pub fn last_copy_failure(&self) -> Option<String> {
        self.keeper()?.last_failure.lock().as_ref().map(ToString::to_string)
    }

    fn keeper(&self) -> Option<&Keeper> {
        self.parts.arbitration.as_ref()?.keeper.as_ref()
    }
}
