//! The seam between the kernel and an optional runtime on top of it, such as that of entities.
//!
//! ```text
//!  tumen ─ Settings::extension ─▶ kernel ─ starts, measures and stops ─▶ dyn Extension
//! ```
//!
//! An extension runs one built-in kind of worker in each partition. The kernel stores, replicates and transfers that
//! worker's rows without the extension, so a node that has none still keeps the data of other nodes.

mod in_place;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use ractor::{ActorCell, ActorRef, SpawnErr};
use tumen_core::UnixMillis;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::partitions::entry::KindIndex;
use tumen_core::storage::MemoryBudget;

pub use self::in_place::InPlace;
use crate::calls::{WorkerInfo, WorkerKind};
use crate::cluster::LeaseGuard;
use crate::cluster::pubsub::Hub;
use crate::partitions::Router;
pub use crate::partitions::partition_manager::WorkerStart;
use crate::partitions::worker_table::{ServeInbox, WorkerReceiver};
use crate::replication::Replication;
use crate::restore_pause::RestorePause;
use crate::supervision::ActorTracker;

/// Everything that the kernel knows about the runtime on top of it.
pub trait Extension: Send + Sync + 'static {
    /// The kind of worker to host with the application's own. `None` if the application doesn't use the extension.
    fn worker_kind(&self) -> Option<WorkerKind>;

    /// Spawns the actor of that kind for one partition, linked to `manager`.
    ///
    /// # Errors
    /// ractor can't spawn the actor.
    fn spawn_worker(
        &self,
        parts: WorkerParts,
        info: WorkerInfo,
        manager: ActorCell,
    ) -> Result<(ActorRef<ServeInbox>, WorkerStart), SpawnErr>;

    /// What the application has registered with the extension.
    fn declared(&self) -> Declared;

    /// Called once, before the node reads its replicas.
    fn handle_start(&self, actor_tracker: &ActorTracker, budget: MemoryBudget);

    /// Called after each measurement of the node's memory, with its limit in bytes and the number of replicas that each
    /// partition has.
    fn handle_memory_limit(&self, memory: u64, replicas: u32);

    /// Creates the extension's health reports.
    fn health_reports(&self, hub: &Hub, pause: &RestorePause) -> Box<dyn HealthReports>;

    /// The name and the utilisation of each of the extension's limits, where 1 means that the limit is reached.
    fn limits_used(&self) -> Vec<(&'static str, f64)>;

    /// Number of requests that are parked in the extension's workers until something changes.
    fn parked_waits(&self) -> u64;

    /// The work that delays the node's departure.
    fn in_place(&self) -> Arc<InPlace>;
}

/// What the application has registered with an extension.
#[derive(Clone, Debug, Default)]
pub struct Declared {
    /// The names of the kinds that the extension's worker runs. The node announces them, and guards their data.
    pub kinds: Vec<&'static str>,
    /// True if a kind has a projection.
    pub has_projections: bool,
    /// True if a kind can start attempts that [`InPlace`] tracks.
    pub has_effects: bool,
}

/// The handles that an extension's worker gets from its node.
pub struct WorkerParts {
    /// The worker's inbox.
    pub receiver: WorkerReceiver,
    /// Number of messages in the inbox and in the worker's own queues.
    pub waiting: Arc<AtomicUsize>,
    /// The node's lease.
    pub lease_guard: LeaseGuard,
    /// The logs of the node's partitions.
    pub replication: Replication,
    /// Calls other partitions.
    pub router: Router,
    /// The worker's index among the node's replicated kinds.
    pub kind_index: KindIndex,
}

/// The reports that an extension exchanges with the other nodes.
pub trait HealthReports: Send + Sync {
    /// Publishes this node's reports and collects those of the members. Returns true if the reasons have changed.
    fn refresh(&self, snapshot: &Snapshot, now: UnixMillis) -> bool;

    /// The reasons for the health monitor.
    fn reasons(&self, now: UnixMillis) -> Vec<Reason>;
}
