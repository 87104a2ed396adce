//! Sends requests to the leader, and retries until a leader accepts them. If this node is the leader, it handles them
//! locally.

mod survivors;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest, RequestResult};
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{ClusterId, NodeName};
use tumen_core::partitions::replication::LossNotAccepted;

use crate::actor_port::ActorPort;
use crate::caller::changes;
use crate::cluster::LeaseGuard;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::lease_keeper::Lease;
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::node::arbiter::consent::ConsentGate;
use crate::node::membership::cluster_view::KnownLeader;
use crate::replication::Replication;
use crate::task;
use crate::transport::{DATA_LEN_MAX, IncomingRequest, LaneError, Serve, ServeError, Service, Transport};

/// Delay before the leader is looked up again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Why a request has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaderRequestError {
    /// The leader rejected the request. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] AskError),
    /// No leader is known, or it cannot be reached. Nothing changed.
    #[error("no leader was reached in time; nothing changed; retry")]
    NoLeader,
    /// The leader may have received the request, but did not respond in time. It may still carry the request out.
    #[error("the leader did not answer in time; the request may still be carried out")]
    Timeout,
}

/// Sends requests to the leader and to other nodes.
pub(crate) struct LeaderRequests {
    pub(crate) local: LocalResponder,
    pub(crate) transport: Transport,
    pub(crate) snapshots: Snapshots,
    pub(crate) leader: KnownLeader,
}

/// Handles requests on this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LocalResponder {
    /// `None` without an arbiter.
    pub(crate) consent: Option<Arc<ConsentGate>>,
    pub(crate) coordinator: ActorPort<AssignmentCoordinatorMsg>,
    pub(crate) replication: Replication,
    pub(crate) snapshots: Snapshots,
    pub(crate) lease: Lease,
    pub(crate) lease_guard: LeaseGuard,
    pub(crate) transport: Transport,
}

impl LeaderRequests {
    /// Sends a request to one node, this one or another.
    pub(crate) async fn send_to_node(
        &self,
        to: &NodeName,
        request: ClusterRequest,
        within: Duration,
    ) -> Option<RequestResult> {
        let deadline = Instant::now() + within;
        let cluster = self.snapshots.cluster();
        if *to == self.transport.local().node {
            return self.local.handle(cluster, request, deadline).await.ok();
        }
        send_request(&self.transport, to, cluster, &request, deadline).await.ok()
    }

    /// Sends a request to the leader. Keeps looking up the leader until it responds or the time is up.
    pub(crate) async fn send_to_leader(
        &self,
        request: ClusterRequest,
        within: Duration,
    ) -> Result<ClusterReply, LeaderRequestError> {
        changes::add();
        let mut is_in_doubt = false;
        match self.try_leaders(request, within, &mut is_in_doubt).await {
            Err(_) if is_in_doubt => Err(LeaderRequestError::Timeout),
            result => result,
        }
    }

