//! Writes the records of power failures, restores and paused effects, which the cluster configuration keeps under
//! reserved keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tumen_core::cluster::backup::restore::{Note, Restore};
use tumen_core::cluster::configuration::{ExpectedVersion, Json};
use tumen_core::cluster::recovery::power_cuts;
use tumen_core::ids::{ConfigVersion, PartitionId};

use super::Runtime;
use crate::node::configuration::cluster_config::ConfigFailure;

impl Runtime {
    /// Removes the records of power cuts that this node knows, and returns their partitions.
    ///
    /// # Errors
    /// As [`Runtime::configure`]. Some records may be removed already.
    pub fn acknowledge_power_cut(
        &self,
        within: Duration,
    ) -> BoxFuture<'_, Result<BTreeSet<PartitionId>, ConfigFailure>> {
        let known = Arc::clone(self.configuration().view().configuration());
        let records: Vec<_> =
            power_cuts::records(&known).map(|(key, entry)| (key.clone(), entry.version)).collect();
        Box::pin(async move {
            for (key, version) in records {
                self.parts.configuration.write(key, ExpectedVersion::Version(version), None, within).await?;
            }
            Ok(power_cuts::affected(&known))
        })
    }

    /// Replaces the record that has the id `previous` with `next`. If `previous` is `None`, there must be no record yet.
    /// Returns the version of the change.
    ///
    /// # Errors
    /// As [`Runtime::configure`].
    pub fn write_restore(
        &self,
        previous: Option<ConfigVersion>,
        next: Option<&Restore>,
        within: Duration,
    ) -> BoxFuture<'_, Result<ConfigVersion, ConfigFailure>> {
        let expected = previous.map_or(ExpectedVersion::Nothing, ExpectedVersion::Version);
        let write = self.write_durably(Restore::key(), expected, next.map(Restore::value), within);
        Box::pin(async move { Ok(write.await?.version) })
    }

    /// Writes or deletes a note. Returns the version of the configuration, which this node then has.
    ///
    /// # Errors
    /// As [`Runtime::configure`].
    pub fn write_note(
        &self,
        note: Note,
        value: Option<Json>,
        within: Duration,
    ) -> BoxFuture<'_, Result<ConfigVersion, ConfigFailure>> {
        let write = self.write_durably(note.key(), ExpectedVersion::Anything, value, within);
        Box::pin(async move { Ok(write.await?.version) })
    }
}
