//! State that all entities of one node share.
//!
//! | File | Job |
//! |---|---|
//! | `backlogs` | statistics about the sent messages of the partitions whose primary is this node |
//! | `decoded_states` | the copies that queries share |
//! | `message_budget` | the memory that those messages use, by sender and name |
//! | `indexes` | the turns of builds and checks, and the indexes that the node distrusts |
//! | `open_indexes`, `index_rows` | the indexes that a lookup reads without their workers, and how their rows are read |

pub(crate) mod backlogs;
pub(crate) mod decoded_states;
pub(crate) mod index_rows;
pub(crate) mod indexes;
pub(crate) mod message_budget;
pub(crate) mod open_indexes;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tumen_actors::extension::InPlace;
use tumen_actors::supervision::ActorTracker;
use tumen_core::entities::Cron;

use self::decoded_states::DecodedStates;
use self::indexes::SharedIndexes;
use crate::per_node::backlogs::Backlogs;
use crate::per_node::message_budget::MessageBudget;

/// State that all entities of one node share.
#[derive(Debug, Default)]
pub struct PerNode {
    /// Statistics about the sent messages of the partitions whose primary is this node.
    pub backlogs: Backlogs,
    /// The memory that those messages use.
    pub message_budget: Arc<MessageBudget>,
    /// The attempts of effects that finish in place.
    pub in_place: Arc<InPlace>,
    /// True if each handler first runs on a copy whose result is dropped, for a test.
    pub runs_twice: bool,
    /// Identifies this build of the program.
    pub build: u64,
    /// See [`Calendar::read_cron`](tumen_core::entities::Calendar::read_cron).
    pub read_cron: Option<fn(&str) -> Option<Cron>>,
    /// Estimate of the memory of the active entities, in bytes.
    pub active_len: AtomicU64,
    /// The copies that queries share. They count as active entities.
    pub decoded_states: DecodedStates,
    /// Number of watches and queries that wait in the partitions that the node leads.
    pub waits: AtomicU64,
    /// Estimate of their memory, in bytes.
    pub waits_len: AtomicU64,
    /// What the indexes of the node's partitions share.
    pub indexes: SharedIndexes,
    /// The watchdog, for queries, which run outside a supervised actor. Set when the node starts.
    pub actor_tracker: OnceLock<ActorTracker>,
}

impl PerNode {
    /// Memory for the waits in all partitions of a node, in bytes. Further ones are `Overloaded`.
    pub(crate) const WAITS_LEN_MAX: u64 = 128 << 20;

    /// Estimate of the memory of all entities that are objects, in bytes.
    pub(crate) fn objects_len(&self) -> u64 {
        self.active_len.load(Ordering::Relaxed) + self.decoded_states.len()
    }

    /// The utilisation of the memory for waits.
    pub(crate) fn waits_ratio(&self) -> f64 {
        self.waits_len.load(Ordering::Relaxed) as f64 / Self::WAITS_LEN_MAX as f64
    }
}
