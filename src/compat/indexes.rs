//! Lookups in a cluster with nodes of 0.1.7. They take no samples, and identify an index without the version of its
//! states.

use std::sync::Arc;

use tokio::time::Instant;

use crate::node::entities::index_client::agreements::Agreements;

impl Agreements {
    /// Returns the number by which such a node knows the index with this fingerprint. Without a sample, it may answer only if
    /// the states have their first version. Then both numbers are equal.
    pub(crate) fn unversioned_address(&self, fingerprint: u64) -> u64 {
        self.find(fingerprint).map_or(fingerprint, |agreement| agreement.index.info().unversioned())
    }

    /// Takes the sample for a caller that takes none, and returns its [difference](Self::difference). `None` also if a newer
    /// caller has sent the number.
    pub(crate) async fn difference_for_older_caller(
        self: &Arc<Self>,
        number: u64,
        deadline: Instant,
    ) -> Option<String> {
        let fingerprint = self.fingerprint_of_unversioned(number)?;
        let snapshot = self.partitions.snapshot()?;
        self.difference(fingerprint, &snapshot, deadline).await.ok().flatten()
    }

    fn fingerprint_of_unversioned(&self, number: u64) -> Option<u64> {
        let mut indexes = self.all.iter().map(|agreement| agreement.index.info());
        indexes.find(|index| index.unversioned() == number).map(|index| index.fingerprint)
    }
}
