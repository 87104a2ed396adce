//! Waits for the indexes of entities, and checks them.

use tokio::time::{Instant, sleep};

use super::{CHECK_EVERY, SETTLE_WITHIN, TestCluster};

impl TestCluster {
    /// Waits until all indexes are ready for lookups and checked, for example after a deploy that adds an index.
    ///
    /// # Panics
    /// The indexes aren't ready after 2 minutes of virtual time. The panic message gives the reason, such as
    /// an entity that can't be indexed.
    pub async fn wait_for_indexes(&self) {
        let node = self.any_node();
        let begun = Instant::now();
        while let Some(index) =
            node.admin().indexes().await.into_iter().find(|it| !it.is_ready() || it.unchecked > 0)
        {
            assert!(
                begun.elapsed() < SETTLE_WITHIN,
                "an index is not ready after {SETTLE_WITHIN:?}: {index:?}"
            );
            sleep(CHECK_EVERY).await;
        }
    }

    /// Waits for the indexes, and compares them with the states of all entities.
    ///
    /// # Panics
    /// An index doesn't match the states. Either an index function isn't pure, or a deploy has changed the
    /// function's meaning without a new `version`.
    pub async fn assert_indexes(&self) {
        self.wait_for_indexes().await;
        let checks = self.any_node().admin().verify_indexes().await;
        for check in checks.unwrap_or_else(|err| panic!("the indexes cannot be verified: {err}")) {
            assert!(check.wrong == 0, "an index differs from the states: {check:?}");
            assert!(check.unchecked == 0, "an index was not checked in all partitions: {check:?}");
        }
    }
}
