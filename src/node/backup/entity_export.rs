//! Reads entities with the items of their collections, for exports and backups.

#[cfg(feature = "http")]
use bytes::Bytes;
use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
#[cfg(feature = "entities")]
use tumen_core::entities::EntityRecord;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::backup::{Cursor, Export, ExportPage, ExportPart, decode_gap};
use tumen_core::entities::requests::EXPORT;
#[cfg(feature = "entities")]
use tumen_core::table::collections;

#[cfg(feature = "entities")]
use crate::collections::binding::CopiedItems;
#[cfg(feature = "entities")]
use crate::collections::entity_copy::EntityCopy;
use crate::error::{Error, Result};
#[cfg(feature = "http")]
use crate::message::backup::{Part, Parts};
use crate::message::{decode, encode};
use crate::node::workers::partition_client::PartitionClient;

const UNREADABLE: &str =
    "an entity's record is damaged, or a newer version of tumen wrote it; nothing changed";

/// The part of a node that reads whole entities. Cheap to clone.
#[derive(Clone)]
pub(crate) struct EntityCopies {
    pub(crate) partitions: PartitionClient,
}

impl EntityCopies {
    pub(crate) const fn new(partitions: PartitionClient) -> Self {
        Self { partitions }
    }

    /// Adds the items to a record that was just read. `None`: the entity has been deleted since.
    ///
    /// # Errors
    /// As a query, or the items have more than `len_max` bytes.
    #[cfg(feature = "entities")]
    pub(crate) async fn copy_entity(
        &self,
        record: EntityRecord,
        len_max: usize,
    ) -> Result<Option<EntityCopy>> {
        if !record.has_collections() {
            return Ok(Some(EntityCopy { record, items: CopiedItems::new() }));
        }

        let partition = self.partitions.partition_of(record.kind_and_key().1.as_bytes())?;
        let mut next = Some(Cursor::default());
        let mut found = None;
        let mut items = CopiedItems::new();
        let mut len = 0;

        while let Some(after) = next {
            let page = self
                .export_page(
                    partition,
                    &Export { only: Some(record.id().to_owned()), after, len_max: u32::MAX },
                )
                .await?;

            for part in &page.parts {
                if let Some(rows) = decode_gap(part) {
                    return Err(Error::failed(format!("no replica can read {rows}")));
                }
                match read_part(part)? {
                    ExportPart::Record(record) => found = Some(record),
                    ExportPart::SentMessage { .. } => return Err(Error::runtime_rejection(UNREADABLE)),
                    ExportPart::Items { change, .. } => {
                        len += change.len();
                        let read = collections::decode_items(change, |id, item| {
                            items.entry(id).or_default().extend([item]);
                        });
                        read.ok_or_else(|| Error::runtime_rejection(UNREADABLE))?;
                    }
                }
            }

            if len > len_max {
                return Err(Error::runtime_rejection(format!(
                    "the collections of {:?} have more than {len_max} bytes; read them with a query, or export the entity",
                    record.id()
                )));
            }
            next = page.next;
        }

        Ok(found.map(|record| EntityCopy { record, items }))
    }

    /// Reads the next parts for a backup. Each has the id of its entity as the key. `after` is empty or [`Parts::next`].
    #[cfg(feature = "http")]
    pub(crate) async fn read_entity_parts(
        &self,
        partition: PartitionId,
        after: &[u8],
        len_max: u32,
    ) -> Result<Parts> {
        let after: Cursor = match after {
            [] => Cursor::default(),
            bytes => decode(bytes, Encoding::Positional).map_err(Error::runtime_rejection)?,
        };
        let page = self.export_page(partition, &Export { only: None, after, len_max }).await?;
        let next = page
            .next
            .map(|next| encode(&next, Encoding::Positional))
            .transpose()
            .map_err(Error::runtime_rejection)?;
        entity_parts(page.parts, next)
    }

    async fn export_page(&self, partition: PartitionId, export: &Export) -> Result<ExportPage> {
        let body = encode(export, Encoding::Positional).map_err(Error::runtime_rejection)?;
        let (reply, _) = self.partitions.call_until_served(WORKER_KIND, partition, EXPORT, body).await?;
        decode(&reply, Encoding::Positional).map_err(Error::runtime_rejection)
    }
}

/// Converts the parts and gaps that a partition has exported.
#[cfg(feature = "http")]
pub(crate) fn entity_parts(exported: Vec<Bytes>, next: Option<Bytes>) -> Result<Parts> {
    let mut page = Parts { more: next.is_some(), next, ..Parts::default() };
    for change in exported {
        match decode_gap(&change) {
            Some(rows) => page.missing.push(rows.to_owned()),
            None => page.parts.push(Part { key: read_part(&change)?.id().to_owned().into(), change }),
        }
    }
    Ok(page)
}

pub(crate) fn read_part(bytes: &[u8]) -> Result<ExportPart<'_>> {
    ExportPart::decode(bytes).ok_or_else(|| Error::runtime_rejection(UNREADABLE))
}

#[cfg(feature = "entities")]
pub(crate) fn read_record(bytes: &[u8]) -> Result<EntityRecord> {
    EntityRecord::decode(bytes).ok_or_else(|| Error::runtime_rejection(UNREADABLE))
}
