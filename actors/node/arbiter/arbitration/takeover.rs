//! Changes of the record's holder: a node takes over, yields to another holder, or releases the record when its cluster
//! stops.

use std::collections::BTreeSet;
use std::sync::Arc;

use tumen_core::cluster::arbiter::{Action, Obstacle, Record};
use tumen_core::cluster::configuration::Configuration;
use tumen_core::cluster::membership::member::Status;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::recovery::lost_majority::{LEAP, Lineage};
use tumen_core::ids::{PartitionId, Version};

use super::{collect_facts, keeping, losses, reports, swap};
use crate::cluster::consensus::StoredRaftState;
use crate::maintenance_timer;
use crate::names::registry::reclaim::PreviousChildren;
use crate::node::arbiter::cluster_copy::CopyClient;
use crate::node::arbiter::record::{Arbitration, Failure};
use crate::node::consensus::raft_events;
use crate::node::membership::bootstrap;
use crate::node::parts::NodeParts;
use crate::node::recovery::recovering::{self, NotRecovered};
use crate::opaque::Opaque;

/// Who wants a takeover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Claimant {
    Node,
    Operator,
}

/// Continues the cluster from this node, or bootstraps a new one, unless another node is first.
pub(super) async fn take_over(parts: Arc<Opaque<NodeParts>>, arbitration: Arc<Arbitration>) {
    let Ok(guard) = parts.raft.recovery_lock.try_lock() else { return };
    let outcome = match recovering::lineage(&parts) {
        Some(_) => recover(&parts, &arbitration).await,
        None => bootstrap(&parts, &arbitration).await.map(|()| BTreeSet::new()),
    };
    drop(guard);

    match outcome {
        Ok(partitions) => {
            while !losses::record(&parts, &arbitration, &partitions).await {
                maintenance_timer::sleep(arbitration.retry_delay()).await;
            }
        }
        Err(err) => tracing::info!(why = %err, "cluster not taken over"),
    }
}

/// Recovers the cluster from this node. Returns the partitions that may have lost writes. That is all of them, because
/// the lost nodes may have written without this node.
async fn recover(
    parts: &Arc<Opaque<NodeParts>>,
    arbitration: &Arbitration,
) -> Result<BTreeSet<PartitionId>, NotRecovered> {
    let (survey, held, mut stored) = recovering::survey_remains(parts, arbitration.window / 10).await?;
    if survey.better.is_some() {
        maintenance_timer::sleep(arbitration.window / 10).await;
    }
    let claim = claim_as_survivor(parts, arbitration, survey.lineage, Claimant::Node, &mut stored).await?;

    tracing::warn!(missing = ?survey.missing, "arbiter's record has expired, this node takes over with its data");
    recovering::begin_generation(parts, &survey, &held, stored, Some(&claim)).await?;
    if recovering::wait_until_serving(parts, claim.holder).await.is_err() {
        recovering::greet_again(parts);
    }
    Ok(survey.remains.iter().map(|one| one.partition).collect())
}

async fn bootstrap(parts: &Arc<Opaque<NodeParts>>, arbitration: &Arbitration) -> Result<(), NotRecovered> {
    let Some(bootstrapper) = &parts.admission.bootstrapper else { return Ok(()) };
    let (claim, configuration) = claim_record(parts, arbitration, None, Claimant::Node).await?;
    if let Some((loss, _)) = claim.loss {
        let loss = reports::describe_loss(loss, claim.copy_status);
        tracing::warn!(%loss, "previous cluster has stopped and lost data");
    }

    // The record decides which cluster stays, so this one must not yield to an older one.
    let _ = parts.runtime.lease_guard.mark_relied_on();
    parts.identity.record_bootstrapped(claim.holder.cluster, claim.time);
    for peer in parts.members.sessions().up() {
        if peer.member_of.is_some() {
            parts.transport.disconnect(&peer.info.id);
        }
    }

    // A previous leader may have begun to make this node a voter.
    let has_votes = parts.raft.consensus().metrics().borrow().running;
    if has_votes
        && let Err(error) =
            raft_events::replace_raft_node(parts, |store| parts.raft.recreate_store(store)).await
    {
        parts.lifecycle.spawn_fail(format!("the votes of the former cluster cannot be removed: {error}"));
        return Err(NotRecovered::Failed(error.to_string()));
    }
    parts.view.forget_leader();
    bootstrap::found(parts, bootstrapper, claim.holder.cluster, claim.time, configuration).await;
    Ok(())
}

/// Swaps the next generation in for an operator's recovery. That needs no permission, but it too waits for the record.
pub(crate) async fn claim_for_operator(
    parts: &NodeParts,
    arbitration: &Arbitration,
    survivor: Lineage,
    stored: &mut StoredRaftState,
) -> Result<Record, NotRecovered> {
    claim_as_survivor(parts, arbitration, survivor, Claimant::Operator, stored).await
}

/// Also gives `stored` the configuration of the arbiter's copy, if that is newer.
async fn claim_as_survivor(
    parts: &NodeParts,
    arbitration: &Arbitration,
    survivor: Lineage,
    claimant: Claimant,
    stored: &mut StoredRaftState,
) -> Result<Record, NotRecovered> {
    let (claim, configuration) = claim_record(parts, arbitration, Some(survivor), claimant).await?;
    if let Some(configuration) = configuration {
        stored.state.configuration = Arc::new(configuration);
    }
    Ok(claim)
}

