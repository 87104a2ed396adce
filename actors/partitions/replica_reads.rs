//! Reads that accept slightly stale data. Any replica can serve them, even while the cluster can't write.
//!
//! ```text
//!  read(key, at most 200 ms old) ─┬─ replica on this node, fresh enough ─▶ its reply, with position and age
//!                                 └─ replicas of other nodes, one after the other ─▶ the first that is fresh enough
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tumen_core::backoff::Backoff;
use tumen_core::cluster::health::outcomes::is_hopeless;
use tumen_core::ids::{Epoch, GroupId, NodeName, PartitionId};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId};

use super::router::Router;
use crate::calls::outcomes::is_fault;
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::replication::Replication;
use crate::transport::{Deadline, IncomingRequest, Serve, Service, Transport};

/// A replica's reply, with its position and age.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReply {
    /// The worker's reply.
    pub body: Bytes,
    /// Position of the last log entry that the replica had applied.
    pub position: LogPosition,
    /// Time since this was certainly the newest committed state. It may still be.
    pub age: Duration,
}

/// Sends reads to any replica. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReplicaReads {
    replication: Replication,
    router: Router,
    snapshots: Snapshots,
    transport: Transport,
    waiting_reads: Arc<Semaphore>,
}

/// Pauses while a state is locked for a copy or a comparison.
const LOCKED_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));
/// Number of other nodes' reads that can wait for the disk or for a locked state. Further ones are `Overloaded`.
const WAITING_MAX: usize = 4096;
const ANSWERED: u8 = 0;
const FAILED: u8 = 1;
/// Number of bytes before the message body.
const HEADER_LEN: usize = 13;

impl ReplicaReads {
    /// Creates the reader, which serves reads of other nodes immediately.
    pub fn new(replication: Replication, router: Router, snapshots: Snapshots, transport: Transport) -> Self {
        let reads = Self {
            replication,
            router,
            snapshots,
            transport,
            waiting_reads: Arc::new(Semaphore::new(WAITING_MAX)),
        };
        reads.transport.serve(Service::Replica, Arc::new(reads.clone()));
        reads
    }

    /// Reads from the replicas of the key's partition, one after the other, until a reply is at most `max_age` old.
    ///
    /// # Errors
    /// [`CallError::NotReady`]: no replica with data that fresh answered in time. Other failures come from a replica.
    pub async fn read(
        &self,
        key: &[u8],
        message: MessageId,
        body: Bytes,
        max_age: Duration,
        within: Duration,
    ) -> Result<ReplicaReply, CallError> {
        let deadline = Deadline::after(within);
        let counted = self.router.count(None, message, &body, deadline);
        let reply = self.read_any(key, message, body, max_age, deadline.instant()).await;
        // The caller may ask for fresher data than any replica can have.
        let fault = reply.as_ref().err().filter(|error| !is_hopeless(max_age) && is_fault(error));
        fault.inspect(|error| counted.note_key(&String::from_utf8_lossy(key), error));
        counted.end(fault.is_some());
        reply
    }

    async fn read_any(
        &self,
        key: &[u8],
        message: MessageId,
        body: Bytes,
        max_age: Duration,
        deadline: Instant,
    ) -> Result<ReplicaReply, CallError> {
        let (partition, nodes) = self.replica_nodes(key)?;
        let me = self.transport.local().node.clone();

        let mut last_failure = CallError::NotReady;
        for node in nodes {
            let result = if node == me {
                self.read_local(partition, message, &body, deadline).await
            } else {
                self.read_remote(&node, partition, message, &body, deadline).await
            };
            match result {
                Ok(reply) if reply.age <= max_age => return Ok(reply),
                Ok(_) | Err(CallError::NotReady | CallError::NoPartition(_) | CallError::Timeout { .. }) => {}
                Err(failure) => last_failure = failure,
            }
        }
        Err(last_failure)
    }

    /// The key's partition and the nodes with a replica of it: this node first, the primary before the others.
    fn replica_nodes(&self, key: &[u8]) -> Result<(PartitionId, Vec<NodeName>), CallError> {
        let snapshot = self.snapshots.newest().ok_or(CallError::NotReady)?;
        let spec = &snapshot.users().spec;
        let index = spec.partitioner.partition_of(key, spec.partitions);
        let index = index.map_err(|err| CallError::NoPartition(err.to_string()))?;
        let partition = PartitionId { group: GroupId::Users, index };
        let Some(assignment) = snapshot.assignment(partition) else { return Err(CallError::NotReady) };
        let wanted = assignment.copies.iter().map(|at| snapshot.members[*at as usize].name());
        let in_sync = assignment.members.iter().map(|replica| &replica.node);
        let mut nodes: Vec<NodeName> = Vec::new();
        for node in wanted.chain(in_sync) {
            if !nodes.contains(node) {
                nodes.push(node.clone());
            }
        }
        let me = &self.transport.local().node;
        nodes.sort_by_key(|node| node != me);
        Ok((partition, nodes))
    }

