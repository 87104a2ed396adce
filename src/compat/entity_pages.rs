//! Reads entities for a backup before the switch of formats, when a primary may run a release before 0.1.2.

use tumen_core::PartitionId;
use tumen_core::encoding::Encoding;
use tumen_core::entities::backup::{Cursor, ExportPage};
use tumen_core::entities::requests::{Page, SCAN, Scan};
use tumen_core::entities::{EntityRecord, WORKER_KIND};

use crate::error::{Error, Result};
use crate::message::{decode, encode};
use crate::node::backup::entity_export::{EntityCopies, read_record};

impl EntityCopies {
    /// Reads a page in the way that older primaries know. `None`: the cluster has switched its format.
    pub(crate) async fn page_without_collections(
        &self,
        partition: PartitionId,
        after: &Cursor,
        len_max: u32,
    ) -> Result<Option<ExportPage>> {
        if after.within.is_some() || self.partitions.snapshot().is_some_and(|snapshot| snapshot.has_tables())
        {
            return Ok(None);
        }
        let scan = Scan { prefix: String::new(), after: after.id.clone(), len_max, with_records: true };
        let body = encode(&scan, Encoding::Positional).map_err(Error::refused)?;
        let (reply, _) = self.partitions.call_until_served(WORKER_KIND, partition, SCAN, body).await?;
        let Page { items, more } = decode(&reply, Encoding::Positional).map_err(Error::refused)?;
        let records: Vec<_> = items.iter().map(|item| read_record(item)).collect::<Result<_>>()?;
        let next = if more {
            records.last().map(|last| Cursor { id: last.id().to_owned(), within: None })
        } else {
            None
        };
        Ok((!records.iter().any(EntityRecord::has_collections)).then_some(ExportPage { parts: items, next }))
    }
}
