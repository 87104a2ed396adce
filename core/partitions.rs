//! Partitions: placement of their workers, write authority, replication and request tracking.
//!
//! ```text
//! fence          fencing token of a partition's primary
//! routing        key → partition, primary, epoch: the table that every node reads
//! reconcile      snapshot → workers to start and stop on this node
//! request        contents of a call, and its possible errors
//! refusal        the runtime's own refusals, read from their texts
//! replication    the replicated log
//! identity       ids by which a repeated request is recognised
//! entry          contents of one entry of a partition's log
//! session        client sessions: each request takes effect once, however often it is sent
//! content        content of a message with an idempotency key, whatever its bytes are
//! transfers      limits for the number and the speed of state transfers
//! replica_check  comparison of a partition's replicas
//! damage         repair of damaged rows from other replicas
//! request_stats  request statistics: every accepted request ends in exactly one way
//! invariants     invariants that are checked continuously
//! ```

pub mod anti_entropy;
pub mod content;
pub mod damage;
pub mod entry;
pub mod failure;
pub mod fence;
pub mod identity;
pub mod invariants;
pub mod message_names;
pub mod public_error;
pub mod reconcile;
pub mod reject_reason;
pub mod replica_check;
pub mod replication;
pub mod request;
pub mod request_stats;
pub mod routing;
pub mod session;
#[cfg(test)]
pub(crate) mod test_snapshots;
pub mod transaction;
pub mod transfers;

pub use crate::cluster::replication::replica_set;
