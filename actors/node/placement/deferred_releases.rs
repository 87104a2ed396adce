//! Postpones the release of a partition while its stop would interrupt work, unless this node leaves.
//!
//! The partition keeps serving in the meantime. The leader moves the other partitions, and moves this one when its
//! release arrives.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::cluster::consensus::lease::Release;
use tumen_core::cluster::membership::departures::Departures;
use tumen_core::cluster::placement::coordinator::Urgency;
use tumen_core::cluster::placement::failed_starts::FailedStartsReport;
use tumen_core::ids::GroupId;

use super::placement_reports::failed_starts;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::partitions::manager_messages::PartitionManagerMsg;
use crate::partitions::worker_table::{ReleaseRequest, WorkerSlot};
use crate::supervision::Reported;
use crate::task;
use crate::tasks::MoveDelay;

const CHECK_EVERY: Duration = Duration::from_millis(10);
/// Interval at which `tumen actors` learns what a release waits for.
const LIST_EVERY: Duration = Duration::from_secs(1);
/// A handler that starts after the request delays the release only once it has run this long. A partition under load
/// always has younger handlers.
const LONG_FROM: Duration = Duration::from_secs(1);
/// The same threshold on a saturated node. There, ordinary handlers take most of the default call timeout, and only a
/// move can relieve them.
const LONG_ON_FULL_NODE_FROM: Duration = Duration::from_secs(5);
/// Longest delay for a move that is not optional.
const NEEDED_WITHIN: Duration = Duration::from_secs(60);
/// Longest wait for streams. A partition has many actors, so it may never be without them.
const STREAMS_WITHIN: Duration = Duration::from_secs(300);
/// By this time, a leader that still wants an optional move has sent its request again.
const REPEATED_WITHIN: Duration = Duration::from_secs(75);

/// Handles the leader's request to release these partitions.
pub(crate) fn handle_request(parts: &Arc<Opaque<NodeParts>>, releases: Vec<Release>, urgency: Urgency) {
    let may_wait = !is_leaving(parts);
    let mut due = Vec::new();
    let mut postponed = Vec::new();
    for release in releases {
        if may_wait
            && release.partition.group == GroupId::Users
            && let Some(slot) = parts.runtime.worker_table.slot(release.partition)
            && slot.fence().epoch == release.epoch
            && (slot.has_work_since(Duration::ZERO)
                || (urgency == Urgency::Optional && slot.tasks().move_delay().is_some()))
        {
            // The leader resends its request, and one wait serves all copies of it.
            if slot.postponed_release().replace(ReleaseRequest { urgency, at: Instant::now() }).is_none() {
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
    let mut listed_at = begun;
    let mut delays = Vec::new();
    while !slots.is_empty() {
        sleep(CHECK_EVERY).await;
        // The node may have joined another cluster, whose epochs are unrelated.
        slots.retain(|slot| slot.is_open());

        let must_move = is_leaving(&parts);
        let is_full = parts.runtime.lease_guard.actor_tracker().usage().is_full();
        let mut due = Vec::new();
        slots.retain(|slot| {
            let mut postponed = slot.postponed_release();
            let Some(ReleaseRequest { urgency, at }) = *postponed else { return false };
            let is_due = must_move || may_stop(slot, urgency, begun.elapsed(), is_full);
            if !is_due && at.elapsed() < REPEATED_WITHIN {
                return true;
            }

            // Skip an optional move while a worker is down. The request may predate that failure, and this partition
            // might not start again either.
            if is_due && (urgency == Urgency::Needed || must_move || !is_any_worker_down(&parts)) {
                due.push(Release { partition: slot.fence().partition, epoch: slot.fence().epoch });
            }
            *postponed = None;
            false
        });
        begin(&parts, due);

        if listed_at.elapsed() >= LIST_EVERY {
            listed_at = Instant::now();
            // The previous reports are dropped last, so that a delay keeps its age.
            let current = slots.iter().flat_map(|slot| report_delays(slot)).collect();
            drop(std::mem::replace(&mut delays, current));
        }
    }
}

fn may_stop(slot: &WorkerSlot, urgency: Urgency, waited: Duration, is_full: bool) -> bool {
    let long_from = if is_full { LONG_ON_FULL_NODE_FROM } else { waited.min(LONG_FROM) };
    let has_calls = slot.has_work_since(long_from);
    match urgency {
        Urgency::Needed => !has_calls || waited >= NEEDED_WITHIN,
        Urgency::Optional if has_calls => false,
        Urgency::Optional => match slot.tasks().move_delay() {
            None => true,
            Some(MoveDelay::Stream) => is_full || waited >= STREAMS_WITHIN,
            Some(MoveDelay::ScheduledRun | MoveDelay::UnmovableTask) => false,
        },
    }
}

fn report_delays(slot: &WorkerSlot) -> impl Iterator<Item = Reported> {
    slot.report_work_since(LONG_FROM).chain(slot.tasks().report_move_delays())
}

fn is_any_worker_down(parts: &NodeParts) -> bool {
    let Some(snapshot) = parts.view.snapshots.newest() else { return false };
    failed_starts(&parts.hub, &snapshot).values().any(FailedStartsReport::has_worker_down)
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
