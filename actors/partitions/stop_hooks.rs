//! Deactivates the entities of partitions that no other node takes over, before their node stops.
//!
//! ```text
//!  slots open: hooks can call other entities ─▶ slots closed: hooks of the entities that are active again ─▶ replicas
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tumen_core::entities::WORKER_KIND;
use tumen_core::partitions::entry::Changes;

use super::lease_guard::LeaseGuard;
use super::partition_manager::HAND_OVER_HOOKS_WITHIN;
use super::partition_worker::PartitionWorkerMsg;
use super::state_machine::DurableLog;
use super::worker_table::{Mailbox, WorkerSlot, WorkerTable};
use crate::alarm::LEASE_CHECK_EVERY;

/// Maximum wait until other replicas have the changes of the hooks. Their nodes may be stopping too.
const REPLICATE_WITHIN: Duration = Duration::from_millis(250);

/// Runs `on_deactivate` for all active entities, and closes their slots. Returns at the deadline at the latest.
pub(crate) async fn deactivate_entities(table: &WorkerTable, lease_guard: &LeaseGuard, deadline: Instant) {
    let patience = deadline.saturating_duration_since(Instant::now()) / 2;
    let slots = open_entity_slots(table);
    tokio::select! {
        biased;
        () = notify_entity_workers(&slots, PartitionWorkerMsg::NodeStopping) => {}
        // No call succeeds without a lease, so the slots have no reason to stay open.
        () = wait_until_closed(lease_guard) => {}
        () = sleep(patience) => {}
    }
    if timeout_at(deadline, close_entity_slots(table)).await.is_err() {
        tracing::warn!("handlers of entities cancelled, their node stops");
    }
}

async fn close_entity_slots(table: &WorkerTable) {
    // Another node that stops may hand a partition over to this one meanwhile.
    loop {
        let slots = open_entity_slots(table);
        slots.iter().for_each(|slot| slot.close());
        let hooks = notify_entity_workers(&slots, PartitionWorkerMsg::HandOver);
        let _ = timeout(HAND_OVER_HOOKS_WITHIN, hooks).await;
        table.hand_over_hooks().wait().await;
        if slots.is_empty() {
            return;
        }
        let logs = slots.iter().filter_map(|slot| slot.log());
        drop(timeout(REPLICATE_WITHIN, join_all(logs.map(|log| log.make_durable(Changes::default())))).await);
    }
}

/// The open slots with a worker for entities. One whose log isn't open yet has no active entity.
fn open_entity_slots(table: &WorkerTable) -> Vec<Arc<WorkerSlot>> {
    let mut slots = table.slots();
    slots.retain(|slot| slot.is_open() && slot.log().is_some() && entity_worker(slot).is_some());
    slots
}

fn entity_worker(slot: &WorkerSlot) -> Option<&Mailbox> {
    slot.workers().iter().find(|worker| worker.kind.as_str() == WORKER_KIND)
}

/// Sends each worker a message, and waits until all have dropped its channel.
async fn notify_entity_workers(
    slots: &[Arc<WorkerSlot>],
    message: fn(oneshot::Sender<()>) -> PartitionWorkerMsg,
) {
    let workers = slots.iter().filter_map(|slot| entity_worker(slot));
    let hooks = workers.map(|worker| {
        let (done, ended) = oneshot::channel();
        // A worker that just stopped has no hook to run.
        drop(worker.actor().cast(message(done)));
        ended
    });
    join_all(hooks).await;
}

async fn wait_until_closed(lease_guard: &LeaseGuard) {
    while lease_guard.is_open() {
        sleep(LEASE_CHECK_EVERY).await;
    }
}
