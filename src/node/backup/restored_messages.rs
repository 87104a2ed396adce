//! Finds and drops the sent messages that a restore replaces.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tumen_core::encoding::Encoding;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::messages::requests::{BACKLOG, Backlog, DROP_ALL};
use tumen_core::{Kind, PartitionId};

use crate::entity_kinds::OwnKinds;
use crate::error::{Error, Result};
use crate::message::decode;
use crate::node::workers::partition_client::PartitionClient;

/// Number of partitions to which requests are sent concurrently.
const CONCURRENCY: usize = 64;

/// The part of a node that handles these messages.
pub(crate) struct RestoredMessages {
    partitions: PartitionClient,
    can_have_messages: bool,
}

impl RestoredMessages {
    pub(crate) fn new(partitions: PartitionClient, kinds: &OwnKinds) -> Self {
        Self { partitions, can_have_messages: kinds.names().next().is_some() }
    }

    /// The backlogs of these partitions. Empty if the cluster can have no messages.
    pub(crate) async fn backlogs_when_served(&self, partitions: &[PartitionId]) -> Result<Vec<Backlog>> {
        if !self.can_have_messages {
            return Ok(Vec::new());
        }
        let backlog = |partition| async move {
            let (reply, _) =
                self.partitions.call_until_served(WORKER_KIND, partition, BACKLOG, Bytes::new()).await?;
            decode::<Backlog>(&reply, Encoding::Positional).map_err(Error::rejected)
        };
        stream::iter(partitions.to_vec()).map(backlog).buffered(CONCURRENCY).try_collect().await
    }

    /// Drops the waiting, delayed and dead messages of these partitions. Only a restore that is writing its records may do this.
    pub(crate) async fn drop_messages(&self, partitions: Vec<PartitionId>) -> Result<()> {
        if !self.can_have_messages {
            return Ok(());
        }
        let kind = &Kind::new(WORKER_KIND).map_err(Error::rejected)?;
        let drop_all = |partition| self.partitions.write_durably(kind, partition, DROP_ALL, Bytes::new());
        stream::iter(partitions).map(drop_all).buffer_unordered(CONCURRENCY).map_ok(drop).try_collect().await
    }
}
