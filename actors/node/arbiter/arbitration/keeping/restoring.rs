//! Passes the copy to the lineage that a takeover begins. [`arbitration`](super::super) has a worked example.
//!
//! ```text
//!  read_copy ─▶ describe_copy_in_claim ─▶ swap the claim ─▶ adopt_copy ─▶ bootstrap or recover ─▶ restore_directories
//! ```
//!
//! The read comes before the claim, so a node that can't get the copy leaves the record to one that can. The adoption comes after
//! the claim, because only the winner may relabel the copy.
//!
//! In this file, `survivor` is the lineage whose data this node has. It is `None` for a bootstrapping node.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::arbiter::{CopyStatus, Histories, Kinship, Loss, Record};
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{NodeBoot, PartitionId};
use tumen_core::names::arbiter::cluster_copy::{ClusterCopy, with_number_floor};
use tumen_core::names::arbiter::kept::Contents;
use tumen_core::names::directories;
use tumen_core::names::registry::request::Request;

use super::{preserving, refresh};
use crate::names::failure::NameFailure;
use crate::node::arbiter::cluster_copy::{CopyClient, CopyFailure, FetchedCopy, Form, Overwrite};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering::NotRecovered;
use crate::opaque::Opaque;
use crate::{maintenance_timer, task};

/// Interval between checks for directories that await the copy, while the node waits for one.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The interval while no directory is awaited. A new snapshot interrupts it.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Time for a directory to log one part.
const PART_WITHIN: Duration = Duration::from_secs(2);
/// Number of swaps with which a node tries to adopt the copy.
const ADOPTIONS_MAX: usize = 3;

/// Reads the copy before a claim, and preserves what the takeover would overwrite. `None`: the arbiter keeps no copy, or this
/// survivor may not use it.
pub(in crate::node::arbiter::arbitration) async fn read_copy(
    parts: &NodeParts,
    arbitration: &Arbitration,
    histories: &Histories,
) -> Result<Option<FetchedCopy>, NotRecovered> {
    let survivor = histories.survivor;
    let Some(copy_client) = &arbitration.copy_client else { return Ok(None) };
    let is_valid = arbitration.copy_status().is_valid;
    if survivor.is_some() && !is_valid {
        return Ok(None);
    }

    let mut fetched = copy_client.store.read().await.map_err(|err| block_takeover(copy_client, err))?;
    let is_needed = is_valid && survivor.is_none() && !arbitration.state.lock().is_ordered_to_bootstrap;
    if is_needed && fetched.exists() && fetched.copy.is_none() {
        return Err(block_takeover(copy_client, CopyFailure::Unreadable));
    }

    date_copy(arbitration, &mut fetched);
    let preserving = preserving::preserve_loser(parts, arbitration, copy_client, histories, fetched);
    let mut fetched = preserving.await.map_err(|err| block_takeover(copy_client, err))?;
    date_copy(arbitration, &mut fetched);
    Ok(Some(fetched))
}

/// Dates a copy from an earlier version, which wrote no time. If that version kept the copy up to date, the copy is as
/// old as the record.
fn date_copy(arbitration: &Arbitration, fetched: &mut FetchedCopy) {
    if let Some(record) = arbitration.state.lock().watch.stored()
        && fetched.copy.as_ref().is_some_and(|it| it.holder == record.holder)
        && record.copy_status.is_valid
        && !record.copy_status.is_behind()
    {
        fetched.stored.header.time.get_or_insert(record.time);
    }
}

/// Passes the copy to the generation of this node's claim. Returns the configuration with which that generation begins.
/// Returns none if the node adopts no copy, or is a survivor that has all of it.
pub(in crate::node::arbiter::arbitration) async fn adopt_copy(
    parts: &NodeParts,
    arbitration: &Arbitration,
    histories: &Histories,
    claim: &Record,
    fetched: Option<FetchedCopy>,
) -> Result<Option<Configuration>, NotRecovered> {
    let Some(copy_client) = &arbitration.copy_client else { return Ok(None) };
    let Some(fetched) = fetched else { return Ok(None) };
    *copy_client.obstacle.lock() = None;
    if !claim.copy_status.is_valid {
        return Ok(None);
    }

    let inherited = adopt(parts, copy_client, histories, claim, fetched)
        .await
        .map_err(|err| block_takeover(copy_client, err))?;
    let Some(survivor) = histories.survivor else {
        tracing::info!(children = inherited.child_count(), "restoring the arbiter's copy of the children");
        let configuration =
            inherited.configuration_after(None, &Configuration::default()).unwrap_or_default();
        return Ok(Some(with_number_floor(configuration, claim.time)));
    };

    let table = parts.runtime.names.table();
    let held = parts.runtime.replication.replicas().replica_contents();
    // Otherwise the nodes add what their tables have to the replicas.
    let has_copy_all = preserving::has_copy_all(parts);
    let mut is_any_restored = false;
    for directory in directories() {
        let logged = held.iter().find(|it| it.partition == directory).map(|it| it.last).unwrap_or_default();
        let position = if has_copy_all { logged } else { table.position(directory).max(logged) };
        let is_outdated = inherited.is_ahead_of(survivor, directory, position);
        table.set_outdated(directory, is_outdated);
        is_any_restored |= is_outdated;
    }

    let own = preserving::own_configuration(parts, survivor).unwrap_or_default();
    let newer = inherited.configuration_after(Some(survivor), &own);
    if !is_any_restored {
        return Ok(newer);
    }
    Ok(Some(with_number_floor(newer.unwrap_or_else(|| Configuration::clone(&own)), claim.time)))
}

