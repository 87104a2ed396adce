//! Commits the record of a restore, and passes its changes to this node's workers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tumen_core::cluster::configuration::{ExpectedVersion, Json, Key};
use tumen_core::cluster::restore::Restore;
use tumen_core::entities::mail::effect::HOLD_KEY;
use tumen_core::ids::ConfigVersion;

use super::parts::NodeParts;
use super::{ConfigFailure, Runtime};
use crate::opaque::Opaque;

impl Runtime {
    /// Replaces the record with the id `former`, or its absence, by `next`. Returns the version of the change.
    ///
    /// # Errors
    /// As [`Runtime::configure`].
    pub fn write_restore(
        &self,
        former: Option<ConfigVersion>,
        next: Option<&Restore>,
        within: Duration,
    ) -> BoxFuture<'_, Result<ConfigVersion, ConfigFailure>> {
        let expected = former.map_or(ExpectedVersion::Nothing, ExpectedVersion::Version);
        let write =
            self.parts.configuration.write(Restore::key(), expected, next.map(Restore::value), within);
        Box::pin(async move { Ok(write.await?.version) })
    }

    /// Holds or releases all effects. Returns the version of the change.
    ///
    /// # Errors
    /// As [`Runtime::configure`].
    pub fn write_effects_hold(
        &self,
        is_held: bool,
        within: Duration,
    ) -> BoxFuture<'_, Result<ConfigVersion, ConfigFailure>> {
        let key = Key::new(HOLD_KEY).expect("a short name");
        let value = is_held.then(|| Json::new("true").expect("it is JSON"));
        let write = self.parts.configuration.write(key, ExpectedVersion::Anything, value, within);
        Box::pin(async move { Ok(write.await?.version) })
    }
}

/// Wakes the workers and the health monitor when a restore begins, advances or ends.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>) {
    let mut restores = parts.runtime.lease_guard.restore_pause().subscribe();
    if restores.borrow().is_some() {
        restores.mark_changed();
    }
    while restores.changed().await.is_ok() {
        let restore = restores.borrow_and_update().clone();
        match restore {
            Some(Restore { backup, stage, .. }) => {
                tracing::info!(backup, ?stage, "restore is unfinished, application pauses");
            }
            None => tracing::info!("restore ended, application continues"),
        }
        parts.runtime.worker_table.wake_workers();
        parts.view.health.request_check();
    }
}
