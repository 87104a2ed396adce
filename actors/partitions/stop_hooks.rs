//! Gracefully stops a partition's workers, before a planned move or when their node shuts down.
//!
//! ```text
//!  tasks finish ─▶ busy actors finish ─▶ calls wait, the rest finishes ─▶ the slot admits nothing ─▶ hooks ─▶ the actors end
//!  └───── all other actors serve ─────┘ ◀─ that takes long ─┘
//! ```
//!
//! The watchdog limits each handler and hook. The timeouts here only stop an actor that is stuck elsewhere.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tumen_core::ids::GroupId;
use tumen_core::partitions::entry::Changes;

use super::worker_table::{Mailbox, PartitionWorkerMsg, WorkerSlot, WorkerTable};
use crate::alarm::LEASE_CHECK_EVERY;
use crate::calls::state_machine::DurableLog;
use crate::cluster::lease_guard::LeaseGuard;
use crate::task;

/// Maximum wait until other replicas have the changes of the hooks. Their nodes may be stopping too.
const REPLICATE_WITHIN: Duration = Duration::from_millis(250);
/// Time for an actor's own work in each step, in addition to the application's code.
const MARGIN: Duration = Duration::from_secs(1);
/// A stopping node that had no lease for this long expects none.
const LEASE_RETURNS_WITHIN: Duration = Duration::from_secs(1);
/// Longest time for which calls are held back while other actors finish their work. It is well below the default call
/// timeout.
const HOLD_FOR: Duration = Duration::from_secs(2);
/// Number of times that a stopping partition serves again after that time.
const RESUMPTIONS_MAX: u32 = 4;

/// Lets the handlers of a partition finish, and runs its hooks. The partition's log still accepts changes.
pub(super) async fn hand_over(slot: &Arc<WorkerSlot>) {
    slot.set_moving();
    slot.begin_stopping();
    finish_work(std::slice::from_ref(slot)).await;
    run_hooks(slot).await;
}

/// Waits until no task, handler or effect is running. The slots keep serving while slow work finishes, and each call
/// may start more work. So the wait can complete only while calls are held back.
async fn finish_work(slots: &[Arc<WorkerSlot>]) {
    let hold_calls = |holds| slots.iter().for_each(|slot| slot.hold_calls(holds));
    finish_tasks(slots).await;
    finish_workers(slots, |worker| worker.supervised().is_busy()).await;

    for resumptions in 0..=RESUMPTIONS_MAX {
        hold_calls(true);
        let mut rest = pin!(finish_workers(slots, |_| true));
        if timeout(HOLD_FOR, &mut rest).await.is_ok() {
            return;
        }

        tracing::debug!(resumptions, "stopping partition waits for work that began during its stop");
        hold_calls(resumptions == RESUMPTIONS_MAX);
        rest.await;
    }
}

/// Waits for the running handlers of some workers, and then for the tasks that have begun meanwhile.
async fn finish_workers(slots: &[Arc<WorkerSlot>], is_meant: fn(&Mailbox) -> bool) {
    let mut workers = Vec::new();
    for slot in slots {
        workers.extend(reachable(slot).filter(|worker| is_meant(worker)).map(finish));
    }
    task::join_all(workers).await;
    finish_tasks(slots).await;
}

async fn finish_tasks(slots: &[Arc<WorkerSlot>]) {
    task::join_all(slots.iter().map(|slot| slot.tasks().finish())).await;
}

/// Stops the actors of a closed slot. Returns whether all of them have certainly exited.
pub(super) async fn stop_actors(slot: &WorkerSlot) -> bool {
    let stops = slot.workers().iter().map(|worker| async move {
        let hooks = if slot.waits_for_log(worker) { Duration::ZERO } else { stop_limit(worker) };
        // The first call also fails for an actor that has already stopped.
        worker.stop_and_wait(hooks + MARGIN).await || worker.actor.kill_and_wait(Some(MARGIN)).await.is_ok()
    });
    task::join_all(stops).await.into_iter().all(|has_ended| has_ended)
}

/// Stops the workers and entities of the partitions that no other node takes over. Returns at the deadline at the latest.
pub(crate) async fn stop_remaining(table: &WorkerTable, lease_guard: &LeaseGuard, deadline: Instant) {
    tokio::select! {
        biased;
        () = stop_open_slots(table, lease_guard, deadline) => {}
        () = drop_handlers_without_lease(table, lease_guard) => {}
        () = tokio::time::sleep_until(deadline) => {
            for slot in table.slots() {
                let busy = slot.workers().iter().filter(|worker| worker.supervised().is_busy());
                busy.for_each(|worker| kill(worker, "its node has reached its stop_deadline"));
            }
        }
    }
}

