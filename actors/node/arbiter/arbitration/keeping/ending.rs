//! Writes the last copy when all nodes of a cluster stop.
//!
//! ```text
//!  own hooks ─▶ wait for the hooks of the other nodes ─▶ catch up ─▶ store, as final ─▶ close ─▶ store what came later
//!                 └ one of them keeps running: it stores the next copy
//! ```
//!
//! Every node does this, because none knows which will be the last. Each waits for the others, because a save in a hook
//! needs the other nodes as replicas.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tumen_core::cluster::arbiter::has_outsiders;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::names::arbiter::cluster_copy::ClusterCopy;
use tumen_core::names::directories;

use super::{Outlook, record_outcome, refresh, store_copy};
use crate::names::StopStage;
use crate::node::arbiter::cluster_copy::{CopyClient, CopyFailure, Stored};
use crate::node::arbiter::record::Arbitration;
use crate::node::parts::NodeParts;
use crate::task;

/// Interval at which the other nodes are polled.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// Timeout for one response.
const RESPONSE_WITHIN: Duration = Duration::from_secs(1);
/// Time for the directories to confirm that this node has all their entries.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(2);

/// Stores the last copy if the whole cluster is stopping. Call this after the node's hooks have run, while the node
/// still serves.
pub(crate) async fn store_last_copy(parts: &NodeParts, deadline: Instant) {
    let Some(arbitration) = &parts.arbitration else { return };
    let Some(copy_client) = &arbitration.copy_client else { return };
    let Some(snapshot) = parts.view.snapshots.newest().filter(|it| !has_outsiders(it)) else { return };
    let lineage = Lineage::from(&*snapshot);

    // Even a node that is short of time has to find out whether another node keeps running, in which case no last copy
    // is needed.
    let for_hooks = (deadline.saturating_duration_since(Instant::now()) * 3 / 4).max(RESPONSE_WITHIN);
    let have_ended = match tokio::time::timeout(for_hooks, wait_for_hooks(parts)).await {
        Ok(false) => return,
        Ok(true) => true,
        Err(_) => false,
    };

    let responses =
        task::join_all(directories().map(|id| parts.runtime.names.catch_up(id, CATCH_UP_WITHIN))).await;
    let (local_copy, _) = refresh(parts, ClusterCopy::new(lineage)).await;
    *copy_client.last.lock() = Some(local_copy.clone());

    // Extend the deadline, because many children may have used it up. Stopping late costs less than losing their last
    // saves.
    let deadline = deadline.max(Instant::now() + arbitration.window / 2);
    let has_all = have_ended && responses.iter().all(Result::is_ok);
    let outlook = if has_all { Outlook::Ends } else { Outlook::Unknown };
    let outcome = store_or_fail(parts, arbitration, copy_client, &local_copy, outlook, deadline).await;
    match &outcome {
        Ok(stored) => {
            let len = stored.header.len;
            tracing::info!(
                children = local_copy.child_count(),
                len,
                "copy of the children stored in the arbiter"
            );
        }
        // The cluster has continued without this node, or has not finished its restore.
        Err(CopyFailure::Incomplete) => return,
        Err(err) => {
            tracing::error!(why = %err, "last copy of the children not stored, their latest changes may be lost");
        }
    }
    let _ = timeout_at(deadline, record_outcome(parts, arbitration, copy_client, lineage, &outcome)).await;
}

/// Adds the changes that were acknowledged after the last copy. Call this once the node no longer responds to anything.
pub(in crate::node::arbiter::arbitration) async fn store_late_changes(
    parts: &NodeParts,
    arbitration: &Arbitration,
) {
    let Some(copy_client) = &arbitration.copy_client else { return };
    let Some(last) = copy_client.last.lock().take() else { return };
    let (local_copy, has_changed) = refresh(parts, last).await;
    let deadline = Instant::now() + arbitration.window;
    if has_changed
        && let Err(err) =
            store_or_fail(parts, arbitration, copy_client, &local_copy, Outlook::Unknown, deadline).await
    {
        tracing::warn!(why = %err, "changes during the stop not stored in the arbiter, they may be lost");
    }
}

/// Waits until all connected members have run their hooks. Returns false as soon as one of them turns out to keep running.
async fn wait_for_hooks(parts: &NodeParts) -> bool {
    loop {
        let Some(snapshot) = parts.view.snapshots.newest() else { return false };
        let mut questions = Vec::new();
        for member in snapshot.servers() {
            if *member.id() == parts.id || !parts.view.peers.is_connected(member.id()) {
                continue;
            }
            // A node without this mark can't respond to the question, and its next renewal invalidates the copy.
            if !member.info.shows(Mark::KeepsCopy) {
                return false;
            }
            questions.push(parts.runtime.names.stop_stage_of(member.name(), RESPONSE_WITHIN));
        }

        let stages = task::join_all(questions).await;
        if stages.contains(&Some(StopStage::Running)) {
            return false;
        }
        if stages.iter().all(|stage| *stage == Some(StopStage::HooksEnded)) {
            return true;
        }
        sleep(ASK_EVERY).await;
    }
}

/// Stores the copy, or makes the stop fail.
async fn store_or_fail(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    local_copy: &ClusterCopy,
    outlook: Outlook,
    deadline: Instant,
) -> Result<Stored, CopyFailure> {
    let storing = store_until(parts, arbitration, copy_client, local_copy, outlook, deadline);
    if !parts.identity.info.shows(Mark::InMemory) {
        return storing.await;
    }

    // The stop may drop this future at its deadline.
    *copy_client.last_failure.lock() = Some(CopyFailure::Timeout(parts.lifecycle.stop_within));
    let outcome = storing.await;
    *copy_client.last_failure.lock() =
        outcome.clone().err().filter(|reason| *reason != CopyFailure::Incomplete);
    outcome
}

/// Retries the write until the deadline, as long as retrying can help.
async fn store_until(
    parts: &NodeParts,
    arbitration: &Arbitration,
    copy_client: &CopyClient,
    local_copy: &ClusterCopy,
    outlook: Outlook,
    deadline: Instant,
) -> Result<Stored, CopyFailure> {
    let begun = Instant::now();
    loop {
        let outcome =
            timeout_at(deadline, store_copy(parts, arbitration, copy_client, local_copy, outlook, &[])).await;
        let outcome = outcome.map_err(|_| CopyFailure::Timeout(begun.elapsed()))?;
        let delay = match outcome {
            Err(CopyFailure::Outrun | CopyFailure::Timeout(_)) => ASK_EVERY,
            Err(CopyFailure::Store(_)) => arbitration.retry_delay(),
            _ => return outcome,
        };
        if Instant::now() + delay >= deadline {
            return outcome;
        }
        sleep(delay).await;
    }
}