    /// Sets `is_in_doubt` if a leader has begun the request, and lost its leadership before the commit.
    async fn try_leaders(
        &self,
        request: ClusterRequest,
        within: Duration,
        is_in_doubt: &mut bool,
    ) -> Result<ClusterReply, LeaderRequestError> {
        let deadline = Instant::now() + within;
        let mut hint: Option<NodeName> = None;
        let mut attempt: u32 = 0;
        let cluster = self.snapshots.cluster();

        loop {
            if cluster.is_some() && self.snapshots.cluster() != cluster {
                // This node has left the cluster that the request belongs to.
                return Err(LeaderRequestError::NoLeader);
            }

            let to = hint.take().or_else(|| self.leader.current());
            let reply = match to.clone() {
                Some(to) if to == self.transport.local().node => {
                    self.local.handle(cluster, request.clone(), deadline).await?
                }
                Some(to) => match send_request(&self.transport, &to, cluster, &request, deadline).await {
                    Ok(reply) => reply,
                    // The node did not handle the request, so the leader is looked up again.
                    Err(error) if !error.maybe_delivered() => {
                        tracing::debug!(%to, %error, "request did not reach the leader");
                        Err(AskError::NotLeader { leader: None })
                    }
                    Err(_) => return Err(LeaderRequestError::Timeout),
                },
                None => Err(AskError::NotLeader { leader: None }),
            };

            match reply {
                Ok(response) => return Ok(response),
                Err(AskError::NotLeader { leader }) => hint = leader,
                Err(error) => return Err(error.into()),
            }

            // A leader that lost its leadership during the request names itself as the leader. Its next response names
            // its successor.
            if hint.is_some() && hint == to && !*is_in_doubt {
                *is_in_doubt = true;
                continue;
            }

            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(LeaderRequestError::NoLeader);
            }
            attempt += 1;
            let hinted = hint.as_ref().map(tracing::field::display);
            tracing::debug!(
                leader = hinted, attempt, retry_in = ?RETRY_DELAY,
                "no leader accepted the request, retrying"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Serves the requests of other nodes.
    pub(crate) fn serve(&self) {
        self.transport.serve(Service::Coordinator, Arc::new(self.local.clone()));
    }
}

impl LocalResponder {
    /// Passes a request to this node's own coordinator. `cluster` is the requester's, or `None` if it knows none yet.
    async fn handle(
        &self,
        cluster: Option<ClusterId>,
        request: ClusterRequest,
        deadline: Instant,
    ) -> Result<RequestResult, LeaderRequestError> {
        if cluster.is_some_and(|theirs| self.snapshots.cluster().is_some_and(|ours| ours != theirs)) {
            // Reject requests from another cluster, whose snapshot versions could happen to match this cluster's.
            return Ok(Err(AskError::NotLeader { leader: None }));
        }
        let mut request = match self.respond_as_primary(request).await {
            Ok(response) => return Ok(Ok(response)),
            Err(request) => request,
        };
        if let Some(consent) = &self.consent
            && let ClusterRequest::UpdateInSync(updates) = &mut request
        {
            *updates = consent.admit(std::mem::take(updates)).await;
            if updates.is_empty() {
                return Ok(Ok(ClusterReply::Records(Vec::new())));
            }
        }

        let (reply_to, reply) = oneshot::channel();
        if !self.coordinator.cast(AssignmentCoordinatorMsg::Request(request, reply_to)) {
            return Err(LeaderRequestError::NoLeader);
        }
        match tokio::time::timeout_at(deadline, reply).await {
            Ok(Ok(answered)) => Ok(answered),
            Ok(Err(_)) | Err(_) => Err(LeaderRequestError::Timeout),
        }
    }

    /// Handles a request that is meant for a partition's primary, or for the node itself. Returns any other request to
    /// the caller.
    async fn respond_as_primary(&self, request: ClusterRequest) -> Result<ClusterReply, ClusterRequest> {
        let snapshot = self.snapshots.newest();
        match request {
            ClusterRequest::Report { partition } => {
                let report =
                    snapshot.and_then(|snapshot| self.replication.replicas().report(&snapshot, partition));
                Ok(ClusterReply::Report(report))
            }
            ClusterRequest::ReleaseLost { partition, epoch } => {
                let released = self.find_survivors(partition).await.and_then(|_| {
                    let snapshot = self.snapshots.newest().ok_or(LossNotAccepted::NotSealing)?;
                    let is_running = |node: &NodeName| self.is_running(&snapshot, node);
                    self.replication.leadership().accept_loss(partition, epoch, is_running)
                });
                Ok(ClusterReply::LostReleased(released))
            }
            ClusterRequest::PreviewLoss { partition } => {
                Ok(ClusterReply::LostReleased(self.find_survivors(partition).await))
            }
            ClusterRequest::ListReplicas => Ok(ClusterReply::Replicas {
                has_lease: self.lease_guard.is_open(),
                replicas: self.replication.replicas().replica_contents(),
            }),
            ClusterRequest::BorrowPermit { cluster, generation } => {
                let end = self.lease.permit().own_end(Lineage { cluster, generation });
                Ok(ClusterReply::PermitLeft(end.since(self.lease_guard.now())))
            }
            other => Err(other),
        }
    }
}

/// Sends a request to another node. `cluster` is the requester's cluster; `None` accepts a response from any cluster.
pub(crate) async fn send_request(
    transport: &Transport,
    to: &NodeName,
    cluster: Option<ClusterId>,
    request: &ClusterRequest,
    deadline: Instant,
) -> Result<RequestResult, LaneError> {
    let within = deadline.saturating_duration_since(Instant::now());
    let encode = |buffer: &mut bytes::BytesMut| {
        codec::encode_into(&(cluster, request), buffer).expect("a question is small and encodable");
    };
    let reply = transport.call(to, Service::Coordinator, within, encode).await?;
    codec::decode(&reply, DATA_LEN_MAX).map_err(|error| {
        tracing::warn!(from = %to, %error, "malformed reply dropped");
        LaneError::Unanswered
    })
}

impl Serve for LocalResponder {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for incoming in batch.drain(..) {
            let (cluster, request): (Option<ClusterId>, ClusterRequest) =
                match codec::decode(&incoming.body, DATA_LEN_MAX) {
                    Ok(request) => request,
                    Err(error) => {
                        tracing::warn!(from = %incoming.from(), %error, "malformed request rejected");
                        incoming.reply.fail(ServeError::NotServed);
                        continue;
                    }
                };

            let local = self.clone();
            task::spawn(async move {
                match local.handle(cluster, request, incoming.deadline).await {
                    Ok(reply) => match codec::try_pack(&reply, DATA_LEN_MAX - codec::HEADER_LEN) {
                        Ok(body) => incoming.reply.send(&body),
                        Err(error) => {
                            tracing::warn!(%error, "reply is too long, not sent");
                            incoming.reply.fail(ServeError::ReplyLost);
                        }
                    },
                    Err(LeaderRequestError::NoLeader) => incoming.reply.fail(ServeError::NotServed),
                    Err(LeaderRequestError::Timeout | LeaderRequestError::Rejected(_)) => {
                        incoming.reply.fail(ServeError::Dropped);
                    }
                }
            });
        }
    }
}