/// Adds two facts to a claim: what the new lineage descends from, and whether this node will adopt the copy. The latter
/// keeps a later takeover from restoring a copy that this takeover has rejected. A bootstrapping node's claim also states what was
/// lost with the previous cluster.
///
/// `None`: the copy has become valid since this node decided not to read it, so the takeover has to start again.
pub(in crate::node::arbiter::arbitration) fn describe_copy_in_claim(
    mut claim: Record,
    previous_record: Option<&Record>,
    fetched: Option<&FetchedCopy>,
    histories: &Histories,
    digests: Vec<u32>,
) -> Option<Record> {
    let is_bootstrapper = histories.survivor.is_none();
    if claim.copy_status.is_valid && fetched.is_none() {
        return None;
    }

    // The cookies differ if an operator has let this node take over another cluster's record. That cluster's children
    // must not run here.
    let shares_cookie =
        |it: &Record| it.cookies.is_empty() || it.cookies.iter().any(|one| claim.cookies.contains(one));
    let may_adopt =
        claim.copy_status.is_valid && (!is_bootstrapper || previous_record.is_some_and(shares_cookie));
    let copy = fetched.and_then(|it| it.copy.as_ref()).filter(|_| may_adopt);
    if copy.is_none() {
        claim.copy_status = CopyStatus::default();
    }
    claim.copy_status.copy_time = fetched.and_then(FetchedCopy::time);
    claim.copy_status.adopted_at = copy.map(|_| claim.time);
    claim.ancestors =
        histories.ancestors(copy.map(|it| (it.holder, claim.copy_status.copy_time.unwrap_or_default())));
    claim.inherited.splice(..0, digests);

    if is_bootstrapper {
        let loss = match (copy, previous_record) {
            (Some(copy), Some(previous_record)) => copy
                .loss_after(previous_record)
                .or(previous_record.loses_data_to(&claim).then_some(Loss::Data)),
            _ if fetched.is_some_and(FetchedCopy::exists) => Some(Loss::CopyUnused),
            (_, Some(_)) => Some(Loss::Cluster),
            (_, None) => None,
        };
        claim.loss = loss.map(|loss| (loss, claim.time));
    }
    Some(claim)
}

/// Notes for health why this node does not take over.
fn block_takeover(copy_client: &CopyClient, err: CopyFailure) -> NotRecovered {
    let text = format!("it does not have the arbiter's copy of the children: {err}");
    *copy_client.obstacle.lock() = Some(err);
    NotRecovered::Unable(text)
}

/// Relabels the stored copy with the claim's lineage, and adds what a survivor has. Returns the copy as it was before, for the
/// survivor to compare its directories with. That is an empty one if the copy is from before the survivor's lineage.
async fn adopt(
    parts: &NodeParts,
    copy_client: &CopyClient,
    histories: &Histories,
    claim: &Record,
    mut fetched: FetchedCopy,
) -> Result<ClusterCopy, CopyFailure> {
    // A survivor's table may have more of a directory without a replica here than the copy, which will fill it.
    let mut local_copy = None;
    if let Some(survivor) = histories.survivor {
        local_copy = Some(refresh(parts, ClusterCopy::new(survivor)).await.0);
    }

    let copy_time = claim.copy_status.copy_time.unwrap_or_default();
    let next = claim.holder;
    let mut failure = CopyFailure::Outrun;
    for _ in 0..ADOPTIONS_MAX {
        let mut inherited = fetched.copy.take().ok_or(CopyFailure::Unreadable)?;
        let mut adopted = inherited.clone();
        if let Some(survivor) = histories.survivor
            && histories.kinship(inherited.holder, copy_time) == Kinship::UnrelatedEarlier
        {
            // Keep only the directories that the survivor doesn't have.
            adopted = adopted.adopted_by(survivor);
            inherited = ClusterCopy::new(survivor);
        }

        // Check the permit after the read. Once the permit has expired, the copy that was read may be a successor's.
        if parts.runtime.lease.permit().own_end(next) <= parts.clock.now() {
            break;
        }

        if let Some(local_copy) = &local_copy {
            adopted.merge(local_copy);
        }
        match copy_client
            .store
            .replace(fetched, adopted.adopted_by(next), claim.time, Form::Whole, Overwrite::Adoption)
            .await
        {
            Ok(_) => return Ok(inherited),
            Err(err @ CopyFailure::TooLarge { .. }) => {
                local_copy = None;
                failure = err;
            }
            Err(err) => failure = err,
        }

        // A swap whose response was lost may have succeeded.
        fetched = copy_client.store.read().await?;
        if fetched.copy.as_ref().is_some_and(|it| it.holder == next) {
            return Ok(inherited);
        }
    }
    Err(failure)
}

