//! Reads and writes the state of replicated workers in parts, without knowing their types.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tumen_actors::{codec, task};
use tumen_core::backup::{KEYS, KeyOrder};
use tumen_core::cluster::backup::restore::{Clear, UNREGISTERED};
use tumen_core::cluster::deploys::programs::{PartitionKind, Programs};
use tumen_core::encoding::Encoding;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::requests::RESTORE;
use tumen_core::partitions::session::keys::{owner_of, owners_of_entity};
use tumen_core::{Kind, NodeName, PartitionId, entities};

use super::entity_export::{EntityCopies, read_part};
use crate::error::{Error, Result};
use crate::message::backup::{
    Part, Parts, ReadParts, WriteParts, decode_backup, encode_backup, read_id, write_id,
};
use crate::message::encode;
use crate::message::pieces;
use crate::node::workers::partition_client::PartitionClient;

/// Number of partitions to which requests are sent concurrently.
const CONCURRENCY: usize = 16;
/// Approximate number of bytes of changes that a call writes.
const WRITE_LEN: usize = 1 << 20;
/// Number of bytes that is added to the length of each change, so that a call never has more changes than a log entry may
/// contain.
const CHANGE_OVERHEAD: usize = 16;

/// Encodes the query for the next parts of a worker.
pub(crate) fn parts_request(
    partitions: &PartitionClient,
    partition: PartitionId,
    after: Bytes,
    len_max: u32,
) -> Result<Bytes> {
    let place = partitions.snapshot().map(|snapshot| pieces::place_of(&snapshot, partition));
    encode_backup(&ReadParts { after, len_max, accepts_gaps: true, place }).map_err(Error::rejected)
}

/// Decodes its reply.
pub(crate) fn page_of_reply(kind: &Kind, reply: &[u8]) -> Result<Parts> {
    let page: Parts = decode_backup(reply)
        .map_err(|err| Error::failed(format!("parts of {kind} cannot be read: {err}")))?;
    let next = if page.more { page.parts.last().map(|part| part.key.clone()) } else { None };
    Ok(Parts { next, ..page })
}

/// The part of a node that reads and writes the parts of a backup.
pub(crate) struct Backups {
    partitions: PartitionClient,
    copies: EntityCopies,
    replicated_kinds: BTreeMap<Kind, bool>,
}

/// The stored data that a backup through this node can't contain.
pub(crate) struct Unregistered {
    /// The kinds that this node's program doesn't have.
    pub(crate) kinds: BTreeSet<Kind>,
    /// The primaries that may store further ones.
    pub(crate) unanswered: Vec<NodeName>,
}

impl Backups {
    pub(crate) const fn new(
        partitions: PartitionClient,
        copies: EntityCopies,
        replicated_kinds: BTreeMap<Kind, bool>,
    ) -> Self {
        Self { partitions, copies, replicated_kinds }
    }

    /// Returns the replicated kinds that this node hosts. The value is `true` if the kind can be backed up.
    pub(crate) fn replicated_kinds(&self) -> &BTreeMap<Kind, bool> {
        &self.replicated_kinds
    }

    /// Returns the kinds that the program doesn't have, and whose data this node or any primary keeps.
    pub(crate) async fn unregistered_kinds(&self) -> Unregistered {
        let mut kinds = self.partitions.runtime().replication().cluster_kinds().unregistered();
        let mut unanswered = Vec::new();
        let Some(snapshot) = self.partitions.snapshot() else { return Unregistered { kinds, unanswered } };
        let lost = self.partitions.runtime().lost_partitions();
        // A primary responds for all replicas on its node.
        let mut by_node = BTreeMap::new();
        for (partition, assignment) in (0..).map(PartitionId::user).zip(&snapshot.users().assignments) {
            if let Some(primary) = snapshot.primary(assignment)
                && !lost.contains_key(&partition)
            {
                by_node.insert(primary.name().clone(), partition);
            }
        }
        let router = self.partitions.runtime().router();
        let ask = |partition| {
            router.call_partition(partition, UNREGISTERED, Bytes::new(), self.partitions.call_options())
        };
        let replies = task::join_all(by_node.values().copied().map(ask)).await;
        for (node, reply) in by_node.into_keys().zip(replies) {
            match reply.ok().and_then(|reply| codec::decode::<Vec<Kind>>(&reply, codec::FRAME_LEN_MAX).ok()) {
                Some(listed) => kinds.extend(listed),
                None => unanswered.push(node),
            }
        }

        // A primary doesn't list the kinds of its own program, which may differ from this node's.
        for lacking in Programs::of(&snapshot.members).lacking_on(self.partitions.runtime().info()) {
            if let PartitionKind::Worker(name) = lacking
                && let Ok(kind) = Kind::new(name)
                && !kinds.contains(&kind)
                && self.has_parts(&kind).await
            {
                kinds.insert(kind);
            }
        }
        kinds.retain(|kind| !self.replicated_kinds().contains_key(kind));
        Unregistered { kinds, unanswered }
    }