/// Drops the handlers that still run, so that the other workers of their partitions have time for their hooks.
pub(crate) fn end_handlers(table: &WorkerTable) {
    for slot in table.slots() {
        let busy = slot.workers().iter().filter(|worker| worker.supervised().is_busy());
        busy.for_each(|worker| worker.supervised().kill_at(Instant::now()));
        slot.tasks().close_finishing();
    }
}

async fn stop_open_slots(table: &WorkerTable, lease_guard: &LeaseGuard, deadline: Instant) {
    // Loop, because another stopping node may hand a partition over to this node in the meantime.
    loop {
        let mut slots = table.slots();
        slots.retain(|slot| slot.fence().partition.group == GroupId::Users && slot.begin_stopping());
        if slots.is_empty() {
            return table.handovers().wait().await;
        }
        finish_work(&slots).await;
        tokio::select! {
            biased;
            () = deactivate_entities(&slots) => {}
            // No call succeeds without a lease, so the slots have no reason to stay open.
            () = wait_without_lease(lease_guard, Duration::ZERO) => {}
            () = sleep(deadline.saturating_duration_since(Instant::now()) / 2) => {}
        }
        task::join_all(slots.iter().map(|slot| run_last_hooks(slot))).await;
    }
}

async fn run_last_hooks(slot: &WorkerSlot) {
    run_hooks(slot).await;
    if let Some(log) = slot.log() {
        drop(timeout(REPLICATE_WITHIN, log.make_durable(Changes::default())).await);
    }
}

/// Aborts the handlers once the node has no lease. No handler can continue without one, so the stop would wait in vain.
/// Never returns.
async fn drop_handlers_without_lease(table: &WorkerTable, lease_guard: &LeaseGuard) {
    wait_until_lease_is_lost(lease_guard).await;
    for slot in table.slots() {
        slot.close();
    }
    std::future::pending::<()>().await;
}

/// Completes once a stopping node expects no further lease.
pub(crate) async fn wait_until_lease_is_lost(lease_guard: &LeaseGuard) {
    wait_without_lease(lease_guard, LEASE_RETURNS_WITHIN).await;
}

async fn wait_without_lease(lease_guard: &LeaseGuard, time: Duration) {
    while lease_guard.closed_for().is_none_or(|closed_for| closed_for < time) {
        sleep(LEASE_CHECK_EVERY).await;
    }
}

/// Runs `on_deactivate` while the slots are open, so that it can call other entities.
async fn deactivate_entities(slots: &[Arc<WorkerSlot>]) {
    let mut hooks = Vec::new();
    for slot in slots {
        hooks.extend(reachable(slot).map(|worker| notify(worker, PartitionWorkerMsg::NodeStopping)));
    }
    task::join_all(hooks).await;
}

async fn finish(worker: &Mailbox) {
    worker.supervised().kill_at(Instant::now() + stop_limit(worker));
    take_step(worker, PartitionWorkerMsg::Finish, stop_limit(worker)).await;
}

async fn run_hooks(slot: &WorkerSlot) {
    slot.stop_admitting();
    // The last handler, the handover and the stop each get the full stop timeout.
    task::join_all(
        reachable(slot).map(|worker| take_step(worker, PartitionWorkerMsg::HandOver, 3 * stop_limit(worker))),
    )
    .await;
}

async fn take_step(worker: &Mailbox, step: fn(oneshot::Sender<()>) -> PartitionWorkerMsg, limit: Duration) {
    if timeout(limit + MARGIN, notify(worker, step)).await.is_err() {
        kill(worker, "it did not stop within its limit");
    }
}

fn notify(worker: &Mailbox, step: fn(oneshot::Sender<()>) -> PartitionWorkerMsg) -> oneshot::Receiver<()> {
    let (done, ended) = oneshot::channel();
    // A worker that just stopped has nothing to do.
    worker.send(step(done));
    ended
}

fn kill(worker: &Mailbox, reason: &str) {
    worker.supervised().record_kill(reason);
    worker.kill();
}

/// The workers that read their mailboxes. The others have run none of the application's code.
fn reachable(slot: &WorkerSlot) -> std::vec::IntoIter<&Mailbox> {
    Vec::from_iter(slot.workers().iter().filter(|worker| !slot.waits_for_log(worker))).into_iter()
}

fn stop_limit(worker: &Mailbox) -> Duration {
    worker.supervised().policy().stop_limit()
}
