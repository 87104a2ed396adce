//! The way of the copy into the next generation.
//!
//! ```text
//!  read ─▶ claim the record ─▶ adopt ─▶ found or recover ─▶ each primary restores its empty or outdated directories
//! ```

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::arbiter::{Keeping, Loss, Record};
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{NodeBoot, PartitionId};
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::names::arbiter::kept::Contents;
use tumen_core::names::directories;
use tumen_core::names::registry::request::Request;

use super::refresh;
use crate::node::arbiter::cluster_copy::{CopyFailure, Form, Found, Keeper, Overwrite};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering::NotRecovered;
use crate::opaque::Opaque;
use crate::{task, upkeep};

/// Interval between checks for directories that await the copy, while the node waits for one.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The same otherwise. A new snapshot ends it.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Time for a directory to log one part.
const PART_WITHIN: Duration = Duration::from_secs(2);
/// Number of swaps with which a node tries to adopt the copy.
const ADOPTIONS_MAX: usize = 3;

/// Reads the copy before a claim. `None`: the node needs none. `ours` is the generation of a survivor.
pub(in crate::node::arbiter::arbitration) async fn read_copy(
    arbitration: &Arbitration,
    ours: Option<Lineage>,
) -> Result<Option<Found>, NotRecovered> {
    let Some(keeper) = &arbitration.keeper else { return Ok(None) };
    let has_copy = arbitration.keeping().has_copy;
    if ours.is_some() && !has_copy {
        return Ok(None);
    }

    let mut found = keeper.store.read().await.map_err(|why| hold_up(keeper, why))?;
    let is_needed = has_copy && ours.is_none() && !arbitration.state.lock().is_ordered_to_found;
    if is_needed && found.exists() && found.copy.is_none() {
        return Err(hold_up(keeper, CopyFailure::Unreadable));
    }

    // Earlier releases wrote no time. Their copy is as old as the record beside it, if they kept it up.
    if let Some(record) = arbitration.state.lock().watch.stored()
        && found.copy.as_ref().is_some_and(|it| it.holder == record.holder)
        && record.keeping.has_copy
        && !record.keeping.is_behind()
    {
        found.stored.header.time.get_or_insert(record.time);
    }
    Ok(Some(found))
}

/// Passes the copy to the generation of this node's claim. Returns the configuration with which that begins, unless the node's
/// own is as new.
pub(in crate::node::arbiter::arbitration) async fn adopt_copy(
    parts: &NodeParts,
    arbitration: &Arbitration,
    ours: Option<Lineage>,
    claim: &Record,
    found: Option<Found>,
) -> Result<Option<Configuration>, NotRecovered> {
    let Some(keeper) = &arbitration.keeper else { return Ok(None) };
    let Some(found) = found else { return Ok(None) };
    *keeper.obstacle.lock() = None;
    if !claim.keeping.has_copy {
        return Ok(None);
    }

    let former = adopt(parts, keeper, ours, claim, found).await.map_err(|why| hold_up(keeper, why))?;
    let Some(ours) = ours else {
        tracing::info!(children = former.child_count(), "restoring the arbiter's copy of the children");
        return Ok(former.configuration_after(None, &Configuration::default()));
    };

    let table = parts.runtime.names.table();
    let held = parts.runtime.replication.replicas().replica_contents();
    for directory in directories() {
        let logged = held.iter().find(|it| it.partition == directory).map(|it| it.last);
        let position = table.position(directory).max(logged.unwrap_or_default());
        table.set_outdated(directory, former.is_ahead_of(ours, directory, position));
    }

    let committed = parts.raft.stored_state().map(|it| it.state.configuration).unwrap_or_default();
    let followed = parts.configuration.of(ours.cluster).filter(|it| it.version() > committed.version());
    Ok(former.configuration_after(Some(ours), &followed.unwrap_or(committed)))
}

/// Lets a claim vouch only for a copy that the node will adopt. A founder's claim also names what the `former` cluster has lost.
/// `None`: the record has begun to vouch for a copy since the node decided to read none.
pub(in crate::node::arbiter::arbitration) fn amend_claim(
    mut claim: Record,
    former: Option<&Record>,
    found: Option<&Found>,
    is_founder: bool,
) -> Option<Record> {
    if claim.keeping.has_copy && found.is_none() {
        return None;
    }

    // An operator has let this node take the record of another cookie. That cluster's children must not run here.
    let shares_cookie =
        |it: &Record| it.cookies.is_empty() || it.cookies.iter().any(|one| claim.cookies.contains(one));
    let is_vouched = claim.keeping.has_copy && (!is_founder || former.is_some_and(shares_cookie));
    let copy = found.and_then(|it| it.copy.as_ref()).filter(|_| is_vouched);
    if copy.is_none() {
        claim.keeping = Keeping::default();
    }
    claim.keeping.found_time = found.and_then(Found::time);
    claim.keeping.adopted_at = copy.map(|_| claim.time);

    if is_founder {
        let loss = match (copy, former) {
            (Some(copy), Some(former)) => {
                copy.loss_after(former).or(former.loses_data_to(&claim).then_some(Loss::Data))
            }
            _ if found.is_some_and(Found::exists) => Some(Loss::CopyUnused),
            (_, Some(_)) => Some(Loss::Cluster),
            (_, None) => None,
        };
        claim.loss = loss.map(|loss| (loss, claim.time));
    }
    Some(claim)
}

