//! Decision logic of tumen: state machines over plain values, without async code, clocks or randomness.
//!
//! Events go in, and actions come out. Time arrives as a [`MonotonicTime`], randomness as a seed. Each module uses only those
//! below it, which `actors/tests/runtime/layers.rs` checks:
//!
//! ```text
//! exchange       users' topics and groups: subscriptions, members, delivery
//! call_header    what a call carries besides its message
//! call_chain     the handlers that wait for a call
//! load           the children and primaries that leave a busy node
//! names          claim · directory · commands · running_children: who holds a name, and which child runs under it
//! crashes        finds the application's code that ends a process
//! supervision    restart decisions for actors that stopped, and reports of their troubles
//! entities       messages · events · indexes · export: the formats of what entities store and send
//! partitions     routing · reconcile · replication · session: which worker runs where, and the log that it writes
//! cluster        membership · lease · snapshot · replica_set · coordinator · control · health · topics
//! reserved       the keys of tumen's own state, and whether the arbiter's copy and a backup carry them
//! table          the rows of a replica: entities, collections, values
//! assignment     balanced · rotation · consistent hash · rendezvous · certificate
//! storage        the memory that storage may use, and its progress
//! trace_context  the place of a span in a trace
//! partitioner    key → partition, by hash or by range
//! admission      the calls that an overloaded actor refuses
//! schedules      when the next run of a schedule begins
//! backoff        waits that double
//! random         numbers from a seed
//! ids            newtypes: names, epochs, log positions
//! time           moments and wall-clock times as values
//! encoding       users' values as bytes, with the names of their fields
//! fields         tagged fields: the way to extend what is sent or stored
//! wire           the protocol's version, and a hash that never changes
//! text           traits of types that wrap a checked text
//! sorted_map     an ordered map with little generic code
//! sorting        sorts, and the building of the standard ordered collections, with little generic code
//! self_checks    `check!` and `mark!`: invariants and rare branches in tumen's own tests
//! ```
//!
//! [`migrations`] is outside this order, and reads what versions before 0.2.0 have stored.
//!
//! An item lies in the lowest module that needs it. A higher one re-exports it if callers look for it there, as
//! [`entities`] does with [`EntityRecord`](entities::EntityRecord).

// The other crates need this one, so the build fails here with a single message.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!(
    "tumen runs on Linux and macOS. On Windows, build and run it in WSL 2: https://learn.microsoft.com/windows/wsl/install"
);

pub mod assignment;
pub mod backoff;
pub mod backup;
pub mod call_chain;
pub mod call_header;
pub mod cluster;
pub mod crashes;
pub mod encoding;
pub mod entities;
pub mod fields;
pub mod ids;
pub mod load;
pub mod migrations;
pub mod names;
pub mod overload;
pub mod partitioner;
pub mod partitions;
pub mod random;
pub mod reserved;
pub mod schedules;
pub mod self_checks;
pub mod sorted_map;
pub mod sorting;
pub mod storage;
pub mod supervision;
pub mod table;
mod text;
pub mod time;
pub mod topics;
pub mod trace_context;
pub mod wire;

pub use ids::{
    Boot, ClusterId, ClusterName, ConfigVersion, Epoch, Generation, GroupId, Kind, NodeBoot, NodeName,
    PartitionId, PlacementName, Revision, StoreId, Term, Version,
};
pub use sorted_map::SortedMap;
pub use time::{MonotonicTime, UnixMillis};
