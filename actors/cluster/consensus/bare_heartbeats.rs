//! Heartbeats that bypass openraft, which handles no messages while it writes its log. Without them, one slow disk
//! write would let all leases expire and start an election.
//!
//! A bare heartbeat is an `AppendEntries` that contains only a vote. Raft accepts it whatever the log contains, and it
//! changes nothing on a voter that already has this vote. Such a voter responds directly from this module (L23). Other
//! voters, and older versions, pass the heartbeat to openraft.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tumen_core::ids::StoreId;

use super::rpc::{Reply, Request};
use super::shared::{ConsensusParts, electorate};
use super::types::{Raft, Vote};

/// Returns whether a request is a bare heartbeat of the leader that this voter follows. Record the contact first (L15).
pub(super) fn accepts(shared: &ConsensusParts, store_id: Option<StoreId>, request: &Request) -> bool {
    let Request::Append(rpc) = request else { return false };
    let is_bare = rpc.prev_log_id.is_none() && rpc.entries.is_empty() && rpc.leader_commit.is_none();
    is_bare && store_id == Some(shared.store.store_id()) && shared.stored_vote.confirms(rpc.vote)
}

/// Sends each other voter a bare heartbeat. Returns whether a majority still has `vote`, by which this node leads.
pub(super) async fn confirm(shared: &ConsensusParts, raft: &Raft, vote: Vote, within: Duration) -> bool {
    if shared.successor().is_some() || !shared.stored_vote.confirms(vote) {
        return false;
    }

    let me = shared.store.store_id();
    let seen = raft.metrics().borrow().clone();
    let voters = electorate(&seen);
    let mut replies = FuturesUnordered::new();
    for (store_id, voter_node) in seen.membership_config.membership().nodes() {
        let voter = StoreId(*store_id);
        let Some(node) = &voter_node.node else { continue };
        if voter == me || !voters.contains(voter) {
            continue;
        }
        let rpc = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let reply = shared.connections.exchange.send_request(node, Some(voter), Request::Append(rpc), within);
        replies.push(async move { (voter, reply.await) });
    }

    let mut confirmed = BTreeSet::from([me]);
    while !voters.is_majority(&confirmed) {
        let Some((voter, reply)) = replies.next().await else { return false };
        if matches!(reply, Ok(Reply::Append(AppendEntriesResponse::Success))) {
            confirmed.insert(voter);
        }
    }

    // The metrics can lag by at most the change of voters that is being written. The majorities of that change overlap
    // with the majorities checked here.
    let has_same_voters =
        raft.metrics().borrow().membership_config.log_id() == seen.membership_config.log_id();
    let is_established = seen.last_applied.is_some_and(|last| last.leader_id == vote.leader_id);
    has_same_voters && is_established
}