/// Restores the directories that this node leads, whenever one awaits the copy.
pub(super) async fn restore_directories(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let Some(copy_client) = &arbitration.copy_client else { return };
    let names = &parts.runtime.names;
    let mut snapshots = parts.view.snapshots.subscribe();
    let mut pause = RETRY_AFTER;
    loop {
        // The table receives a snapshot a moment after this task.
        if maintenance_timer::timeout(pause, snapshots.changed()).await.is_some() {
            pause = RETRY_AFTER;
            continue;
        }
        let awaiting: Vec<_> = directories().filter(|id| names.table().directory_awaits_copy(*id)).collect();
        pause = if awaiting.is_empty() { CHECK_EVERY } else { RETRY_AFTER };
        let Some(snapshot) = parts.view.snapshots.newest() else { continue };
        if !parts.runtime.lease_guard.is_open() {
            continue;
        }

        let mut led = Vec::new();
        let mut requests = Vec::new();
        for directory in awaiting {
            let Some(primary) = snapshot.assignment(directory).and_then(|it| snapshot.primary(it)) else {
                continue;
            };
            if *primary.id() == parts.id {
                led.push(directory);
            } else if !primary.info.shows(Mark::KeepsCopy) {
                // This primary restores nothing. Send it a request, because it writes its first entry only with its
                // first request.
                requests.push(names.catch_up(directory, RETRY_AFTER * 4));
            }
        }
        task::join_all(requests).await;
        if led.is_empty() {
            continue;
        }

        match copy_client.store.read().await {
            Ok(fetched) => {
                let lineage = Lineage::from(&*snapshot);
                let copy_status = arbitration.copy_status();
                let contents =
                    |directory| fetched.copy.as_ref()?.contents_for(lineage, directory, copy_status);
                let restores =
                    led.into_iter().map(|directory| restore(&parts, lineage, directory, contents(directory)));
                task::join_all(restores.collect::<Vec<_>>()).await;
            }
            Err(err) => {
                tracing::warn!(why = %err, "arbiter's copy of the children not read, retrying");
                pause = CHECK_EVERY;
            }
        }
    }
}

/// Sends the parts until one fails. A directory of which the copy has nothing gets an empty part, and then serves.
async fn restore(parts: &NodeParts, lineage: Lineage, directory: PartitionId, contents: Option<&Contents>) {
    if let Some(contents) = contents
        && let Err(error) = discard_surplus(parts, lineage, directory, contents).await
    {
        return tracing::debug!(%directory, %error, "directory not restored, retrying");
    }

    let nothing = Contents::default();
    for part in contents.unwrap_or(&nothing).parts(directory, lineage, &parts.id) {
        if let Err(error) = parts.runtime.names.send(Request::Restore(Box::new(part)), PART_WITHIN).await {
            return tracing::debug!(%directory, %error, "directory not restored, retrying");
        }
    }
}

/// Removes what an outdated directory has beyond the copy, because a later cluster has deleted that.
async fn discard_surplus(
    parts: &NodeParts,
    lineage: Lineage,
    directory: PartitionId,
    contents: &Contents,
) -> Result<(), NameFailure> {
    let names = &parts.runtime.names;
    let mut is_table_current = false;
    while let Some(surplus) = names.table().surplus(directory, lineage, contents) {
        let is_restoring = names.table().directory_awaits_copy(directory)
            && parts.view.snapshots.newest().is_some_and(|it| Lineage::from(&*it) == lineage);
        if !is_restoring || (is_table_current && surplus.is_empty()) {
            break;
        }
        // After a request, the table also has the entries that were logged but not committed before the takeover.
        names.send(Request::Discard(Box::new(surplus)), PART_WITHIN).await?;
        is_table_current = true;
    }
    Ok(())
}

/// Returns whether a peer must wait for its lease because it can't restore the copy. As a primary, it would serve an
/// empty directory.
pub(in crate::node::arbiter::arbitration) fn must_wait_for_restore(
    parts: &NodeParts,
    arbitration: &Arbitration,
    peer: &NodeBoot,
) -> bool {
    let is_restoring = parts.view.snapshots.newest().is_none() || parts.runtime.names.table().awaits_copy();
    if !is_restoring || arbitration.copy_client.is_none() || !arbitration.copy_status().is_valid {
        return false;
    }
    let up = parts.members.sessions().up();
    !up.iter().any(|it| it.info.id == *peer && (it.info.shows(Mark::KeepsCopy) || it.info.is_caller()))
}
