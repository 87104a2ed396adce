//! openraft's network, based on requests and replies. Each other voter has its own `VoterConnection`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::error::{
    InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tumen_core::cluster::consensus::lease::Contacts;
use tumen_core::cluster::consensus::slow_disks::Allowance;
use tumen_core::ids::{StoreId, Term};

use super::absent_voters;
use super::round_trips::GROWTH_MAX;
use super::rpc::{Reply, Request, RequestError, RpcChannel, VoterRejection};
use super::types::{TypeConfig, VoterNode};
use crate::clock::Clock;
use crate::maintenance_timer;
use crate::store::Store;

/// First delay before an unreachable voter is tried again. It doubles up to eight times this value. After a short
/// interruption, a connection must work again well within an election timeout.
const BACKOFF: Duration = Duration::from_millis(20);

/// Creates the `VoterConnection` of each voter.
#[derive(Clone)]
pub(super) struct VoterConnections {
    pub(super) exchange: Arc<RpcChannel>,
    /// Notified if a vote request reveals that another voter has entries that this voter is missing.
    pub(super) log_behind: Arc<Notify>,
    pub(super) contacts: Arc<Mutex<Contacts>>,
    pub(super) clock: Clock,
    pub(super) store: Store,
}

impl VoterConnections {
    /// Returns the extra time that timeouts currently allow for this voter's disk.
    pub(super) fn allowance(&self) -> Allowance {
        Allowance::of(self.store.write_time())
    }

    /// Records a contact with a leader. Call this before acknowledging the leader's message.
    pub(super) fn record_contact(&self) {
        self.contacts.lock().handle_contact(self.clock.now());
    }
}

/// Connection to one voter.
pub(super) struct VoterConnection {
    connections: VoterConnections,
    store_id: u64,
    voter_node: VoterNode,
    /// True until the first request. openraft creates a new connection for each confirmation of its leadership, and one
    /// long-lived connection for replication.
    is_unused: bool,
}

type Failure<E> = RPCError<u64, VoterNode, RaftError<u64, E>>;

impl RaftNetworkFactory<TypeConfig> for VoterConnections {
    type Network = VoterConnection;

    async fn new_client(&mut self, store_id: u64, voter_node: &VoterNode) -> VoterConnection {
        VoterConnection {
            connections: self.clone(),
            store_id,
            voter_node: voter_node.clone(),
            is_unused: true,
        }
    }
}

impl VoterConnection {
    async fn send_request<E: std::error::Error>(
        &self,
        request: Request,
        option: &RPCOption,
    ) -> Result<Reply, Failure<E>> {
        let Some(node) = &self.voter_node.node else {
            return Err(unreachable(&io::Error::other("a voter without a node")));
        };
        let deadline = if matches!(request, Request::Vote(_)) {
            // The last measured round trip was a pre-vote, which unlike a vote doesn't wait for the disk. So use the
            // longest timeout.
            option.hard_ttl() * GROWTH_MAX
        } else {
            let for_disks = self.connections.allowance().for_message();
            self.connections.exchange.round_trips().deadline(node, option.hard_ttl()) + for_disks
        };
        let reply =
            self.connections.exchange.send_request(node, Some(StoreId(self.store_id)), request, deadline);
        reply.await.map_err(|error| match error {
            RequestError::Timeout | RequestError::UnexpectedReply => {
                RPCError::Network(NetworkError::new(&error))
            }
            RequestError::Rejected(VoterRejection::TooLong) => PayloadTooLarge::new_entries_hint(1).into(),
            // openraft retries other errors immediately. `Unreachable` makes it wait, which prevents a busy loop.
            RequestError::Port(_) | RequestError::Rejected(_) | RequestError::TooManyRequests => {
                unreachable(&error)
            }
        })
    }
}

fn unreachable<E: std::error::Error>(error: &(impl std::error::Error + 'static)) -> Failure<E> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn unexpected_reply<T, E: std::error::Error>() -> Result<T, Failure<E>> {
    Err(unreachable(&RequestError::UnexpectedReply))
}

impl RaftNetwork<TypeConfig> for VoterConnection {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failure<openraft::error::Infallible>> {
        let is_confirmation = std::mem::take(&mut self.is_unused) && rpc.entries.is_empty();
        let reply = self.send_request(Request::Append(rpc), &option).await;
        if is_confirmation && matches!(reply, Err(RPCError::Unreachable(_))) {
            // openraft logs an error for each failure that arrives before the majority's replies. So delay the failure
            // until just before openraft's timeout.
            maintenance_timer::sleep(option.hard_ttl() * (GROWTH_MAX - 1)).await;
        }

        match reply? {
            Reply::Append(response) => Ok(response),
            _ => unexpected_reply(),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failure<openraft::error::Infallible>> {
        let last = rpc.last_log_id;
        let term = Term(rpc.vote.leader_id.term);
        let VoterConnections { contacts, clock, log_behind, .. } = &self.connections;
        contacts.lock().handle_candidacy(term);
        let (response, silence) = match self.send_request(Request::Vote(rpc), &option).await? {
            Reply::Vote(response) => (response, None),
            Reply::VoteAfterSilence { response, silence } => (response, Some(silence)),
            _ => return unexpected_reply(),
        };
        if response.vote_granted {
            contacts.lock().handle_vote(clock.now(), term, silence);
        }
        if response.last_log_id > last {
            log_behind.notify_one();
        }
        Ok(response)
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failure<InstallSnapshotError>> {
        match self.send_request(Request::Snapshot(rpc), &option).await? {
            Reply::Snapshot(response) => Ok(response),
            Reply::Mismatch(mismatch) => {
                let error = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
                Err(RPCError::RemoteError(RemoteError::new(self.store_id, error)))
            }
            _ => unexpected_reply(),
        }
    }

    fn backoff(&self) -> Backoff {
        let port = Arc::clone(&self.connections.exchange.port);
        let node = self.voter_node.node.clone();
        Backoff::new((0..).map(move |attempt: u32| {
            if let Some(node) = &node {
                absent_voters::await_in_next_sleep(Arc::clone(&port), node.clone());
            }
            BACKOFF * 2_u32.pow(attempt.min(3))
        }))
    }
}
