//! Writes a step of the restore of one entity.

use bytes::Bytes;
use tumen_actors::codec;
use tumen_core::encoding::Encoding;
use tumen_core::entities::backup::one_entity::{EntityRestore, InBackup, Listing, RESTORE_ONE, Step};
use tumen_core::entities::{WORKER_KIND, split_id};
use tumen_core::{Kind, PartitionId};

use crate::error::{Error, Result};
use crate::message::encode;
use crate::node::workers::partition_client::PartitionClient;

/// The restore of one entity.
pub(crate) struct Restorer {
    pub(crate) partitions: PartitionClient,
    pub(crate) backup: InBackup,
}

impl Restorer {
    /// Takes a step in the entity's partition, and waits until a write quorum has it.
    pub(crate) async fn write(&self, step: Step) -> Result<Option<Listing>> {
        let kind = Kind::new(WORKER_KIND).map_err(Error::rejected)?;
        let body = self.encode(step)?;
        decode(&self.partitions.write_durably(&kind, self.own_partition()?, RESTORE_ONE, body).await?)
    }

    pub(super) fn own_partition(&self) -> Result<PartitionId> {
        self.partitions.partition_of(split_id(&self.backup.entity).unwrap_or_default().1.as_bytes())
    }

    pub(super) fn encode(&self, step: Step) -> Result<Bytes> {
        encode(&EntityRestore { backup: self.backup.clone(), step }, Encoding::Positional)
            .map_err(Error::rejected)
    }
}

pub(super) fn decode(reply: &[u8]) -> Result<Option<Listing>> {
    codec::decode_body(reply).map_err(Error::failed)
}
