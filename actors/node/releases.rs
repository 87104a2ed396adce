//! Postpones the release of a partition while its stop could fail a call, unless this node leaves.
//!
//! The partition serves as before meanwhile. The leader moves the others, and this one when its release arrives.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::cluster::departures::Departures;
use tumen_core::cluster::lease::Release;
use tumen_core::ids::GroupId;

use super::parts::NodeParts;
use crate::opaque::Opaque;
use crate::partitions::partition_manager::PartitionManagerMsg;
use crate::partitions::worker_table::WorkerSlot;
use crate::task;

const CHECK_EVERY: Duration = Duration::from_millis(10);
/// A handler that begins after the request counts from this age. A partition under load always runs younger ones.
const LONG_FROM: Duration = Duration::from_secs(1);
/// Longest wait. The request doesn't say why the partition moves, and a repair must not wait for a handler that hangs.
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
            postponed.push(slot);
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
        let must_move = waited >= WAIT_MAX || is_leaving(&parts);
        let due = slots.extract_if(.., |slot| must_move || !slot.has_work_since(waited.min(LONG_FROM)));
        let fences = due.map(|slot| slot.fence());
        begin(&parts, fences.map(|it| Release { partition: it.partition, epoch: it.epoch }).collect());
    }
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
