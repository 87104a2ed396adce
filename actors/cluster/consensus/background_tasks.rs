//! The tasks that run alongside openraft. They publish its metrics, send heartbeats, and verify that a majority follows
//! this leader.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::ServerState;
use tokio::task::{JoinHandle, JoinSet};
use tumen_core::ids::{StoreId, Term};

use super::bare_heartbeats;
use super::round_trips::GROWTH_MAX;
use super::shared::{ConsensusMsg, ConsensusParts, electorate};
use super::status::Ack;
use super::types::{Raft, Vote};
use crate::maintenance_timer;
use crate::task;

/// A task that is aborted when this handle is dropped.
#[derive(Debug)]
pub(super) struct Task(JoinHandle<()>);

impl Task {
    pub(super) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(task::spawn(future))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Publishes openraft's metrics, and tells the actor when the voters, this node's vote or its leadership change.
pub(super) async fn publish_metrics(shared: Arc<ConsensusParts>, raft: Arc<Raft>) {
    let mut metrics = raft.metrics();
    let mut reported = None;
    let mut seen = metrics.borrow_and_update().clone();
    let mut have_changed = true;
    loop {
        if let Err(fatal) = &seen.running_state {
            return shared.cast(ConsensusMsg::Failed { reason: fatal.to_string() });
        }
        shared.publish(&seen, have_changed);
        let standing =
            have_changed.then(|| (electorate(&seen), seen.state == ServerState::Leader, seen.vote));
        if let Some(standing) = standing
            && reported.as_ref() != Some(&standing)
        {
            tracing::debug!(voters = ?standing.0.sets, state = ?seen.state, vote = %seen.vote, "Raft state changed");
            let membership = Arc::clone(&seen.membership_config);
            let (electorate, leading, vote) = standing.clone();
            shared.cast(ConsensusMsg::RaftStateChanged { electorate, leading, vote, membership });
            reported = Some(standing);
        }
        if metrics.changed().await.is_err() {
            // A graceful stop aborts this task before it stops openraft, so this is a failure.
            return shared.cast(ConsensusMsg::Failed { reason: "openraft stopped unexpectedly".to_owned() });
        }

        // openraft reports after each heartbeat. That changes only `millis_since_quorum_ack`, which nothing here reads,
        // so the comparison ignores it.
        let newest = metrics.borrow_and_update();
        seen.millis_since_quorum_ack = newest.millis_since_quorum_ack;
        have_changed = *newest != seen;
        if have_changed {
            seen.clone_from(&newest);
        }
    }
}

/// Regularly verifies that a majority still follows this node. These requests also serve as heartbeats. openraft's own
/// heartbeats are configured to be rare, because openraft also uses their interval as its reply timeout.
///
/// openraft itself reports how long ago a majority responded, but its clock stops while the process or the machine is
/// frozen. So before each request, this task reads a clock that keeps running.
pub(super) async fn confirm_leadership(shared: Arc<ConsensusParts>, raft: Arc<Raft>) {
    let mut leadership = shared.published.leadership.subscribe();
    let mut confirming = JoinSet::new();
    loop {
        if leadership
            .wait_for(|leadership| leadership.is_leader && !leadership.is_transferring)
            .await
            .is_err()
        {
            return;
        }
        while confirming.try_join_next().is_some() {}
        confirming.spawn(confirm_once(Arc::clone(&shared), Arc::clone(&raft)).boxed());
        let next_at =
            maintenance_timer::now() + shared.settings.ack_every.min(shared.settings.heartbeat * 3 / 2);
        match maintenance_timer::timeout_at(next_at, confirming.join_next()).await {
            Some(Some(Ok(true))) => {
                let _ = maintenance_timer::timeout_at(next_at, shared.ack_wanted.notified()).await;
            }
            Some(_) => maintenance_timer::sleep(shared.settings.heartbeat / 2).await,
            // If round trips are slow, the requests overlap, so that the newest acknowledgement is as recent as
            // possible.
            None => {}
        }
    }
}

/// Requests one confirmation from the majority, and publishes the acknowledgement. Returns false if there is none.
async fn confirm_once(shared: Arc<ConsensusParts>, raft: Arc<Raft>) -> bool {
    let Some(vote) = leading_vote(&raft) else { return false };
    let at = shared.clock.now();
    // A leader counts itself among the majority.
    shared.connections.record_contact();

    // Don't try without a connected majority, because openraft would log an error for each voter, several times a
    // second.
    if !is_majority_connected(&shared, &raft) {
        return false;
    }

    // The request needs a timeout, because a partitioned leader never gets a response.
    let shortest = shared.settings.election_timeout_max;
    let patience =
        (shared.majority_round_trip().unwrap_or_default() * 2).clamp(shortest, shortest * GROWTH_MAX);
    let patience = patience + shared.connections.allowance().for_message();
    let asked = tokio::time::timeout(patience, ask_majority(&shared, &raft, vote, patience)).await;

    // The response counts only if the term is still the same.
    if asked != Ok(true) || leading_vote(&raft) != Some(vote) {
        tracing::debug!(?asked, "leadership not confirmed by a majority, retrying");
        return false;
    }

    shared.published.acks.send_if_modified(|newest| {
        let is_newer = newest.is_none_or(|newest| newest.at <= at);
        if is_newer {
            *newest = Some(Ack { at, term: Term(vote.leader_id.term) });
        }
        is_newer
    });
    true
}

fn is_majority_connected(shared: &ConsensusParts, raft: &Raft) -> bool {
    let metrics = raft.metrics();
    let seen = metrics.borrow();
    let port = &shared.connections.exchange.port;

    let mut connected = BTreeSet::from([shared.store.store_id()]);
    for (store_id, voter) in seen.membership_config.membership().nodes() {
        if voter.node.as_ref().is_some_and(|node| port.is_connected(node)) {
            connected.insert(StoreId(*store_id));
        }
    }
    electorate(&seen).is_majority(&connected)
}

/// Requests the confirmation through openraft. If that is slow, a voter may be waiting for its disk, so bare heartbeats
/// are sent too.
async fn ask_majority(shared: &ConsensusParts, raft: &Raft, vote: Vote, patience: Duration) -> bool {
    let mut usual = pin!(raft.ensure_linearizable().map(|asked| asked.is_ok()));
    let bare = bare_heartbeats::confirm(shared, raft, vote, patience);
    if let Some(is_confirmed) = maintenance_timer::timeout(shared.settings.heartbeat, &mut usual).await {
        return is_confirmed || bare.await;
    }

    tokio::select! {
        biased;
        true = usual => true,
        true = bare => true,
        else => false,
    }
}

/// Returns the vote by which this node leads.
fn leading_vote(raft: &Raft) -> Option<Vote> {
    let metrics = raft.metrics();
    let seen = metrics.borrow();
    (seen.state == ServerState::Leader && seen.running_state.is_ok()).then_some(seen.vote)
}

/// Notifies the actor when another voter has more entries than this one.
pub(super) async fn watch_log_behind(shared: Arc<ConsensusParts>) {
    loop {
        shared.connections.log_behind.notified().await;
        shared.cast(ConsensusMsg::LogBehind);
    }
}
