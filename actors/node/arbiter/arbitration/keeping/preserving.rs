//! Saves the data that a cluster continues without as a *previous copy*, because an operator may still want it.
//!
//! That is the one of two [unrelated](Kinship) histories that loses, and what a returning node knows beyond the copy that its
//! successor has adopted.

use std::sync::Arc;

use tumen_core::cluster::arbiter::{Histories, Kinship, Record, is_copy_awaited};
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{GroupId, LogPosition};
use tumen_core::names::Directory;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::names::arbiter::kept::Contents;
use tumen_core::time::UnixMillis;

use super::{refresh, serves_in};
use crate::node::arbiter::cluster_copy::{CopyClient, CopyFailure, FetchedCopy};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::{codec, maintenance_timer};

/// Returns what this node knows about its own descent, and about that of the record's holder.
pub(in crate::node::arbiter::arbitration) fn histories(
    parts: &NodeParts,
    arbitration: &Arbitration,
    survivor: Option<Lineage>,
) -> Histories {
    let snapshot =
        parts.view.snapshots.newest().or_else(|| parts.runtime.replication.storage().stored_snapshot());
    let state = arbitration.state.lock();
    Histories {
        survivor,
        own: state.own_history.clone(),
        stored: state.watch.stored().map(Record::history).unwrap_or_default(),
        snapshot_time: snapshot.map(|it| it.computed_at),
    }
}

/// Returns the digests of the data with which a takeover by this node continues.
pub(in crate::node::arbiter::arbitration) async fn inherited_digests(
    parts: &NodeParts,
    histories: &Histories,
    fetched: Option<&FetchedCopy>,
) -> Vec<u32> {
    let stored = fetched.and_then(|it| it.copy.clone());
    let Some(mut inherited) = stored.or_else(|| histories.survivor.map(ClusterCopy::new)) else {
        return Vec::new();
    };
    if let Some(survivor) = histories.survivor {
        inherited.merge(&own_data(parts, survivor).await);
    }
    inherited.digests()
}

/// Returns all that this node has of its lineage, even if it has met no leader since its start.
async fn own_data(parts: &NodeParts, survivor: Lineage) -> ClusterCopy {
    let (mut own, _) = refresh(parts, ClusterCopy::new(survivor)).await;
    // The table has only the entries that are known to be committed.
    for held in parts.runtime.replication.replicas().replica_contents() {
        let id = held.partition;
        let known = if id.group == GroupId::Names { own.position(id) } else { LogPosition::ZERO };
        if known > LogPosition::ZERO
            && known < held.last
            && let Some((position, state)) = parts.runtime.replication.replicas().directory_at_end(id).await
            && let Ok(directory) = codec::read_state::<Directory>(&state)
        {
            own.update_directory(id, position, Arc::new(Contents::of_directory(&directory)));
        }
    }
    if let Some(configuration) = own_configuration(parts, survivor) {
        own.update_configuration(&configuration);
    }
    own
}

/// Returns the newest configuration that this node has of its lineage, as a voter or from a leader.
pub(super) fn own_configuration(parts: &NodeParts, survivor: Lineage) -> Option<Arc<Configuration>> {
    let committed = parts.raft.stored_state().ok().map(|it| it.state).filter(|it| it.bootstrap.is_some());
    let known =
        parts.configuration.of(survivor.cluster).into_iter().chain(committed.map(|it| it.configuration));
    known.max_by_key(|it| it.version())
}

/// Saves this node's data before it gives way to the record's holder, unless that holder has inherited all of it.
pub(in crate::node::arbiter::arbitration) async fn preserve_own_data(
    parts: &NodeParts,
    arbitration: &Arbitration,
    lineage: Lineage,
) -> Result<(), CopyFailure> {
    let Some(record) = arbitration.state.lock().watch.stored().cloned() else { return Ok(()) };
    let histories = histories(parts, arbitration, Some(lineage));
    preserve_against(parts, arbitration, &histories, histories.kinship(record.holder, record.time))
        .await
        .map(drop)
}

