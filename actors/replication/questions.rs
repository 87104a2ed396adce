//! Answers the questions that other nodes ask through [`Peers`](super::peers::Peers).

use std::sync::Arc;

use tokio::sync::Semaphore;
use tumen_core::ids::NodeName;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};

use super::shared::Replication;
use crate::codec;
use crate::transport::{DATA_LEN_MAX, IncomingRequest, Serve, ServeError};

/// Number of questions from other nodes that are answered at the same time. Further ones fail as overloaded.
const REQUESTS_MAX: usize = 64;

/// Answers other nodes' questions about replicas.
pub(super) struct ReplicaRequestHandler {
    replication: Replication,
    permits: Arc<Semaphore>,
}

impl ReplicaRequestHandler {
    pub(super) fn new(replication: Replication) -> Self {
        Self { replication, permits: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }
}

impl Serve for ReplicaRequestHandler {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for incoming in batch.drain(..) {
            let from = incoming.from().node.clone();
            let request: ReplicaRequest = match codec::decode(&incoming.body, DATA_LEN_MAX) {
                Ok(request) => request,
                Err(error) => {
                    tracing::warn!(%from, %error, "malformed replica request rejected");
                    incoming.reply.fail(ServeError::NotServed);
                    continue;
                }
            };
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
                incoming.reply.fail(ServeError::Overloaded);
                continue;
            };
            let this = self.replication.clone();
            self.replication.spawn(async move {
                let reply = this.handle_replica_request(from, request).await;
                drop(permit);
                match codec::try_pack(&reply, DATA_LEN_MAX - codec::HEADER_LEN) {
                    Ok(bytes) => incoming.reply.send(&bytes),
                    Err(error) => {
                        tracing::warn!(%error, "reply to a replica request is too long, not sent");
                        incoming.reply.fail(ServeError::ReplyLost);
                    }
                }
            });
        }
    }
}

impl Replication {
    async fn handle_replica_request(&self, from: NodeName, request: ReplicaRequest) -> ReplicaRequestReply {
        match request {
            ReplicaRequest::Admit(header) => ReplicaRequestReply::Admission(self.admit(from, header)),
            ReplicaRequest::ListTransfers => ReplicaRequestReply::Transfers(self.local_transfers()),
            ReplicaRequest::ListOutgoing => ReplicaRequestReply::Outgoing(self.local_outgoing()),
            ReplicaRequest::HeldRows(partition) => ReplicaRequestReply::Held(
                self.shared.kept_copies.held_rows(&self.shared.replicas, partition).await,
            ),
            ReplicaRequest::DeleteDamaged(_) => ReplicaRequestReply::Deleted(false),
            ReplicaRequest::ReadRows { partition, generation, range } => {
                ReplicaRequestReply::Rows(self.read_rows(partition, generation, range).await)
            }
            ReplicaRequest::LostRows { partition, gives_up } => {
                ReplicaRequestReply::LostRows(self.handle_lost_rows(partition, gives_up).await)
            }
            ReplicaRequest::SetAside(partition) => ReplicaRequestReply::SetAside(
                self.handle_set_aside(partition).await.map_err(|error| error.to_string()),
            ),
            ReplicaRequest::ListDamaged => {
                ReplicaRequestReply::Damaged(self.damage_reports().into_keys().collect())
            }
            ReplicaRequest::PauseApply(partition) => {
                ReplicaRequestReply::AppliedThrough(self.hold_local_state(partition))
            }
            ReplicaRequest::Hash { partition, at } => {
                ReplicaRequestReply::StateHash(self.hash_local_state(partition, at).await)
            }
            ReplicaRequest::FullSync => {
                self.full_sync(None).await.map_or(ReplicaRequestReply::Busy, ReplicaRequestReply::Report)
            }
            ReplicaRequest::SyncPartition(partition) => self
                .full_sync(Some(partition))
                .await
                .map_or(ReplicaRequestReply::Busy, ReplicaRequestReply::Report),
        }
    }
}
