//! Changes the set of voters. New voters first catch up as learners, and then one joint change switches to the new set.
//!
//! ```text
//! A B C' ── C learns ──▶ caught up ──▶ {A B C'} and {A B C} both decide ──▶ A B C decide
//!                                      joint: a later leader completes an interrupted change
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use tumen_core::cluster::consensus::voters::Voters;
use tumen_core::ids::{NodeName, StoreId};
use tumen_core::sorting::CollectOrdered;
use tumen_core::time::MonotonicTime;

use super::handle::{Handle, voter_change_error};
use super::shared::ConsensusParts;
use super::status::{CommitError, VoterNotReady};
use super::types::{Membership, Raft, VoterNode, voters_of};
use crate::task;

impl Handle {
    /// Makes `next` the voters, in one joint change, after the new ones have caught up. Only the leader can do this.
    ///
    /// A voter that is not in `next` loses its voting right, and may [`Handle::retire`].
    ///
    /// # Errors
    /// [`CommitError::Timeout`] with `maybe_applied`: the change has begun, and the present or next leader completes it.
    pub async fn set_voters(&self, next: &Voters, deadline: MonotonicTime) -> Result<(), CommitError> {
        if next.len().is_multiple_of(2) {
            return Err(CommitError::EvenVoterCount(next.len()));
        }
        let _guard = self.within(deadline, self.shared.voter_change_lock.lock()).await?;
        let raft = self.raft_if_leader()?;
        let present = membership(&raft);
        if voters_of(&present) == *next && !is_joint(&present) && learners(&present).is_empty() {
            return Ok(());
        }
        let new = next.iter().filter(|(store_id, _)| present.get_node(&store_id.0).is_none());
        let new: Voters = new.map(|(store_id, node)| (*store_id, node.clone())).collect_map();
        self.prepare(&new, deadline).await?;
        self.add_learners(&raft, next, &new, deadline).await?;
        // On a separate task without the caller's deadline, because a joint change that has begun should be completed.
        let store_ids: BTreeSet<u64> = next.keys().map(|store_id| store_id.0).collect();
        let change = task::spawn(async move { change_voters(&raft, store_ids).await });
        match self.within(deadline, change).await {
            Err(_) => Err(CommitError::Timeout { maybe_applied: true }),
            Ok(Err(_)) => Err(CommitError::Stopped { maybe_applied: true }),
            Ok(Ok(result)) => result,
        }
    }

    /// Adds new voters as learners, and waits until they have caught up.
    async fn add_learners(
        &self,
        raft: &Raft,
        next: &Voters,
        new: &Voters,
        deadline: MonotonicTime,
    ) -> Result<(), CommitError> {
        for (store_id, node) in new {
            let learns = raft.add_learner(store_id.0, VoterNode::of(node.clone()), false);
            self.within(deadline, learns).await?.map_err(voter_change_error)?;
        }
        let voting: BTreeSet<u64> = membership(raft).voter_ids().collect();
        for (store_id, node) in next.iter().filter(|(store_id, _)| !voting.contains(&store_id.0)) {
            let behind =
                |_| CommitError::NotReady { node: NodeName::clone(node), reason: VoterNotReady::Behind };
            self.within(deadline, self.caught_up(*store_id)).await.map_err(behind)??;
        }
        Ok(())
    }
}

/// Makes these store ids the voters, and removes all learners.
async fn change_voters(raft: &Raft, store_ids: BTreeSet<u64>) -> Result<(), CommitError> {
    raft.change_membership(store_ids, false).await.map_err(voter_change_error)?;
    let remaining = learners(&membership(raft));
    if !remaining.is_empty() {
        raft.change_membership(ChangeMembers::RemoveNodes(remaining), false)
            .await
            .map_err(voter_change_error)?;
    }
    Ok(())
}

fn membership(raft: &Raft) -> Membership {
    raft.metrics().borrow().membership_config.membership().clone()
}

fn is_joint(membership: &Membership) -> bool {
    membership.get_joint_config().len() > 1
}

fn learners(membership: &Membership) -> BTreeSet<u64> {
    let voting: BTreeSet<u64> = membership.voter_ids().collect();
    let all: BTreeMap<&u64, &VoterNode> = membership.nodes().collect();
    all.into_keys().copied().filter(|store_id| !voting.contains(store_id)).collect()
}

/// Completes interrupted joint changes, for as long as this node leads.
pub(super) async fn complete_interrupted_changes(shared: Arc<ConsensusParts>, raft: Arc<Raft>) {
    let mut metrics = shared.published.metrics.subscribe();
    let mut leadership = shared.published.leadership.subscribe();

    loop {
        let joint = metrics.borrow_and_update().joint;
        if joint && leadership.borrow_and_update().is_leader {
            // Taking the lock waits for a change that is still in progress. If the membership is still joint
            // afterwards, its change was interrupted.
            let guard = shared.voter_change_lock.lock().await;
            let present = membership(&raft);
            if is_joint(&present) {
                let target: BTreeSet<u64> =
                    voters_of(&present).into_keys().map(|StoreId(store_id)| store_id).collect();
                let patience = shared.settings.election_timeout_max * 4;
                let finished = tokio::time::timeout(patience, change_voters(&raft, target)).await;
                tracing::info!(result = ?finished, "interrupted change of voters completed");
            }
            drop(guard);
            pause(&shared).await;
            continue;
        }

        let changed = tokio::select! {
            biased;
            changed = metrics.changed() => changed,
            changed = leadership.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Waits a moment before the next attempt.
async fn pause(shared: &ConsensusParts) {
    tokio::time::sleep(Duration::max(shared.settings.heartbeat, Duration::from_millis(10))).await;
}
