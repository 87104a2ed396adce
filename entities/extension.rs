//! Connects the entities of a node to its kernel.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ractor::{ActorCell, ActorRef, ActorRuntime, SpawnErr};
use tumen_actors::calls::{WorkerInfo, WorkerKind};
use tumen_actors::cluster::pubsub::Hub;
use tumen_actors::extension::{Declared, Extension, HealthReports, InPlace, WorkerParts, WorkerStart};
use tumen_actors::partitions::worker_table::ServeInbox;
use tumen_actors::restore_pause::RestorePause;
use tumen_actors::supervision::ActorTracker;
use tumen_core::storage::MemoryBudget;

use crate::decisions::budget::BudgetUse;
use crate::health::Reports;
use crate::kind::EntityKinds;
use crate::partition::store;
use crate::worker::EntityWorker;

impl Extension for EntityKinds {
    fn worker_kind(&self) -> Option<WorkerKind> {
        if self.all.is_empty() {
            return None;
        }
        Some(store::worker_kind(self.clone()))
    }

    fn spawn_worker(
        &self,
        parts: WorkerParts,
        info: WorkerInfo,
        manager: ActorCell,
    ) -> Result<(ActorRef<ServeInbox>, WorkerStart), SpawnErr> {
        ActorRuntime::spawn_linked_instant(None, EntityWorker { parts }, info, manager)
    }

    fn declared(&self) -> Declared {
        Declared {
            kinds: self.all.iter().map(|kind| kind.name).collect(),
            has_projections: self.all.iter().any(|kind| !kind.projections.is_empty()),
            // Each projection is listed among the effects too.
            has_effects: self.all.iter().any(|kind| kind.effects.len() > kind.projections.len()),
        }
    }

    fn handle_start(&self, actor_tracker: &ActorTracker, budget: MemoryBudget) {
        self.per_node.actor_tracker.get_or_init(|| actor_tracker.clone());
        // The cached states must leave half of the memory for the entities that handle messages.
        self.per_node.decoded_states.set_len_max(budget.active() / 2);
    }

    fn handle_memory_limit(&self, memory: u64, replicas: u32) {
        self.per_node.message_budget.set_limit(BudgetUse::limit_for(memory, replicas));
    }

    fn health_reports(&self, hub: &Hub, pause: &RestorePause) -> Box<dyn HealthReports> {
        Box::new(Reports::new(self, hub, pause))
    }

    fn limits_used(&self) -> Vec<(&'static str, f64)> {
        vec![
            ("waiting_messages", self.per_node.message_budget.used_ratio()),
            ("waiting_effects", self.per_node.backlogs.effects_ratio()),
            ("waits", self.per_node.waits_ratio()),
        ]
    }

    fn parked_waits(&self) -> u64 {
        self.per_node.waits.load(Ordering::Relaxed)
    }

    fn in_place(&self) -> Arc<InPlace> {
        Arc::clone(&self.per_node.in_place)
    }
}
