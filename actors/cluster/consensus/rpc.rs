//! Requests and replies between voters, over a port that only sends bytes.
//!
//! ```text
//! ask() ─ Request{id} ─▶ port ─▶ peer's deliver() ─▶ its openraft
//!   ▲                                                   │
//!   └── the id's waiter ◀─ deliver() ◀─ port ◀─ Reply{id}┘        or the deadline
//! ```
//!
//! A message may be lost or late, and a request may get two replies. A reply is dropped if no caller is waiting for its
//! id. Every request gets a reply, even if the reply only states why the request was rejected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::error::SnapshotMismatch;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::ids::{NodeName, StoreId};

use super::round_trips::RoundTrips;
use super::types::{LogId, TypeConfig};
use crate::codec;

/// Longest message, in bytes: the limit of the control lane. A proposed snapshot must fit into one message. 65,536
/// partitions with three replicas take less than 530 KiB on three nodes. They take less than 690 KiB on 250 nodes after
/// 60,000 changes of each primary. The proposal is that small because it omits the counted replicas.
pub const MESSAGE_LEN_MAX: usize = 1 << 20;
/// The most requests that wait for a reply.
const OPEN_REQUESTS_MAX: usize = 1024;

/// Sends messages to the other voters. The implementer passes received messages to `Handle::deliver`.
pub trait RaftPort: Send + Sync + 'static {
    /// Sends `body`, at most [`MESSAGE_LEN_MAX`] bytes, without waiting. The message may be lost; the sender detects that by
    /// its deadline.
    ///
    /// # Errors
    /// The message certainly does not arrive.
    fn send(&self, to: &NodeName, body: Bytes) -> Result<(), PortError>;

    /// Returns false if [`Self::send`] would fail with [`PortError::Unreachable`] now.
    fn is_connected(&self, _node: &NodeName) -> bool {
        true
    }
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    /// There is no session with that node.
    #[error("the node is not connected")]
    Unreachable,
    /// The limit of pending data for that node is reached.
    #[error("the send queue for the node is full")]
    Overloaded,
}

/// Message between the Raft nodes of two nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// Answered by a [`Message::Reply`] with the same `id`.
    Request {
        id: u64,
        /// The store id that the receiver must have, or else it rejects the request. `None` accepts any.
        store_id: Option<StoreId>,
        request: Request,
    },
    Reply {
        id: u64,
        reply: Reply,
    },
}

/// Request to a voter.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Raft's `AppendEntries`. Answered by [`Reply::Append`].
    Append(AppendEntriesRequest<TypeConfig>),
    /// Raft's `RequestVote`. Answered by [`Reply::Vote`].
    Vote(VoteRequest<u64>),
    /// Raft's `InstallSnapshot`: one chunk of a snapshot. Answered by [`Reply::Snapshot`] or [`Reply::Mismatch`].
    Snapshot(InstallSnapshotRequest<TypeConfig>),
    /// Checks whether the receiver would vote for the sender, without changing anything. Answered by
    /// [`Reply::PreVote`].
    PreVote {
        /// The sender's last log entry.
        last_log: Option<LogId>,
    },
    /// The sender leads, and requests the receiver to lead next. Answered by [`Reply::Done`].
    TakeLeadership,
    /// Requests the receiver's store id. With `prepare`, the receiver also starts openraft. Answered by
    /// `Reply::StoreId`.
    StoreId {
        /// True if the node must get ready to become a learner.
        prepare: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Append(AppendEntriesResponse<u64>),
    Vote(VoteResponse<u64>),
    Snapshot(InstallSnapshotResponse<u64>),
    Mismatch(SnapshotMismatch),
    PreVote(bool),
    Done,
    StoreId(StoreId),
    #[serde(rename = "Refused")]
    Rejected(VoterRejection),
    /// A [`Reply::Vote`] with the time since the voter's last contact with a leader.
    VoteAfterSilence {
        response: VoteResponse<u64>,
        silence: Duration,
    },
}

