//! Recovery after the majority of the voters is lost for good: the cluster continues from one surviving node.

use std::collections::BTreeSet;

use tumen_actors::node::{Recovered, Survey};
use tumen_core::NodeName;

use super::admin::Admin;
use crate::error::Result;

impl Admin<'_> {
    /// Returns the data that this node has, and the data that would be given up if the cluster were recovered from this node
    /// alone. Use it if the cluster has lost the majority of its voters for good. The method changes nothing.
    ///
    /// # Errors
    /// A majority works, or this node knows too little. See [`NotRecovered`](crate::NotRecovered).
    pub async fn survey_recovery(self) -> Result<Survey> {
        Ok(self.node.runtime().survey().await?)
    }

    /// Recovers the cluster from this node alone, after the majority of its voters is lost for good. The cluster keeps its
    /// name, its id and its configuration. It begins a new generation with the data of this node. Nodes of the former
    /// generation that return set their data aside and join as new nodes.
    ///
    /// `stopped` confirms that these members are stopped. It must contain all members in [`Survey::missing`]. If one of them
    /// still runs, both generations acknowledge writes until they meet, and the writes of the former generation are then
    /// lost. With `gives_up` the method recovers from this node even if another reachable node has newer data.
    ///
    /// # Errors
    /// See [`NotRecovered`](crate::NotRecovered).
    pub async fn recover_cluster(self, stopped: &BTreeSet<NodeName>, gives_up: bool) -> Result<Recovered> {
        Ok(self.node.runtime().recover(stopped, gives_up).await?)
    }
}