    /// Returns whether any primary has data of a kind. Workers that aren't replicated reject the request.
    async fn has_parts(&self, kind: &Kind) -> bool {
        let has_part = |partition| async move {
            let within = self.partitions.call_options().within;
            let page = tokio::time::timeout(within, self.read_parts(kind, partition, Bytes::new(), 0)).await;
            matches!(page, Ok(Ok(page)) if !page.parts.is_empty())
        };
        task::join_all(self.partitions.of_users().into_iter().map(has_part)).await.contains(&true)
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
            return self.copies.read_entity_parts(partition, &after, len_max).await;
        }
        let body = parts_request(&self.partitions, partition, after, len_max)?;
        let (reply, position) =
            self.partitions.call_until_served(kind.as_str(), partition, read_id(kind.as_str()), body).await?;
        Ok(Parts { position, ..page_of_reply(kind, &reply)? })
    }

    /// Returns any part that workers of this kind store in these partitions.
    pub(crate) async fn any_part(&self, kind: &Kind, partitions: &[PartitionId]) -> Result<Option<Part>> {
        for chunk in partitions.chunks(CONCURRENCY) {
            let first = chunk.iter().map(|partition| self.read_parts(kind, *partition, Bytes::new(), 0));
            for page in task::join_all(first).await {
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
            if pieces::is_piece(&part.change)
                && let Some(snapshot) = self.partitions.snapshot()
            {
                return pieces::partition_of_piece(&snapshot, kind.as_str(), &part.key);
            }
            return self.partitions.partition_of(&part.key);
        }
        self.partitions
            .partition_of(entities::split_id(read_part(&part.change)?.id()).unwrap_or_default().1.as_bytes())
    }

    /// Deletes the next part of a kind's data in a partition. Returns the reply to the [`Clear`].
    pub(crate) async fn clear_parts(
        &self,
        kind: &Kind,
        partition: PartitionId,
        clear: &Clear,
    ) -> Result<Bytes> {
        self.partitions.write_durably(kind, partition, Clear::id(kind.as_str()), clear.encode()).await
    }

    /// Deletes the idempotency keys of the entities or keys that these parts replace. Otherwise a client that retries a
    /// request which the restore rolls back would get the stored reply.
    pub(crate) async fn forget_keys(&self, kind: &Kind, parts: &[Part]) -> Result<()> {
        let mut owners = BTreeMap::<PartitionId, Vec<u64>>::new();
        for part in parts {
            let owners = owners.entry(self.partition_of_part(kind, part)?).or_default();
            if kind.as_str() != entities::WORKER_KIND {
                owners.push(owner_of(kind.as_str(), &part.key));
            } else if let ExportPart::Record(record) = read_part(&part.change)? {
                let (kind, key) = record.kind_and_key();
                owners.extend(owners_of_entity(kind, key));
            }
        }
        self.change_keys(owners.into_iter().map(|(partition, owners)| (partition, KeyOrder::Forget(owners))))
            .await
    }

    /// Carries out orders about the idempotency keys of partitions.
    pub(crate) async fn change_keys(
        &self,
        orders: impl Iterator<Item = (PartitionId, KeyOrder)>,
    ) -> Result<()> {
        let kind = &Kind::new("keys").map_err(Error::rejected)?;
        let carry_out = |(partition, order): (PartitionId, KeyOrder)| async move {
            loop {
                let reply =
                    self.partitions.write_durably(kind, partition, KEYS, codec::encode(&order)).await?;
                let has_more: bool = codec::decode(&reply, reply.len()).map_err(Error::failed)?;
                if !has_more {
                    return Ok::<_, Error>(());
                }
            }
        };
        let orders: Vec<_> = orders.map(carry_out).collect();
        stream::iter(orders).buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// Writes each part to the partition of its key in this cluster. The call can be repeated without harm.
    pub(crate) async fn write_parts(
        &self,
        kind: &Kind,
        parts: Vec<Part>,
        drops_unknown_fields: bool,
    ) -> Result<()> {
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
                    false => (
                        write_id(kind.as_str()),
                        encode_backup(&WriteParts { changes, drops_unknown_fields }),
                    ),
                };
                self.partitions
                    .write_durably(kind, partition, message, body.map_err(Error::rejected)?)
                    .await?;
            }
            Ok::<_, Error>(())
        };

        // All calls finish before an error is returned, so none of them is abandoned halfway.
        task::join_all(calls.into_iter().map(write)).await.into_iter().collect()
    }
}