/// Why a voter rejected a request. Nothing changed on the voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum VoterRejection {
    /// The requested store id no longer exists, because the node has lost that data.
    #[error("the node lost that store, its store id is {0} now")]
    OtherStoreId(StoreId),
    /// The node's openraft does not run at the moment.
    #[error("the Raft node does not run at the moment")]
    Idle,
    /// The node serves too many requests already.
    #[error("the Raft node has too many open requests")]
    Busy,
    /// The node's store or openraft failed.
    #[error("the Raft node failed: {0}")]
    Failed(String),
    /// The request exceeds the size limit.
    #[error("the request exceeds the size limit")]
    TooLong,
}

impl VoterRejection {
    pub(super) fn failed(error: &impl std::error::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Why a request has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Port(#[from] PortError),
    #[error("no reply in time")]
    Timeout,
    #[error(transparent)]
    Rejected(#[from] VoterRejection),
    #[error("too many requests are open")]
    TooManyRequests,
    #[error("the reply does not match the request")]
    UnexpectedReply,
}

/// The pending requests, and the port that sends them.
pub(super) struct RpcChannel {
    pub(super) port: Arc<dyn RaftPort>,
    open_requests: Mutex<SortedMap<u64, OpenRequest>>,
    next_id: AtomicU64,
    round_trips: Mutex<RoundTrips>,
}

struct OpenRequest {
    node: NodeName,
    reply_to: oneshot::Sender<Reply>,
    sent_at: Instant,
}

impl RpcChannel {
    pub(super) fn new(port: Arc<dyn RaftPort>) -> Self {
        // Request ids start at a random value, so that a later instance doesn't accept replies to this instance's
        // requests.
        Self {
            port,
            open_requests: Mutex::default(),
            round_trips: Mutex::default(),
            next_id: AtomicU64::new(crate::clock::random_u64()),
        }
    }

    /// Sends a request to a node, and waits for its reply until the deadline.
    pub(super) async fn send_request(
        &self,
        node: &NodeName,
        store_id: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> Result<Reply, RequestError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let body = encode(&Message::Request { id, store_id, request }).ok_or(VoterRejection::TooLong)?;

        let (reply_to, reply) = oneshot::channel();
        let sent_at = Instant::now();
        {
            let mut open = self.open_requests.lock();
            if open.len() >= OPEN_REQUESTS_MAX {
                return Err(RequestError::TooManyRequests);
            }
            open.insert(id, OpenRequest { node: node.clone(), reply_to, sent_at });
        }
        let _guard = OpenRequestGuard { channel: self, id };

        self.port.send(node, body)?;
        match tokio::time::timeout(deadline, reply).await {
            Ok(Ok(Reply::Rejected(reason))) => Err(RequestError::Rejected(reason)),
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(_)) | Err(_) => {
                self.round_trips().handle_overdue(id, sent_at);
                Err(RequestError::Timeout)
            }
        }
    }

    /// Sends a reply. If that fails, the request times out.
    pub(super) fn reply(&self, node: &NodeName, id: u64, reply: Reply) {
        let body = encode(&Message::Reply { id, reply });
        if let Some(Err(error)) = body.map(|body| self.port.send(node, body)) {
            tracing::debug!(%node, %error, "Raft reply not sent");
        }
    }

    /// Passes a reply to the caller that waits for it.
    pub(super) fn handle_reply(&self, from: &NodeName, id: u64, reply: Reply) {
        let mut open = self.open_requests.lock();
        if open.get(&id).is_some_and(|open| open.node == *from)
            && let Some(open) = open.remove(&id)
        {
            // The caller may have stopped waiting at this moment.
            let _ = open.reply_to.send(reply);
            self.round_trips().handle_reply(from, open.sent_at);
        } else {
            self.round_trips().handle_late_reply(from, id);
        }
    }

    pub(super) fn round_trips(&self) -> parking_lot::MutexGuard<'_, RoundTrips> {
        self.round_trips.lock()
    }
}

/// Removes a pending request when its caller stops waiting.
struct OpenRequestGuard<'a> {
    channel: &'a RpcChannel,
    id: u64,
}

