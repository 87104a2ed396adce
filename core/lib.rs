//! Decision logic of tumen: state machines over plain values, without async code, clocks or randomness.
//!
//! Events go in, and effects come out. Time arrives as a [`Moment`], randomness as a seed. The modules build on those
//! below them:
//!
//! ```text
//! wire          every value that crosses nodes, versioned
//! entities      record · reminders · table: entities as replicas store them
//! call_chain    the handlers that wait for a call
//! exchange      users' topics and groups: subscriptions, members, delivery
//! names         name · claim · directory · commands · running_children      who holds a name, and which child runs under it
//! supervision   restart decisions for actors that stopped
//! partitions    fence · routing · reconcile            which worker runs on which node, and which one may write
//! cluster       membership · lease · snapshot · coordinator · control · configuration · topics
//! assignment    balanced · rotation · consistent hash · rendezvous · certificate
//! partitioner   key → partition, by hash or by range
//! encoding      users' values as bytes, with the names of their fields
//! backoff       waits that double
//! random        numbers from a seed
//! sorted_map    an ordered map with little generic code
//! sorting       sorts, and the building of the standard ordered collections, with little generic code
//! time · ids    newtypes
//! ```

// The other crates need this one, so the build ends here with a single message.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!(
    "tumen runs on Linux and macOS. On Windows, build and run it in WSL 2: https://learn.microsoft.com/windows/wsl/install"
);

pub mod assignment;
pub mod backoff;
pub mod call_chain;
pub mod cluster;
pub mod crashes;
pub mod encoding;
pub mod entities;
pub mod exchange;
pub mod ids;
pub mod names;
pub mod partitioner;
pub mod partitions;
pub mod random;
pub mod self_checks;
pub mod sorted_map;
pub mod sorting;
pub mod storage;
pub mod supervision;
pub mod table;
mod text;
pub mod time;
pub mod trace_context;
pub mod wire;

pub use ids::{
    Boot, ClusterId, ClusterName, ConfigVersion, Epoch, Generation, GroupId, Kind, Life, NodeBoot, NodeName,
    PartitionId, PlacementName, Revision, Term, Version,
};
pub use sorted_map::SortedMap;
pub use time::{Moment, UnixMillis};
