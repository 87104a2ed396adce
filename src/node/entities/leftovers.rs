//! Finds the deleted entities that still have messages, effects or dead letters.

use std::collections::BTreeSet;

use bytes::Bytes;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::{codec, task};
use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
use tumen_core::entities::messages::requests::{BACKLOG, Backlog, LIST_OWNERS, OwnersCursor, OwnersPage};
use tumen_core::entities::requests::GET;
use tumen_core::entities::split_id;

use crate::error::{Error, Result};
use crate::message::encode;
use crate::node::workers::message_names::is_unknown_type;
use crate::node::workers::partition_client::PartitionClient;

/// Number of entities that are looked up concurrently.
const CONCURRENCY: usize = 64;

/// Returns the ids of the deleted entities whose messages, effects or dead letters are stored in this partition.
///
/// # Errors
/// A primary did not respond, or can't list its messages.
pub(super) async fn deleted_owners(
    partitions: &PartitionClient,
    partition: PartitionId,
) -> Result<BTreeSet<String>> {
    let absent = absent_owners(partitions, partition).await?;
    let mut deleted = BTreeSet::new();
    for chunk in Vec::from_iter(absent).chunks(CONCURRENCY) {
        let lookups: Vec<_> = chunk.iter().map(|id| is_stored(partitions, id)).collect();
        for (id, is_stored) in chunk.iter().zip(task::join_all(lookups).await) {
            if !is_stored? {
                deleted.insert(id.clone());
            }
        }
    }
    Ok(deleted)
}

/// Returns the entities that have messages in this partition, and that it doesn't store.
async fn absent_owners(partitions: &PartitionClient, partition: PartitionId) -> Result<BTreeSet<String>> {
    let options = CallOptions { idempotent: true, ..partitions.call_options() };
    let router = partitions.runtime().router();
    let Backlog { waiting, delayed, dead, .. } =
        match router.call_partition(partition, BACKLOG, Bytes::new(), options).await {
            // The primary's program has no entities.
            Err(err) if is_unknown_type(&err) => Backlog::default(),
            reply => codec::decode_body(&reply?).map_err(Error::failed)?,
        };

    let mut absent = BTreeSet::new();
    let mut next = (waiting + delayed + dead > 0).then(OwnersCursor::default);
    while let Some(cursor) = next {
        let body = encode(&cursor, Encoding::Positional).map_err(Error::runtime_rejection)?;
        let page: OwnersPage = match router.call_partition(partition, LIST_OWNERS, body, options).await {
            Err(err) if is_unknown_type(&err) => {
                return Err(Error::runtime_rejection("its primary runs a version before 0.3.0"));
            }
            reply => codec::decode_body(&reply?).map_err(Error::failed)?,
        };
        absent.extend(page.absent);
        next = page.next;
    }
    Ok(absent)
}

async fn is_stored(partitions: &PartitionClient, id: &str) -> Result<bool> {
    let key = split_id(id).unwrap_or_default().1;
    let options = CallOptions { idempotent: true, ..partitions.call_options() };
    let record =
        partitions.runtime().router().call(key.as_bytes(), GET, id.to_owned().into(), options).await?;
    Ok(!record.is_empty())
}
