//! Reads and writes the state of replicated workers in parts, without knowing their types.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_actors::calls::Kinds;
use tumen_actors::codec;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::restore::{CONFIRM, Clear, Confirm, UNREGISTERED};
use tumen_core::encoding::Encoding;
use tumen_core::entities::mail::requests::DROP_ALL;
use tumen_core::entities::requests::RESTORE;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::{ConfigVersion, Kind, PartitionId, entities};

use super::entity_copies::read_part;
use super::handle::Node;
use super::partition::Partition;
use crate::error::{Error, Result};
use crate::worker::backup::{
    Part, Parts, ReadParts, WriteParts, decode_backup, encode_backup, read_id, write_id,
};
use crate::worker::encode;

/// Maximum time to wait for a partition that is not served. It is longer than a cluster needs to replace a primary.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Number of partitions to which requests are sent concurrently.
const CONCURRENCY: usize = 16;
/// Approximate number of bytes of changes that a call writes.
const WRITE_LEN: usize = 1 << 20;
/// Number of bytes that is added to the length of each change, so that a call never has more changes than a log entry may
/// contain.
const CHANGE_OVERHEAD: usize = 16;

/// Returns the replicated kinds by name. The value is `true` if the kind can be backed up.
pub(super) fn replicated_kinds(kinds: &Kinds) -> BTreeMap<Kind, bool> {
    let replicated = kinds.iter().filter(|worker_kind| worker_kind.is_replicated());
    replicated
        .map(|worker_kind| {
            let id = read_id(worker_kind.name.as_str());
            let has_parts = worker_kind.messages.iter().any(|(handled, _)| *handled == id);
            (worker_kind.name.clone(), has_parts || worker_kind.runs_entities())
        })
        .collect()
}

impl Node {
    /// Returns the replicated kinds that this node hosts. The value is `true` if the kind can be backed up.
    pub(crate) fn replicated_kinds(&self) -> &BTreeMap<Kind, bool> {
        &self.inner.replicated_kinds
    }

    /// Returns the kinds that the program lacks, and whose data this node or any primary keeps.
    pub(crate) async fn unregistered_kinds(&self) -> BTreeSet<Kind> {
        let mut kinds = self.runtime().replication().cluster_kinds().unregistered();
        let Some(snapshot) = self.snapshot() else { return kinds };
        let lost = self.runtime().lost_partitions();
        // A primary answers for all replicas on its node.
        let mut by_node = BTreeMap::new();
        for (partition, assignment) in (0..).map(PartitionId::user).zip(&snapshot.users().assignments) {
            if let Some(primary) = snapshot.primary(assignment)
                && primary.info.has(Feature::Repairs)
                && !lost.contains_key(&partition)
            {
                by_node.insert(primary.name().clone(), partition);
            }
        }
        let router = self.runtime().router();
        let ask =
            |partition| router.call_partition(partition, UNREGISTERED, Bytes::new(), self.call_options());
        for reply in join_all(by_node.into_values().map(ask)).await.into_iter().flatten() {
            kinds.extend(codec::decode::<Vec<Kind>>(&reply, codec::FRAME_LEN_MAX).unwrap_or_default());
        }
        kinds.retain(|kind| !self.replicated_kinds().contains_key(kind));
        kinds
    }

    /// Reads the next parts after a key from the partition's primary, about `len_max` bytes.
    pub(crate) async fn read_parts(
        &self,
        kind: &Kind,
        partition: PartitionId,
        after: Bytes,
        len_max: u32,
    ) -> Result<Parts> {
        if kind.as_str() == entities::WORKER_KIND {
            return self.read_entity_parts(partition, &after, len_max).await;
        }
        let body =
            encode_backup(&ReadParts { after, len_max, accepts_gaps: true }).map_err(Error::rejected)?;
        let (reply, position) =
            self.call_until_served(kind.as_str(), partition, read_id(kind.as_str()), body).await?;
        let page: Parts = decode_backup(&reply)
            .map_err(|why| Error::failed(format!("parts of {kind} cannot be read: {why}")))?;
        Ok(Parts {
            next: page.parts.last().filter(|_| page.more).map(|part| part.key.clone()),
            position,
            ..page
        })
    }

    /// Returns any part that workers of this kind store in these partitions.
    pub(crate) async fn any_part(&self, kind: &Kind, partitions: &[PartitionId]) -> Result<Option<Part>> {
        for chunk in partitions.chunks(CONCURRENCY) {
            let first = chunk.iter().map(|partition| self.read_parts(kind, *partition, Bytes::new(), 0));
            for page in join_all(first).await {
                if let Some(part) = page?.parts.into_iter().next() {
                    return Ok(Some(part));
                }
            }
        }
        Ok(None)
    }

    /// Returns the partition to which a part belongs in this cluster.
    pub(crate) fn partition_of_part(&self, kind: &Kind, part: &Part) -> Result<PartitionId> {
        if kind.as_str() != entities::WORKER_KIND {
            return self.partition_of(&part.key);
        }
        self.partition_of(entities::split_id(read_part(&part.change)?.id()).unwrap_or_default().1.as_bytes())
    }

