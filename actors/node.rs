//! One running node: its parts, wired together, and the handle to it.
//!
//! ```text
//!  sessions ─▶ Membership ─▶ view                      requests ─▶ AssignmentCoordinator on the leader
//!     │                                                                  │ snapshot, committed by a majority
//!     ├─▶ LeaseKeeper ─▶ LeaseGuard                                      ▼
//!     └─▶ Consensus ─▶ leadership, state ─▶ Snapshots ─▶ PartitionManager ─▶ PartitionWorker × n
//!                                               └──────▶ Router ◀─ calls
//! ```
//!
//! Each folder is one feature, and carries out the decisions of the folder with the same name in [`tumen_core::cluster`]. The other
//! modules serve all features: `assembly` starts the node, `supervision` runs its actors, `stopping` stops it, and [`Runtime`] is its handle.
//!
//! The modules have no dependency cycles, which `tests/runtime/layers.rs` checks. Each layer uses only those below it:
//!
//! ```text
//!  handle      runtime                                         the public methods
//!  assembly    assembly, supervision, stopping                 start and stop the node
//!  procedures  membership/sessions, arbiter/arbitration, …     react to peers and to new snapshots
//!  parts       parts                                           lists the state, for code that coordinates several services
//!  reports     health/partition_reports, …                     exchange facts between nodes, each with the handles that it reads
//!  state       lifecycle, membership/cluster_view, …           services, which know nothing of the code that coordinates them
//! ```

pub(crate) mod arbiter;
mod assembly;
pub(crate) mod backup;
pub(crate) mod configuration;
pub(crate) mod consensus;
pub(crate) mod deploys;
pub mod health;
mod lifecycle;
pub(crate) mod membership;
mod overload;
mod parts;
pub(crate) mod placement;
pub(crate) mod recovery;
pub(crate) mod replication;
mod runtime;
mod stopping;
mod supervision;

pub use self::arbiter::arbitration::reverting::NotReverted;
pub use self::configuration::cluster_config::{ConfigFailure, ConfigWriteStep};
pub use self::configuration::settings::{
    ArbiterSettings, SeedDiscovery, Settings, StrategyFactory, TransportFactory,
};
pub use self::consensus::leader_requests::LeaderRequestError;
pub use self::health::events::Event;
pub use self::lifecycle::StartError;
pub use self::membership::join_blockers::RivalCluster;
pub use self::membership::members_store::MembersRecord;
pub use self::overload::capacity_waits::CapacityWait;
pub use self::recovery::recovering::{NotRecovered, Recovered, Survey};
pub use self::runtime::{NODE_DOWN_FOR, NotReady, Runtime, Uninformed};
