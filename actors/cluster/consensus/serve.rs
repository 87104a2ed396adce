//! Handles incoming Raft messages. Replies go to the request that is waiting for them, and requests go to this node's
//! openraft instance.

use std::sync::Arc;

use openraft::error::{InstallSnapshotError, RaftError};
use openraft::raft::AppendEntriesResponse;
use tokio::sync::oneshot;
use tumen_core::ids::{NodeName, StoreId};

use super::bare_heartbeats;
use super::rpc::{self, Message, Reply, Request, VoterRejection};
use super::shared::{ConsensusMsg, ConsensusParts};
use super::types::Raft;
use crate::codec::FRAME_LEN_MAX;
use crate::task;

/// Handles a message. Never waits.
pub(super) fn deliver(shared: &Arc<ConsensusParts>, from: &NodeName, body: &[u8]) {
    match rpc::decode(body) {
        Err(error) => tracing::debug!(%from, %error, "malformed Raft message dropped"),
        Ok(Message::Reply { id, reply }) => shared.connections.exchange.handle_reply(from, id, reply),
        Ok(Message::Request { id, store_id, request }) => {
            if matches!(request, Request::Append(_)) {
                // Record the contact before openraft sees the request, so that no later vote reports an earlier
                // contact.
                shared.connections.record_contact();
            }

            // A bare heartbeat is acknowledged without a permit, because requests that are waiting for the disk may
            // hold all permits.
            if bare_heartbeats::accepts(shared, store_id, &request) {
                shared.record_leader_message();
                return shared.connections.exchange.reply(
                    from,
                    id,
                    Reply::Append(AppendEntriesResponse::Success),
                );
            }

            let Ok(permit) = Arc::clone(&shared.serving_permits).try_acquire_owned() else {
                return shared.connections.exchange.reply(from, id, Reply::Rejected(VoterRejection::Busy));
            };
            let shared = Arc::clone(shared);
            let from = from.clone();
            task::spawn(async move {
                let reply = serve(&shared, &from, store_id, request).await.unwrap_or_else(Reply::Rejected);
                shared.connections.exchange.reply(&from, id, reply);
                drop(permit);
            });
        }
    }
}

async fn serve(
    shared: &ConsensusParts,
    from: &NodeName,
    store_id: Option<StoreId>,
    request: Request,
) -> Result<Reply, VoterRejection> {
    let own_store_id = shared.store.store_id();
    if store_id.is_some_and(|store_id| store_id != own_store_id) {
        return Err(VoterRejection::OtherStoreId(own_store_id));
    }

    if let Request::StoreId { prepare } = request {
        if prepare {
            shared.start().await.ok_or(VoterRejection::Idle)?;
        }
        return Ok(Reply::StoreId(own_store_id));
    }

    let Some(raft) = shared.raft.load_full() else {
        // Another node considers this node a voter or a learner, so start Raft. The sender's openraft retries soon.
        shared.cast(ConsensusMsg::Start { done: None });
        return Err(VoterRejection::Idle);
    };

    match request {
        Request::Append(rpc) => {
            let response = raft.append_entries(rpc).await.map_err(|error| VoterRejection::failed(&error))?;
            if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
                shared.record_leader_message();
            }
            Ok(Reply::Append(response))
        }
        Request::Vote(rpc) => {
            shared.cast(ConsensusMsg::RivalStands);
            let response = raft.vote(rpc).await.map_err(|error| VoterRejection::failed(&error))?;
            let silence = shared.connections.contacts.lock().silence(shared.clock.now());
            Ok(Reply::VoteAfterSilence { response, silence })
        }
        Request::Snapshot(rpc) => {
            let end = rpc.offset.saturating_add(rpc.data.len() as u64);
            if end > FRAME_LEN_MAX as u64 {
                return Err(VoterRejection::TooLong);
            }
            install_snapshot(shared, &raft, rpc).await
        }
        Request::PreVote { last_log: last } => {
            let (reply, answered) = oneshot::channel();
            shared.cast(ConsensusMsg::PreVote { from: from.clone(), last_log: last, reply });
            answered.await.map(Reply::PreVote).map_err(|_| VoterRejection::Idle)
        }
        Request::TakeLeadership => {
            if shared.published.leadership.borrow().leader.as_ref() != Some(from) {
                return Err(VoterRejection::Failed(format!(
                    "{from} is not the leader according to this node"
                )));
            }
            shared.cast(ConsensusMsg::TakeLeadership);
            Ok(Reply::Done)
        }
        Request::StoreId { .. } => Ok(Reply::StoreId(own_store_id)),
    }
}

async fn install_snapshot(
    shared: &ConsensusParts,
    raft: &Raft,
    rpc: openraft::raft::InstallSnapshotRequest<super::types::TypeConfig>,
) -> Result<Reply, VoterRejection> {
    let vote = rpc.vote;
    match raft.install_snapshot(rpc).await {
        Ok(response) => {
            if response.vote <= vote {
                shared.record_leader_message();
            }
            Ok(Reply::Snapshot(response))
        }
        Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch))) => {
            Ok(Reply::Mismatch(mismatch))
        }
        Err(RaftError::Fatal(fatal)) => Err(VoterRejection::failed(&fatal)),
    }
}