    /// Deletes the next part of a kind's data in a partition. Returns the reply to the [`Clear`].
    pub(crate) async fn clear_parts(
        &self,
        kind: &Kind,
        partition: PartitionId,
        clear: &Clear,
    ) -> Result<Bytes> {
        self.write_durably(kind, partition, Clear::id(kind.as_str()), clear.encode()).await
    }

    /// Writes each part to the partition of its key in this cluster. The call can be repeated without harm.
    pub(crate) async fn write_parts(&self, kind: &Kind, parts: Vec<Part>) -> Result<()> {
        let mut calls: BTreeMap<PartitionId, Vec<Vec<Bytes>>> = BTreeMap::new();
        let mut room: BTreeMap<PartitionId, usize> = BTreeMap::new();
        let has_entities = kind.as_str() == entities::WORKER_KIND;
        for part in parts {
            let partition = self.partition_of_part(kind, &part)?;
            let change = part.change;
            let calls = calls.entry(partition).or_default();
            let room = room.entry(partition).or_default();
            let len = change.len() + CHANGE_OVERHEAD;
            if calls.is_empty() || len > *room {
                calls.push(Vec::new());
                *room = WRITE_LEN;
            }
            *room = room.saturating_sub(len);
            calls.last_mut().expect("one was pushed").push(change);
        }
        let write = |(partition, calls): (PartitionId, Vec<Vec<Bytes>>)| async move {
            for changes in calls {
                let (message, body) = match has_entities {
                    true => (RESTORE, encode(&changes, Encoding::Positional)),
                    false => (write_id(kind.as_str()), encode_backup(&WriteParts { changes })),
                };
                self.write_durably(kind, partition, message, body.map_err(Error::rejected)?).await?;
            }
            Ok::<_, Error>(())
        };
        // All calls finish before an error is returned, so none of them is abandoned halfway.
        join_all(calls.into_iter().map(write)).await.into_iter().collect()
    }

    /// Repeats a write until a write quorum has it. In the mode `async` a failover could otherwise lose it.
    pub(super) async fn write_durably(
        &self,
        kind: &Kind,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Result<Bytes> {
        let can_confirm = self.snapshot().is_some_and(|snapshot| snapshot.all_have(Feature::RestorePause));
        let begun = Instant::now();
        while begun.elapsed() < 2 * RETRY_TIMEOUT {
            let (reply, LogPosition { epoch, sequence }) =
                self.call_until_served(kind.as_str(), partition, message, body.clone()).await?;
            if !can_confirm
                || self.confirm(partition, Confirm { version: ConfigVersion::ZERO, epoch, sequence }).await?
                    == epoch
            {
                return Ok(reply);
            }
        }
        Err(CallError::Timeout { maybe_applied: true }.into())
    }

    /// Repeats a request until the partition has a primary that answers. The request must do no harm if it is repeated.
    /// Returns the reply with its position.
    pub(super) async fn call_until_served(
        &self,
        kind: &str,
        partition: PartitionId,
        message: MessageId,
        body: Bytes,
    ) -> Result<(Bytes, LogPosition)> {
        let begun = Instant::now();
        let position = Mutex::default();
        loop {
            self.check_not_lost(|| Ok(partition))?;
            if ![RESTORE, DROP_ALL, CONFIRM, write_id(kind)].contains(&message) && !Clear::is_id(message) {
                self.check_not_restoring()?;
            }
            let options = CallOptions { idempotent: true, ..self.call_options() };
            let reply = self
                .runtime()
                .router()
                .call_partition_with_position(partition, message, body.clone(), options, &position)
                .await;
            match reply {
                Ok(reply) => {
                    return Ok((reply, position.into_inner()));
                }
                Err(CallError::Rejected(why)) if why.contains(&message.to_string()) => {
                    let name =
                        self.snapshot().and_then(|snapshot| Partition::of(&*snapshot, partition.index));
                    let name = name.map_or_else(|| partition.to_string(), |partition| partition.name);
                    return Err(Error::rejected(format!(
                        "the node that serves {name} runs a program that cannot back up {kind}; update all nodes, then retry"
                    )));
                }
                Err(failure) if is_transient(&failure) && begun.elapsed() < RETRY_TIMEOUT => {
                    tracing::debug!(%kind, %partition, %failure, "partition did not answer, retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(failure) => return Err(failure.into()),
            }
        }
    }
}

/// Returns whether the same call may succeed a little later.
const fn is_transient(failure: &CallError) -> bool {
    match failure {
        CallError::Stale { .. }
        | CallError::NotReady
        | CallError::NoQuorum
        | CallError::Fenced { .. }
        | CallError::Overloaded
        | CallError::Timeout { .. } => true,
        CallError::NoPartition(_) | CallError::Rejected(_) | CallError::WorkerFailed(_) => false,
    }
}
