//! Keeps a leader with a version before 0.1.6 from using a lease duration that differs from the cluster's (L22).
//!
//! Suppose that a node was rolled back, and runs with the previous lease duration. A voter that has missed the change
//! of the duration accepts that node, and may elect it. But the winner's log contains the change, and the winner does
//! nothing until the first entry of its term is committed (L6). So a voter compares the two durations after it has
//! received that entry, and before it acknowledges the entry.

use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tumen_core::cluster::consensus::lease::Setting;
use tumen_core::ids::NodeName;

use super::raft_store::state_after_log;
use super::rpc::VoterRejection;
use super::shared::ConsensusParts;
use super::types::{LogId, Raft, TypeConfig};

/// Appends the entries of an old leader, which uses the duration `lease` regardless of what the snapshot records.
pub(super) async fn append(
    shared: &ConsensusParts,
    raft: &Raft,
    leader: &NodeName,
    lease: Duration,
    rpc: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendEntriesResponse<u64>, VoterRejection> {
    let vote = rpc.vote;
    let is_of_term = |entry: LogId| entry.leader_id == vote.leader_id;
    let is_established = rpc.leader_commit.is_some_and(is_of_term);
    let reaches_term =
        rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id).is_some_and(is_of_term);

    // Keep rejecting this leader. Accepting its heartbeats would keep this voter from electing another leader.
    if !is_established && *shared.refused_leader.lock() == Some(vote) {
        return Err(other_lease(lease));
    }

    let response = raft.append_entries(rpc).await.map_err(|error| VoterRejection::failed(&error))?;
    if is_established || !reaches_term || !response.is_success() {
        return Ok(response);
    }

    let applied = shared.published.applied.borrow().clone();
    let state = state_after_log(&shared.store, &applied).map_err(|error| VoterRejection::failed(&error))?;
    let needed =
        state.snapshot.as_deref().and_then(Setting::recorded_in).map_or(lease, Setting::of_older_nodes);
    if needed == lease {
        return Ok(response);
    }

    *shared.refused_leader.lock() = Some(vote);
    tracing::error!(
        %leader, ?lease, ?needed,
        "leader rejected, its lease differs from the cluster's: start it with tumen 0.1.6 or later, or with the needed --lease"
    );
    Err(other_lease(lease))
}

/// Uses the generic `Failed`, because the old leader couldn't decode a new variant.
fn other_lease(lease: Duration) -> VoterRejection {
    VoterRejection::Failed(format!("the leader's lease of {lease:?} is not the cluster's"))
}
