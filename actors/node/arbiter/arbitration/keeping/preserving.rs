//! If two histories are [unrelated](Kinship), saves the one that loses as a *previous copy*.
//!
//! Only timestamps decide between such histories, so an operator may still want the losing one.

use tumen_core::cluster::arbiter::{Histories, Kinship, Record};
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::time::UnixMillis;

use super::{refresh, serves_in};
use crate::node::arbiter::cluster_copy::{CopyClient, CopyFailure, FetchedCopy};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;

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

/// Saves this node's data before it gives way to the record's holder, unless that holder descends from the data.
pub(in crate::node::arbiter::arbitration) async fn preserve_own_data(
    parts: &NodeParts,
    arbitration: &Arbitration,
    lineage: Lineage,
) -> Result<(), CopyFailure> {
    let Some(copy_client) = &arbitration.copy_client else { return Ok(()) };
    let Some(record) = arbitration.state.lock().watch.stored().cloned() else { return Ok(()) };
    let histories = histories(parts, arbitration, Some(lineage));
    if matches!(histories.kinship(record.holder, record.time), Kinship::Same | Kinship::Descendant) {
        return Ok(());
    }

    let (own, _) = refresh(parts, ClusterCopy::new(lineage)).await;
    if own.is_empty() { Ok(()) } else { preserve(copy_client, own, histories.own_time()).await }
}

/// Saves the survivor's data or the copy, whichever a takeover would overwrite. Returns the copy that it may then adopt.
pub(super) async fn preserve_loser(
    parts: &NodeParts,
    copy_client: &CopyClient,
    histories: &Histories,
    fetched: FetchedCopy,
) -> Result<FetchedCopy, CopyFailure> {
    let Some((survivor, copy)) = histories.survivor.zip(fetched.copy.as_ref()) else { return Ok(fetched) };
    let time = fetched.time().unwrap_or_default();
    match histories.kinship(copy.holder, time) {
        Kinship::Same | Kinship::Descendant => return Ok(fetched),
        Kinship::UnrelatedEarlier => preserve(copy_client, copy.clone(), time).await?,
        Kinship::UnrelatedLater => {
            let (own, _) = refresh(parts, ClusterCopy::new(survivor)).await;
            if !own.is_empty() {
                preserve(copy_client, own, histories.own_time()).await?;
            }
        }
    }
    copy_client.store.read().await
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
    tracing::error!(why = %err, "children of an unrelated cluster not preserved as a former copy, continuing without them");
    Ok(())
}