fn hold_up(keeper: &Keeper, why: CopyFailure) -> NotRecovered {
    let text = format!("it does not have the arbiter's copy of the children: {why}");
    *keeper.obstacle.lock() = Some(why);
    NotRecovered::Unable(text)
}

/// Returns the copy as it was before, or an empty one if it precedes the survivor's generation.
async fn adopt(
    parts: &NodeParts,
    keeper: &Keeper,
    ours: Option<Lineage>,
    claim: &Record,
    mut found: Found,
) -> Result<ClusterCopy, CopyFailure> {
    // A survivor's table may have more of a directory without a replica here than the copy, which will fill it.
    let mut own = None;
    if let Some(ours) = ours {
        own = Some(refresh(parts, ClusterCopy::new(ours)).await.0);
    }

    let own_time = match parts.view.snapshots.newest() {
        Some(snapshot) => Some(snapshot.computed_at),
        None => parts.runtime.replication.storage().stored_snapshot().map(|it| it.computed_at),
    };

    let next = claim.holder;
    let mut failure = CopyFailure::Outrun;
    for _ in 0..ADOPTIONS_MAX {
        let mut former = found.copy.take().ok_or(CopyFailure::Unreadable)?;
        let mut adopted = former.clone();
        if let Some(ours) = ours
            && former.precedes(claim.keeping.found_time, ours, own_time)
        {
            // It keeps only the directories that the survivor lacks.
            adopted = adopted.adopted_by(ours);
            former = ClusterCopy::new(ours);
        }

        // Checked after the read: once the permit has ended, that copy may be a successor's.
        if parts.runtime.lease.permit().own_end(next) <= parts.clock.now() {
            break;
        }

        if let Some(own) = &own {
            adopted.merge(own);
        }
        match keeper
            .store
            .replace(found, adopted.adopted_by(next), claim.time, Form::Whole, Overwrite::Adoption)
            .await
        {
            Ok(_) => return Ok(former),
            Err(why @ CopyFailure::TooLarge { .. }) => {
                own = None;
                failure = why;
            }
            Err(why) => failure = why,
        }

        // A swap whose answer was lost may have happened.
        found = keeper.store.read().await?;
        if found.copy.as_ref().is_some_and(|it| it.holder == next) {
            return Ok(former);
        }
    }
    Err(failure)
}

/// Restores the directories that this node leads, whenever one awaits the copy.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let Some(keeper) = &arbitration.keeper else { return };
    let names = &parts.runtime.names;
    let mut snapshots = parts.view.snapshots.subscribe();
    let mut pause = RETRY_AFTER;
    loop {
        // The table receives a snapshot a moment after this task.
        if upkeep::timeout(pause, snapshots.changed()).await.is_some() {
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
                // That primary restores nothing. It writes its first entry with its first request.
                requests.push(names.catch_up(directory, RETRY_AFTER * 4));
            }
        }
        task::join_all(requests).await;
        if led.is_empty() {
            continue;
        }

        match keeper.store.read().await {
            Ok(found) => {
                let ours = Lineage::from(&*snapshot);
                let keeping = arbitration.keeping();
                let contents = |directory| found.copy.as_ref()?.contents_for(ours, directory, keeping);
                let restores =
                    led.into_iter().map(|directory| restore(&parts, ours, directory, contents(directory)));
                task::join_all(restores.collect::<Vec<_>>()).await;
            }
            Err(why) => {
                tracing::warn!(%why, "arbiter's copy of the children not read, retrying");
                pause = CHECK_EVERY;
            }
        }
    }
}

/// Sends the parts until one fails. A directory of which the copy has nothing gets an empty part, and then serves.
async fn restore(parts: &NodeParts, ours: Lineage, directory: PartitionId, contents: Option<&Contents>) {
    let nothing = Contents::default();
    for part in contents.unwrap_or(&nothing).parts(directory, ours, &parts.id) {
        if let Err(error) = parts.runtime.names.send(Request::Restore(Box::new(part)), PART_WITHIN).await {
            return tracing::debug!(%directory, %error, "directory not restored, retrying");
        }
    }
}

/// Returns whether a peer that would restore nothing gets no lease yet. As a primary it would serve an empty directory.
pub(in crate::node::arbiter::arbitration) fn holds_back(
    parts: &NodeParts,
    arbitration: &Arbitration,
    peer: &NodeBoot,
) -> bool {
    let is_restoring = parts.view.snapshots.newest().is_none() || parts.runtime.names.table().awaits_copy();
    if !is_restoring || arbitration.keeper.is_none() || !arbitration.keeping().has_copy {
        return false;
    }
    let up = parts.members.sessions().up();
    !up.iter().any(|it| it.info.id == *peer && (it.info.shows(Mark::KeepsCopy) || it.info.is_caller()))
}
