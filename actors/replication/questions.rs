//! Responds to the requests that other nodes send through [`Peers`](super::peers::Peers).

use std::sync::Arc;

use tokio::sync::Semaphore;
use tumen_core::ids::NodeName;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};

use super::anti_entropy::AntiEntropy;
use super::comparison::Comparisons;
use super::damage::Repairs;
use super::local_node::LocalNode;
use super::transfer::listing::TransferList;
use super::transfer::receiving::StateReceiver;
use crate::codec;
use crate::transport::{DATA_LEN_MAX, IncomingRequest, Serve, ServeError};

/// Number of requests from other nodes that are handled concurrently. Further ones fail as overloaded.
const REQUESTS_MAX: usize = 64;

/// Responds to other nodes' requests about replicas.
#[derive(Clone)]
pub(super) struct ReplicaRequestHandler {
    local: Arc<LocalNode>,
    repairs: Arc<Repairs>,
    anti_entropy: Arc<AntiEntropy>,
    comparisons: Arc<Comparisons>,
    transfer_list: Arc<TransferList>,
    state_receiver: Arc<StateReceiver>,
    permits: Arc<Semaphore>,
}

impl ReplicaRequestHandler {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        repairs: &Arc<Repairs>,
        anti_entropy: &Arc<AntiEntropy>,
        comparisons: &Arc<Comparisons>,
        transfer_list: &Arc<TransferList>,
        state_receiver: &Arc<StateReceiver>,
    ) -> Self {
        Self {
            local: Arc::clone(local),
            repairs: Arc::clone(repairs),
            anti_entropy: Arc::clone(anti_entropy),
            comparisons: Arc::clone(comparisons),
            transfer_list: Arc::clone(transfer_list),
            state_receiver: Arc::clone(state_receiver),
            permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
        }
    }

    async fn handle_replica_request(&self, from: NodeName, request: ReplicaRequest) -> ReplicaRequestReply {
        match request {
            ReplicaRequest::Admit(header) => {
                ReplicaRequestReply::Admission(self.state_receiver.admit(from, header))
            }
            ReplicaRequest::ListTransfers => {
                ReplicaRequestReply::Transfers(self.transfer_list.local_transfers())
            }
            ReplicaRequest::ListOutgoing => {
                ReplicaRequestReply::Outgoing(self.transfer_list.local_outgoing())
            }
            ReplicaRequest::HeldRows(partition) => {
                ReplicaRequestReply::Held(self.state_receiver.held_rows(partition).await)
            }
            ReplicaRequest::DeleteDamaged(_) => ReplicaRequestReply::Deleted(false),
            ReplicaRequest::ReadRows { partition, generation, range } => {
                ReplicaRequestReply::Rows(self.repairs.read_rows(partition, generation, range).await)
            }
            ReplicaRequest::LostRows { partition, accepts_loss } => {
                ReplicaRequestReply::LostRows(self.repairs.handle_lost_rows(partition, accepts_loss).await)
            }
            ReplicaRequest::SetAside(partition) => ReplicaRequestReply::SetAside(
                self.repairs.handle_set_aside(partition).await.map_err(|error| error.to_string()),
            ),
            ReplicaRequest::ListDamaged => {
                ReplicaRequestReply::Damaged(self.repairs.damage_reports().into_keys().collect())
            }
            ReplicaRequest::PauseApply(partition) => {
                ReplicaRequestReply::AppliedThrough(self.comparisons.hold_local_state(partition))
            }
            ReplicaRequest::Hash { partition, at } => {
                ReplicaRequestReply::StateHash(self.comparisons.hash_local_state(partition, at).await)
            }
            ReplicaRequest::WorkerState(request) => {
                ReplicaRequestReply::WorkerState(self.anti_entropy.handle_request(from, request).await)
            }
            ReplicaRequest::FullSync => self
                .comparisons
                .full_sync(None)
                .await
                .map_or(ReplicaRequestReply::Busy, ReplicaRequestReply::Report),
            ReplicaRequest::SyncPartition(partition) => self
                .comparisons
                .full_sync(Some(partition))
                .await
                .map_or(ReplicaRequestReply::Busy, ReplicaRequestReply::Report),
        }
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

            let this = self.clone();
            self.local.spawn(async move {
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
