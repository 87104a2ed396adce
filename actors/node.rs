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
//! The modules form no circle, which `tests/runtime/layers.rs` checks. Each layer uses only those below it:
//!
//! ```text
//!  handle      runtime                                   the public methods
//!  assembly    assembly, supervision, stopping           start and end the node
//!  procedures  sessions, snapshot_distribution           react to peers and to new snapshots
//!              arbitration                               renews the arbiter's record, or takes over
//!              founding, recovering, side_changes        move the node from one cluster to another
//!              raft_events, …                            does the leader's work
//!  parts       parts                                     lists the state, for code that coordinates several services
//!  reports     partition_reports, capacity, …            exchange facts between nodes, each with the handles that it reads
//!  state       lifecycle, cluster_view, raft_node, …     services, which know nothing of the code that coordinates them
//! ```

mod actor_troubles;
mod admission;
mod announcement;
mod arbiter_copy;
mod arbiter_state;
mod arbitration;
mod assembly;
mod call_reports;
mod callers;
mod capacity;
mod cluster_config;
mod cluster_identity;
mod cluster_view;
mod crashes;
mod disk_stalls;
mod entity_reports;
mod environment;
mod events;
mod founding;
mod known_lease;
mod known_stage;
mod leader_requests;
mod lease_setting;
mod letter_reports;
mod lifecycle;
mod link_reports;
mod lost_members;
mod members_store;
mod older_nodes;
mod operator_recovery;
mod outage;
mod partition_reports;
mod parts;
mod periodic_checks;
mod placement_reports;
mod power_cuts;
mod projection_reports;
mod raft_events;
mod raft_node;
mod recovering;
mod releases;
mod restores;
mod retained_report;
mod runtime;
mod sessions;
mod settings;
mod side_changes;
mod sides;
mod snapshot_distribution;
mod stopping;
mod store_rollback;
mod supervision;
mod uncounted_replicas;
mod votes_scrub;

pub use self::admission::RivalCluster;
pub use self::cluster_config::{ConfigFailure, ConfigWriteStep};
pub use self::events::Event;
pub use self::leader_requests::LeaderRequestError;
pub use self::lifecycle::StartError;
pub use self::recovering::{NotRecovered, Recovered, Survey};
pub use self::runtime::{NODE_DOWN_FOR, NotReady, Runtime, Uninformed};
pub use self::settings::{ArbiterSettings, SeedDiscovery, Settings, StrategyFactory, TransportFactory};