/// Like [`preserve_own_data`], for a node that has met its successor, perhaps before it has read the successor's claim. It
/// retries until the arbiter responds.
pub(crate) async fn preserve_before_rejoining(parts: &NodeParts, lineage: Lineage) {
    let Some(arbitration) = &parts.arbitration else { return };
    if arbitration.copy_client.is_none() || has_copy_all(parts) {
        return;
    }

    while !parts.lifecycle.is_stopping() {
        let read = arbitration.read(&parts.clock, &mut *arbitration.store.lock().await).await;
        let outcome = match read {
            Ok(_) => preserve_own_data(parts, arbitration, lineage).await.map_err(|err| err.to_string()),
            Err(err) => Err(err.to_string()),
        };
        let Err(err) = outcome else { return };
        tracing::warn!(why = %err, "children of this node not preserved as a former copy, retrying");
        maintenance_timer::sleep(arbitration.retry_delay()).await;
    }
}

/// Saves the survivor's data or the copy, whichever a takeover would overwrite. Returns the copy that it may then adopt.
pub(super) async fn preserve_loser(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    histories: &Histories,
    fetched: FetchedCopy,
) -> Result<FetchedCopy, CopyFailure> {
    let Some(copy) = &fetched.copy else { return Ok(fetched) };
    let time = fetched.time().unwrap_or_default();
    match histories.kinship(copy.holder, time) {
        Kinship::UnrelatedEarlier => preserve(copy_client, copy.clone(), time).await?,
        kinship if preserve_against(parts, arbitration, histories, kinship).await? => {}
        _ => return Ok(fetched),
    }
    copy_client.store.read().await
}

/// Saves the survivor's data, if data of this kinship replaces it and may lack some of it. Returns whether it has done so.
async fn preserve_against(
    parts: &NodeParts,
    arbitration: &Arbitration,
    histories: &Histories,
    kinship: Kinship,
) -> Result<bool, CopyFailure> {
    let Some((copy_client, survivor)) = arbitration.copy_client.as_ref().zip(histories.survivor) else {
        return Ok(false);
    };
    if kinship == Kinship::Same || (kinship == Kinship::Descendant && has_copy_all(parts)) {
        return Ok(false);
    }

    let own = own_data(parts, survivor).await;
    let inherited =
        arbitration.state.lock().watch.stored().map(|it| it.inherited.clone()).unwrap_or_default();
    let is_inherited =
        kinship == Kinship::Descendant && own.digests().iter().all(|it| inherited.contains(it));
    if own.is_empty() || is_inherited {
        return Ok(false);
    }
    preserve(copy_client, own, histories.own_time()).await.map(|()| true)
}

/// Returns whether the copy has every change that this node's cluster has acknowledged.
pub(super) fn has_copy_all(parts: &NodeParts) -> bool {
    parts.view.snapshots.newest().is_some_and(|it| is_copy_awaited(&it))
}

/// Saves a stored copy that doesn't belong to the `serving` lineage. Returns what the caller may then replace.
pub(super) async fn make_way(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    serving: Lineage,
    fetched: FetchedCopy,
) -> Result<FetchedCopy, CopyFailure> {
    if !fetched.exists() || fetched.copy.as_ref().is_some_and(|it| it.holder.is_succeeded_by(&serving)) {
        return Ok(fetched);
    }
    // A cluster that has stored no copy yet began without this one, and so has nothing of it.
    if !arbitration.copy_status().is_valid {
        return copy_client.store.set_aside(fetched).await;
    }

    let time = fetched.time().unwrap_or_default();
    let Some(copy) = fetched.copy.clone() else { return Ok(fetched) };
    preserve(copy_client, copy, time).await?;

    // The permit is checked after each read, or this could be a successor's copy.
    let fetched = copy_client.store.read().await?;
    let is_own = fetched.copy.as_ref().is_some_and(|it| it.holder == serving);
    if serves_in(parts, serving) && !is_own { Ok(fetched) } else { Err(CopyFailure::Outrun) }
}

/// Saves a copy as a previous copy. Fails only if a retry may succeed: a full store must not keep the cluster down, or
/// keep its copy outdated.
async fn preserve(copy_client: &CopyClient, copy: ClusterCopy, time: UnixMillis) -> Result<(), CopyFailure> {
    let Err(err) = copy_client.store.preserve(copy, time).await else { return Ok(()) };
    let is_lasting = match err {
        CopyFailure::NoSlotForFormer | CopyFailure::TooLarge { .. } => true,
        CopyFailure::Store(_) => copy_client.store.find_rejection().await.is_some(),
        _ => false,
    };
    if !is_lasting {
        return Err(err);
    }
    tracing::error!(why = %err, "children of a previous cluster not preserved as a former copy, continuing without them");
    Ok(())
}