/// Claims the record and adopts the copy. `survivor` is the lineage whose data this node has, or `None` for a bootstrapping node.
///
/// Also returns the configuration of the arbiter's copy, if that is newer than this node's.
async fn claim_record(
    parts: &NodeParts,
    arbitration: &Arbitration,
    survivor: Option<Lineage>,
    claimant: Claimant,
) -> Result<(Record, Option<Configuration>), NotRecovered> {
    let failed = |err: Failure| NotRecovered::Unable(err.to_string());
    let note_failure = |err: &Failure| arbitration.state.lock().claim_failure = Some(err.clone());
    let is_unchanged = || {
        recovering::lineage(parts) == survivor
            && !parts.runtime.lease_guard.is_leaving()
            && !parts.lifecycle.is_stopping()
    };
    let histories = keeping::histories(parts, arbitration, survivor);
    let fetched = keeping::read_copy(parts, arbitration, &histories).await?;
    let digests = keeping::inherited_digests(parts, &histories, fetched.as_ref()).await;
    let mut store = arbitration.store.lock().await;
    arbitration.read(&parts.clock, &mut store).await.map_err(failed)?;

    let local = collect_facts(parts, arbitration);
    let watch = arbitration.state.lock().watch.clone();
    let is_wanted = claimant == Claimant::Operator || watch.decide(&local) == Action::TakeOver;
    if is_wanted
        && is_unchanged()
        && let Some(claim) = watch.claim(&local)
        && let Some(claim) =
            keeping::describe_copy_in_claim(claim, watch.known(), fetched.as_ref(), &histories, digests)
        && swap(parts, arbitration, &mut store, &claim).await.inspect_err(note_failure).map_err(failed)?
        && is_unchanged()
    {
        drop(store);
        let configuration = keeping::adopt_copy(parts, arbitration, &histories, &claim, fetched).await?;
        if is_unchanged() {
            return Ok((claim, configuration));
        }
    }
    Err(NotRecovered::NotNeeded(format!(
        "the arbiter's record has not expired, so other nodes may still serve; retry {:?} after they have stopped",
        arbitration.window * 3 / 2
    )))
}

/// Lets an empty node bootstrap a cluster although the previous cluster had data. Returns false if the node was not
/// waiting for that.
pub(crate) fn order_bootstrap(parts: &NodeParts, arbitration: &Arbitration) -> bool {
    let is_empty = recovering::lineage(parts).is_none();
    let mut state = arbitration.state.lock();
    let is_waiting = matches!(state.obstacle, Some(Obstacle::Data | Obstacle::Cookie))
        || arbitration.copy_client.as_ref().is_some_and(CopyClient::is_unreadable);
    state.is_ordered_to_bootstrap = is_empty && is_waiting;
    state.is_ordered_to_bootstrap
}

/// Leaves a cluster that cannot continue. The node then joins the record's holder, as a new node does.
pub(super) async fn leave(parts: &Arc<Opaque<NodeParts>>, arbitration: &Arbitration) {
    let Ok(_guard) = parts.raft.recovery_lock.try_lock() else { return };
    let Some(lineage) = recovering::lineage(parts) else { return };
    if let Err(err) = keeping::preserve_own_data(parts, arbitration, lineage).await {
        return tracing::warn!(why = %err, "children of this node not preserved as a former copy, retrying");
    }
    if parts.lifecycle.is_stopping() || !parts.runtime.lease_guard.force_leaving() {
        return;
    }

    tracing::warn!(cluster = %lineage.cluster, "cluster has lost the arbiter's record, this node quarantines its data and leaves the cluster");
    parts.identity.client_writes.force_leaving();
    parts.view.forget_leader();
    if let Some(aside) = recovering::set_aside_dir(parts, lineage)
        && let Err(err) = recovering::set_aside(parts, &aside).await
    {
        return parts.lifecycle.spawn_fail(format!(
            "this node's data cannot be set aside in {}: {err}. Nothing of it was changed; make room, and start the node again",
            aside.display()
        ));
    }

    // Another survivor may still take over, and continue this cluster in a later generation.
    let next_generation = parts.view.snapshots.newest().map_or(0, |it| it.version.0 + LEAP / 2);
    // Without a copy, an unrelated cluster has never had these children, and nothing else would keep them.
    let holder = arbitration.state.lock().watch.stored().map(|it| it.holder);
    let is_succeeded = holder.is_some_and(|it| lineage.is_succeeded_by(&it));
    let children = match arbitration.copy_client {
        None if !is_succeeded => PreviousChildren::Claimed,
        _ => PreviousChildren::LeftToSuccessor,
    };
    bootstrap::leave_cluster(parts, lineage.cluster, children).await;
    parts.view.allow_rejoin(lineage.cluster, Version(next_generation));
    parts.view.forget_leader();
    recovering::greet_again(parts);
}

/// Releases the record, if this is the cluster's last node. Call this once the node's actors and its Raft node have
/// stopped.
pub(crate) async fn release(parts: &NodeParts, was_only_voter: bool) {
    let Some(arbitration) = &parts.arbitration else { return };
    keeping::store_late_changes(parts, arbitration).await;

    let Some(snapshot) = parts.raft.consensus().state().borrow().state.snapshot.clone() else { return };
    let is_last = snapshot.servers().all(|member| {
        member.info.shows(Mark::InMemory) && (*member.id() == parts.id || member.status == Status::Away)
    });
    if !is_last || !was_only_voter || parts.lifecycle.failure().is_some() {
        return;
    }

    let mut store = arbitration.store.lock().await;
    if arbitration.read(&parts.clock, &mut store).await.is_err() {
        return;
    }
    let local = collect_facts(parts, arbitration);
    let Some(released) = arbitration.state.lock().watch.release(&local) else { return };
    if let Err(err) = store.swap(&released).await {
        tracing::info!(why = %err, "arbiter's record not released, the next node waits until it has expired");
    }
}