impl Drop for OpenRequestGuard<'_> {
    fn drop(&mut self) {
        self.channel.open_requests.lock().remove(&self.id);
    }
}

/// Encodes a message. `None`: it is too long.
fn encode(message: &Message) -> Option<Bytes> {
    codec::try_pack(message, MESSAGE_LEN_MAX - codec::HEADER_LEN).ok()
}

/// Decodes a message.
pub(super) fn decode(body: &[u8]) -> Result<Message, codec::DecodeError> {
    codec::decode(body, MESSAGE_LEN_MAX)
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<Message>("rpc::Message");
        crate::pinned::assert_bytes::<Request>("rpc::Request");
        crate::pinned::assert_bytes::<Reply>("rpc::Reply");
        crate::pinned::assert_bytes::<VoterRejection>("rpc::VoterRejection");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::{CommittedLeaderId, EntryPayload};
    use tumen_core::cluster::consensus::control::Command;
    use tumen_core::cluster::consensus::frames::CoordinatorFrame;
    use tumen_core::cluster::consensus::lease::Release;
    use tumen_core::cluster::membership::member::{Member, NodeInfo, Status, Zone};
    use tumen_core::cluster::placement::proposed_snapshot::ProposedSnapshot;
    use tumen_core::cluster::placement::snapshot::{Assignment, GroupPlan, GroupSpec, Mode, Snapshot};
    use tumen_core::ids::{
        Boot, ClusterId, ClusterName, Epoch, Generation, GroupId, NodeBoot, PartitionId, Revision, Term,
        Version,
    };
    use tumen_core::partitioner::Partitioner;
    use tumen_core::partitions::replica_set::ReplicaId;
    use tumen_core::time::UnixMillis;

    use super::super::handle::COMMAND_LEN_MAX;
    use super::super::types::{Proposal, RaftEntry, Vote};
    use super::*;
    use crate::transport::CONTROL_LEN_MAX;

    /// The most partitions that may be configured.
    const PARTITIONS: u32 = 65_536;

    fn member(n: u64) -> Member {
        let name = NodeName::new(&format!("node-{n:04}")).unwrap();
        let info = NodeInfo {
            id: NodeBoot::new(name, Boot(u64::MAX - n)),
            address: format!("10.11.{}.{}:17100", n / 250, n % 250),
            http: Some(format!("10.11.{}.{}:18100", n / 250, n % 250)),
            zone: Some(Zone("hall-a".into())),
            weight: 100,
            services: vec!["carts".into(), "kv".into()],
            protocol: 1,
        };
        Member { info, status: Status::Up }
    }

    fn holders(index: u32, members: u32, replicas: u32) -> impl Iterator<Item = u32> {
        (0..replicas).map(move |offset| (members - 1 + index + offset) % members)
    }

    /// Counted replicas with the longest possible store ids.
    fn counting(index: u32, members: u32, replicas: u32) -> Vec<ReplicaId> {
        let replica = |at| ReplicaId {
            node: member(u64::from(at)).name().clone(),
            life: StoreId(u64::MAX - u64::from(index)),
        };
        let mut all: Vec<ReplicaId> = holders(index, members, replicas).map(replica).collect();
        all.sort_unstable();
        all
    }

    fn snapshot(members: u32, replicas: u32, epoch: u64) -> Snapshot {
        let assignment = |index: u32| Assignment {
            epoch: Epoch(epoch),
            revision: Revision::ZERO,
            members: counting(index, members, replicas),
            high: replicas,
            copies: holders(index, members, replicas).collect(),
        };
        let spec = GroupSpec {
            partitions: PARTITIONS,
            replication: replicas,
            strategy: "balanced".into(),
            mode: Mode::Sync,
            partitioner: Partitioner::Hash,
            replicated: true,
        };
        let assignments = (0..PARTITIONS).map(assignment).collect();
        let snapshot = Snapshot {
            cluster: ClusterId(u64::MAX),
            name: ClusterName::new("shop").unwrap(),
            generation: Generation::ZERO,
            version: Version(u64::MAX),
            term: Term(u64::MAX),
            leader: NodeName::new("node-0001").unwrap(),
            members: (0..u64::from(members)).map(member).collect(),
            groups: vec![GroupPlan { id: GroupId::Users, spec, assignments }],
            steps: 0,
            computed_at: UnixMillis(u64::MAX),
            hash: 0,
        };
        snapshot.sealed()
    }

    fn append(command: Command) -> Message {
        let log_id = LogId::new(CommittedLeaderId::new(u64::MAX, u64::MAX), u64::MAX);
        let payload = EntryPayload::Normal(Proposal { id: u64::MAX, command: Arc::new(command) });
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(u64::MAX, u64::MAX),
            prev_log_id: Some(log_id),
            entries: vec![RaftEntry { log_id, payload }],
            leader_commit: Some(log_id),
        };
        Message::Request {
            id: u64::MAX,
            store_id: Some(StoreId(u64::MAX)),
            request: Request::Append(request),
        }
    }

    #[test]
    fn the_largest_snapshot_with_three_counted_replicas_fits_a_message() {
        // A full mesh is meant for fewer than 250 nodes.
        for (members, epoch, len_max) in [(3, 1, 530 << 10), (250, 60_000, 690 << 10)] {
            let command = Command::Publish {
                based_on: Version(u64::MAX - 1),
                outline: ProposedSnapshot::of(snapshot(members, 3, epoch)),
            };
            let len = codec::packed_len(&command);
            assert!(len <= COMMAND_LEN_MAX.min(len_max), "{members} members: {len} bytes");
            let message = append(command.clone());
            let body = encode(&message).expect("a command that fits is sent");
            assert!(body.len() <= MESSAGE_LEN_MAX && MESSAGE_LEN_MAX <= CONTROL_LEN_MAX);
            let Message::Request { request: Request::Append(read), .. } = decode(&body).unwrap() else {
                panic!("another message")
            };
            let EntryPayload::Normal(proposal) = &read.entries[0].payload else { panic!("another entry") };
            assert_eq!(*proposal.command, command);
        }
    }

    #[test]
    fn every_accepted_command_fits_a_message() {
        let command =
            Command::Publish { based_on: Version(1), outline: ProposedSnapshot::of(snapshot(1000, 4, 1)) };
        assert!(codec::packed_len(&command) > COMMAND_LEN_MAX, "four copies on so many nodes are refused");
        let padding = COMMAND_LEN_MAX
            - codec::packed_len(&Command::Publish {
                based_on: Version(u64::MAX),
                outline: ProposedSnapshot::of(Snapshot {
                    members: Vec::new(),
                    groups: Vec::new(),
                    ..snapshot(1, 1, 1)
                }),
            });
        let mut full = Snapshot { groups: Vec::new(), ..snapshot(1, 1, 1) };
        full.members[0].info.services.push("x".repeat(padding - 100));
        let command = Command::Publish { based_on: Version(u64::MAX), outline: ProposedSnapshot::of(full) };
        let len = codec::packed_len(&command);
        assert!((COMMAND_LEN_MAX - 200..=COMMAND_LEN_MAX).contains(&len), "{len}");
        assert!(encode(&append(command)).is_some(), "what surrounds it finds room");
    }

    #[test]
    fn the_release_of_all_partitions_fits_one_message() {
        let release = |index| Release { partition: PartitionId::user(index), epoch: Epoch(60_000) };
        let frame = CoordinatorFrame::RequestRelease((0..PARTITIONS).map(release).collect());
        assert!(codec::pack(&frame).len() <= CONTROL_LEN_MAX / 2);
        let names: BTreeSet<NodeName> = (0..1000).map(|n| member(n).name().clone()).collect();
        let voting = CoordinatorFrame::AnnounceVoters {
            cluster: Some(ClusterId(u64::MAX)),
            term: Term(u64::MAX),
            voters: names,
        };
        assert!(codec::pack(&voting).len() <= CONTROL_LEN_MAX);
    }
}
