//! This node's part in the cluster: membership, consensus, leases and assignment.
//!
//! ```text
//! membership              runs gossip over the transport, and publishes the view of the cluster's nodes
//! consensus               openraft, on nodes that vote
//! pubsub                  the cluster's own topics, with the newest value of each node
//! config_store            this node's replica of the cluster configuration
//! snapshots               the newest committed snapshot, from whichever source delivers it first
//! lease_keeper            renews this node's lease, and opens and closes its lease guard
//! assignment_coordinator  creates the snapshots, while this node leads
//! health_monitor          evaluates the cluster's health periodically
//! ```

pub mod arbiter;
pub mod assignment_coordinator;
pub mod config_store;
pub mod consensus;
pub mod health_monitor;
pub mod lease_guard;
pub mod lease_keeper;
pub mod membership;
pub mod pubsub;
pub mod serving_log;
pub mod snapshots;

pub use lease_guard::LeaseGuard;
pub use serving_log::ServingLog;
