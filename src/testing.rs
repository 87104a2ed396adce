//! Run a whole cluster in one test, with a simulated network and virtual time. Requires the feature `testing`.
//!
//! Start with [`explore`], which runs a test with many seeds and injects different faults for each seed. A
//! [`TestCluster`] has only the faults that you inject yourself:
//!
//! ```
//! use tumen::prelude::*;
//! use tumen::testing::TestCluster;
//! # #[derive(Default, Serialize, Deserialize)]
//! # struct Counter(u64);
//! # #[tumen::entity("counter")]
//! # impl Counter { fn add(&mut self, n: u64) -> u64 { self.0 += n; self.0 } }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<()> {
//!
//! let cluster = TestCluster::new(3).seed(7).start(|node| node.register::<Counter>()).await;
//! cluster.node(0).entity::<Counter>("ann").add(2).await?;
//! cluster.crash(cluster.primary_of("ann")).await;
//! assert_eq!(cluster.any_node().entity::<Counter>("ann").add(1).await?, 3);
//! cluster.assert_invariants();
//! # Ok(())
//! # }
//! ```

mod arbiter;
mod cluster;
mod injection;
mod names;
mod recorder;

pub use arbiter::TestArbiter;
pub use cluster::{
    Exploration, ExploredCluster, Injected, Operation, TestCluster, TestClusterBuilder, explore,
};
pub use injection::{Hook, Injection};
pub use names::assert_names;
pub use recorder::Recorder;
pub use tumen_lab::history::{Call, HistorySummary, Reply, Violation};
