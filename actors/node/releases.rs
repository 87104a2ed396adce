//! Postpones the release of a partition while its stop could fail a call, unless this node leaves.
//!
//! The partition serves as before meanwhile. The leader moves the others, and this one when its release arrives.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::cluster::departures::Departures;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::lease::Release;
use tumen_core::cluster::member::Status;
use tumen_core::cluster::pins::Pins;
use tumen_core::ids::{GroupId, PartitionId};

use super::parts::NodeParts;
use crate::opaque::Opaque;
use crate::partitions::partition_manager::PartitionManagerMsg;
use crate::partitions::worker_table::WorkerSlot;
use crate::task;

const CHECK_EVERY: Duration = Duration::from_millis(10);
/// A handler that begins after the request counts from this age. A partition under load always runs younger ones.
const LONG_FROM: Duration = Duration::from_secs(1);
/// On a full node, ordinary handlers take most of the default deadline of calls, and only a move relieves them.
const LONG_ON_FULL_NODE_FROM: Duration = Duration::from_secs(5);
/// Longest wait. After it a repair goes ahead, and an optional move is dropped until the leader requests it again.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The leader requests the release of these partitions.
pub(super) fn handle_request(parts: &Arc<Opaque<NodeParts>>, releases: Vec<Release>) {
    let may_wait = !is_leaving(parts);
    let mut due = Vec::new();
    let mut postponed = Vec::new();
    for release in releases {
        if may_wait
            && release.partition.group == GroupId::Users
            && let Some(slot) = parts.runtime.worker_table.slot(release.partition)
            && slot.fence().epoch == release.epoch
            && slot.has_work_since(Duration::ZERO)
        {
            // The leader repeats its request, and one wait serves all.
            if slot.postpone_release() {
                postponed.push(slot);
            }
        } else {
            due.push(release);
        }
    }

    begin(parts, due);
    if !postponed.is_empty() {
        task::spawn(release_after_work(Arc::clone(parts), postponed));
    }
}

async fn release_after_work(parts: Arc<Opaque<NodeParts>>, mut slots: Vec<Arc<WorkerSlot>>) {
    let begun = Instant::now();
    while !slots.is_empty() {
        sleep(CHECK_EVERY).await;
        // The node may have joined another cluster, whose epochs are unrelated.
        slots.retain(|slot| slot.is_open());

        let waited = begun.elapsed();
        let must_move = is_leaving(&parts);
        let is_full = parts.runtime.lease_guard.overseer().usage().is_full();
        let long_from = if is_full { LONG_ON_FULL_NODE_FROM } else { waited.min(LONG_FROM) };
        let is_free = |slot: &WorkerSlot| must_move || !slot.has_work_since(long_from);
        let mut due = Vec::new();
        for slot in slots.extract_if(.., |slot| waited >= WAIT_MAX || is_free(slot)) {
            slot.forget_release();
            let fence = slot.fence();
            if is_free(&slot) || !is_optional(&parts, fence.partition) {
                due.push(Release { partition: fence.partition, epoch: fence.epoch });
            }
        }
        begin(&parts, due);
    }
}

/// Returns whether only the balance depends on a move. The request doesn't say so, and the leader changes no replica of a
/// partition whose release it awaits. So any trouble counts as a possible repair.
fn is_optional(parts: &NodeParts, partition: PartitionId) -> bool {
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    let Some(assignment) = snapshot.assignment(partition) else { return false };
    let Some((health, _)) = parts.view.health.last() else { return false };

    let is_uneven = |it: &Reason| matches!(it, Reason::PrimariesUneven { .. } | Reason::CopiesUneven { .. });
    let is_ordered = (parts.configuration.of(snapshot.cluster))
        .is_some_and(|it| Pins::of(&it, &snapshot.members).is_by_operator(partition.index));
    !is_ordered
        && health.reasons.iter().all(is_uneven)
        && assignment.copies.iter().all(|at| snapshot.members[*at as usize].status == Status::Up)
}

fn begin(parts: &NodeParts, releases: Vec<Release>) {
    if !releases.is_empty() {
        parts.runtime.ports.manager.cast(PartitionManagerMsg::RequestRelease(releases));
    }
}

fn is_leaving(parts: &NodeParts) -> bool {
    let configuration = parts.view.snapshots.cluster().and_then(|cluster| parts.configuration.of(cluster));
    parts.lifecycle.is_stopping()
        || configuration.is_some_and(|it| Departures::of(&it).get(&parts.id).is_some())
}
