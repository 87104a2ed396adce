//! Writes the copy for the changes that [wait](crate::names::registry::copy_waits) for it.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tumen_core::cluster::arbiter::CopyProblem;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;

use super::{Outlook, record_outcome, refresh, store_copy};
use crate::clock;
use crate::names::registry::copy_waits::{Awaited, Room};
use crate::node::arbiter::cluster_copy::{CopyClient, CopyFailure, Form, Overwrite, Stored};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;

/// Interval between checks while this node can't write a change yet.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// The same while another node's change has not reached this node's table, which takes about one message.
const TABLE_CHECK_EVERY: Duration = Duration::from_millis(2);

/// Tries once to store the changes that wait, and then pauses for as long as the store needs.
pub(super) async fn confirm(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    local_copy: &mut Option<ClusterCopy>,
) {
    let waits = &parts.runtime.names.peers().copy_waits;
    let Some(snapshot) = parts.view.snapshots.newest() else { return sleep(CHECK_EVERY).await };
    let lineage = Lineage::from(&*snapshot);
    let_renewal_pass(parts, arbitration, lineage).await;

    let mut points = waits.points_of(lineage);
    let previous =
        local_copy.take().filter(|it| it.holder == lineage).unwrap_or_else(|| ClusterCopy::new(lineage));
    let current = local_copy.insert(refresh(parts, previous).await.0);
    points.retain(|point| current.has(*point));
    if points.is_empty() {
        return sleep(TABLE_CHECK_EVERY).await;
    }

    let begun = Instant::now();
    let outcome = store_copy(parts, arbitration, copy_client, current, Outlook::of(parts), &points).await;
    note_room(parts, copy_client, &outcome);
    let is_too_large = matches!(outcome, Err(CopyFailure::TooLarge { .. }));
    // A takeover restores only a copy that the record marks as valid.
    if is_too_large || (outcome.is_ok() && !arbitration.copy_status().is_valid) {
        record_outcome(parts, arbitration, copy_client, lineage, &outcome).await;
    }

    let is_served = |it: &Awaited| it.lineage == lineage && points.binary_search(&it.point).is_ok();
    let mut failure = outcome.as_ref().err().map(ToString::to_string);
    let is_confirmed = outcome.is_ok() && arbitration.copy_status().is_valid;
    if is_confirmed {
        waits.finish(|it| is_served(it).then_some(Ok(())));
    } else if is_too_large {
        waits.finish(|it| failure.clone().filter(|_| is_served(it) && !it.is_deletion).map(Err));
        // Only deletions can make room, so they are stored without the changes that don't fit.
        if waits.has(is_served) {
            match store_deletions(arbitration, copy_client, current).await {
                Ok(()) => waits.finish(|it| (is_served(it) && it.is_deletion).then_some(Ok(()))),
                Err(err) => failure = Some(err.to_string()),
            }
        }
    }
    waits.set_failure(failure);

    let pause = match outcome {
        // Two nodes that retry at the same moment could keep failing each other's writes.
        Err(CopyFailure::Outrun) => begun.elapsed() * (clock::random_u64() % 16) as u32 / 8,
        Ok(_) if is_confirmed => copy_client.store.pause.saturating_sub(begun.elapsed()),
        Err(CopyFailure::Incomplete) | Ok(_) => CHECK_EVERY,
        Err(_) => arbitration.retry_delay(),
    };
    sleep(pause).await;
}

/// Removes from the stored copy what `local_copy` no longer has.
async fn store_deletions(
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    local_copy: &ClusterCopy,
) -> Result<(), CopyFailure> {
    // No takeover restores an invalid copy, so nothing can return from it.
    if !arbitration.copy_status().is_valid {
        return Ok(());
    }

    let mut fetched = copy_client.store.read().await?;
    let stored = fetched.copy.take().filter(|it| it.holder == local_copy.holder && local_copy.covers(it));
    let pruned = stored.ok_or(CopyFailure::Incomplete)?.pruned_by(local_copy);
    let time = fetched.time().unwrap_or_default();
    copy_client.store.replace(fetched, pruned, time, Form::Pruned, Overwrite::Update).await.map(drop)
}

/// A store may keep the record and the copy's head in one object, so that each write of the copy fails a renewal that is
/// under way. An overdue renewal therefore gets some time without such writes.
async fn let_renewal_pass(parts: &NodeParts, arbitration: &Arbitration, lineage: Lineage) {
    let until = Instant::now() + arbitration.window / 4;
    let is_overdue = || {
        let permit_left = parts.runtime.lease.permit().end(lineage).since(parts.clock.now());
        !permit_left.is_zero() && permit_left < arbitration.window / 2
    };
    while is_overdue() && Instant::now() < until {
        sleep(CHECK_EVERY).await;
    }
}

/// Lets this node reject the changes for which the copy has no room. Some room stays for tumen's own records, and for the
/// changes that other nodes admit at the same time.
pub(super) fn note_room(parts: &NodeParts, copy_client: &CopyClient, outcome: &Result<Stored, CopyFailure>) {
    let room = match outcome {
        Ok(stored) => Room::Exactly((copy_client.store.len_max / 16 * 15).saturating_sub(stored.header.len)),
        Err(CopyFailure::TooLarge { .. }) => Room::Exceeded,
        Err(_) => return,
    };
    parts.runtime.names.peers().copy_waits.set_room(room);
}

/// Updates the room on a node that hasn't written the copy lately. It reads the copy only if the record calls it large.
pub(super) async fn look_up_room(parts: &NodeParts, arbitration: &Arbitration, copy_client: &CopyClient) {
    let waits = &parts.runtime.names.peers().copy_waits;
    match arbitration.copy_status().problem {
        Some(CopyProblem::Outgrown) => waits.set_room(Room::Exceeded),
        Some(CopyProblem::Large) => {
            note_room(parts, copy_client, &copy_client.store.read().await.map(|it| it.stored));
        }
        Some(CopyProblem::Failing) | None => waits.set_room(Room::AtLeast(copy_client.store.len_max / 8)),
    }
}