    /// Fails with [`CallError::NotReady`] if the state stays locked, so that the reader tries another replica.
    async fn read_local(
        &self,
        partition: PartitionId,
        message: MessageId,
        body: &Bytes,
        deadline: Instant,
    ) -> Result<ReplicaReply, CallError> {
        // The other replicas get the second half of the time.
        let until = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        let mut delay = LOCKED_BACKOFF.first;
        loop {
            if let Some(reply) = self.try_read_local(partition, message, body.clone()).await? {
                return Ok(reply);
            }
            if Instant::now() + delay > until {
                return Err(CallError::NotReady);
            }
            tokio::time::sleep(delay).await;
            delay = LOCKED_BACKOFF.next(delay);
        }
    }

    async fn try_read_local(
        &self,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Result<Option<ReplicaReply>, CallError> {
        let Some(table) = self.replication.storage().table_with_files(partition) else {
            return self.read_now(partition, message, body);
        };
        let this = self.clone();
        let asked_at = Instant::now();
        let reply = table.run(move |_| this.read_now(partition, message, body)).await?;
        // The data aged until this task continued.
        Ok(reply.map(|reply| ReplicaReply { age: reply.age + asked_at.elapsed(), ..reply }))
    }

    /// Returns `None` while another thread is working on the whole state.
    fn read_now(
        &self,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Result<Option<ReplicaReply>, CallError> {
        let Some((reply, position, age)) = self.replication.query(partition, message, body) else {
            return Ok(None);
        };
        let body = reply?;
        let age = age.ok_or(CallError::NotReady)?;
        Ok(Some(ReplicaReply { body, position, age }))
    }

    async fn read_remote(
        &self,
        node: &NodeName,
        partition: PartitionId,
        message: MessageId,
        body: &Bytes,
        deadline: Instant,
    ) -> Result<ReplicaReply, CallError> {
        let sent_at = Instant::now();
        let encode = |buffer: &mut BytesMut| {
            buffer.put_u8(partition.group as u8);
            buffer.put_u32_le(partition.index);
            buffer.put_u64_le(message.0);
            buffer.put_slice(body);
        };

        let within = deadline.saturating_duration_since(sent_at);
        let reply = self.transport.call(node, Service::Replica, within, encode).await;
        let mut reply = reply.map_err(|_| CallError::NotReady)?;

        let unreadable = || CallError::WorkerFailed("the other node sent a malformed reply".into());
        match reply.try_get_u8().map_err(|_| unreadable())? {
            ANSWERED if reply.len() >= 24 => {
                let position = LogPosition::new(Epoch(reply.get_u64_le()), reply.get_u64_le());
                // The data aged during the request.
                let age = Duration::from_nanos(reply.get_u64_le()) + sent_at.elapsed();
                Ok(ReplicaReply { body: reply, position, age })
            }
            FAILED => Err(codec::decode_body(&reply).unwrap_or_else(|_| unreadable())),
            _ => Err(unreadable()),
        }
    }

    fn handle_request(&self, incoming: IncomingRequest) {
        let deadline = incoming.deadline;
        let mut body = incoming.body;
        let group = match body.first() {
            Some(0) => GroupId::Users,
            Some(1) => GroupId::Names,
            _ => return,
        };
        if body.len() < HEADER_LEN {
            return;
        }
        body.advance(1);
        let partition = PartitionId { group, index: body.get_u32_le() };
        let message = MessageId(body.get_u64_le());

        let respond = move |read: Result<ReplicaReply, CallError>| {
            incoming.reply.send_with(|buffer| match read {
                Ok(reply) => {
                    buffer.put_u8(ANSWERED);
                    buffer.put_u64_le(reply.position.epoch.0);
                    buffer.put_u64_le(reply.position.sequence);
                    buffer.put_u64_le(u64::try_from(reply.age.as_nanos()).unwrap_or(u64::MAX));
                    buffer.put_slice(&reply.body);
                }
                Err(failure) => {
                    buffer.put_u8(FAILED);
                    codec::encode_body_into(&failure, buffer).expect("a failure is small and encodable");
                }
            });
        };

        if self.replication.storage().table_with_files(partition).is_none()
            && let Some(read) = self.read_now(partition, message, body.clone()).transpose()
        {
            return respond(read);
        }
        let Ok(permit) = Arc::clone(&self.waiting_reads).try_acquire_owned() else {
            return respond(Err(CallError::Overloaded));
        };
        let this = self.clone();
        crate::task::spawn(async move {
            respond(this.read_local(partition, message, &body, deadline).await);
            drop(permit);
        });
    }
}

impl Serve for ReplicaReads {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        batch.drain(..).for_each(|incoming| self.handle_request(incoming));
    }
}
