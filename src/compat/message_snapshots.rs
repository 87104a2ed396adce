//! Takes and reads a [consistent snapshot](MessageSnapshotStep) of the entities alone, for a backup of a cluster with older nodes.
//! It also drops the messages that a restore replaces.
//!
//! ```text
//!  all partitions: Hold ─▶ Copy ─▶ Release          each, while the backup lasts: Read, Keep; at last End
//! ```

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tumen_actors::clock::random_u64;
use tumen_core::encoding::Encoding;
use tumen_core::entities::WORKER_KIND;
use tumen_core::entities::messages::requests::{
    BACKLOG, Backlog, CUT, DROP_ALL, Held, MessageSnapshotPage, MessageSnapshotStep,
};
use tumen_core::sorting::CollectOrdered;
use tumen_core::{Kind, PartitionId};

use crate::error::{Error, Result};
use crate::message::backup::Parts;
use crate::message::{decode, encode};
use crate::node::backup::entity_export::entity_parts;
use crate::node::entities::entity_records::EntityClient;
use crate::node::messages::client::CONCURRENCY;
use crate::node::workers::partition_client::PartitionClient;

/// The part of a node that takes such cuts.
pub(crate) struct MessageSnapshots {
    partitions: PartitionClient,
    entities: EntityClient,
}

impl MessageSnapshots {
    pub(crate) const fn new(partitions: PartitionClient, entities: EntityClient) -> Self {
        Self { partitions, entities }
    }

    /// Takes a consistent snapshot of these partitions, and returns its id. Returns `None` if no entity has sent a
    /// message, so that a backup needs none.
    pub(crate) async fn take_consistent_snapshot(&self, partitions: &[PartitionId]) -> Result<Option<u64>> {
        // This also waits for partitions without a primary, while no message is held up yet.
        if !self.backlogs_when_served(partitions).await?.iter().any(|backlog| backlog.is_used) {
            return Ok(None);
        }
        // JavaScript reads a number of 53 bits exactly.
        let cut = random_u64() >> 11;
        let taken = self.copy_while_held(cut, partitions).await;
        if taken.is_err() {
            self.end_consistent_snapshot(cut).await;
        }
        taken.map(|()| Some(cut))
    }

    /// The backlogs of these partitions. Empty if the cluster can have no messages.
    pub(crate) async fn backlogs_when_served(&self, partitions: &[PartitionId]) -> Result<Vec<Backlog>> {
        if !self.can_have_messages() {
            return Ok(Vec::new());
        }
        let backlog = |partition| async move {
            let (reply, _) =
                self.partitions.call_until_served(WORKER_KIND, partition, BACKLOG, Bytes::new()).await?;
            decode::<Backlog>(&reply, Encoding::Positional).map_err(Error::rejected)
        };
        stream::iter(partitions.to_vec()).map(backlog).buffered(CONCURRENCY).try_collect().await
    }

    fn can_have_messages(&self) -> bool {
        !self.entities.entity_kinds().all.is_empty()
            && self.partitions.snapshot().is_some_and(|snapshot| snapshot.has_tables())
    }

    async fn copy_while_held(&self, cut: u64, partitions: &[PartitionId]) -> Result<()> {
        let held = self.step_in(cut, partitions, |_| MessageSnapshotStep::Hold).await?;
        let held = held.iter().map(|reply| decode(reply, Encoding::Positional).map_err(Error::rejected));
        let held: Vec<Held> = held.collect::<Result<_>>()?;
        let copy = |at: usize| {
            let mark = |(target, held): (&PartitionId, &Held)| {
                Some((target.index, *held.accepted.get(&partitions[at].index)?))
            };
            MessageSnapshotStep::Copy {
                token: held[at].token,
                accepted: partitions.iter().zip(&held).filter_map(mark).collect_map(),
            }
        };
        self.step_in(cut, partitions, copy).await?;
        self.step_in(cut, partitions, |at| MessageSnapshotStep::Release { token: held[at].token })
            .await
            .map(drop)
    }

    /// Keeps the copies of a consistent snapshot for five more minutes.
    pub(crate) async fn keep_consistent_snapshot(&self, cut: u64) {
        self.tell_everywhere(cut, &MessageSnapshotStep::Keep).await;
    }

    /// Frees the copies of a consistent snapshot. The copies on primaries that don't respond expire.
    pub(crate) async fn end_consistent_snapshot(&self, cut: u64) {
        self.tell_everywhere(cut, &MessageSnapshotStep::End).await;
    }

    /// As [`Backups::read_parts`](crate::node::backup::worker_state::Backups::read_parts), for the entities and
    /// messages of a consistent snapshot.
    pub(crate) async fn read_consistent_snapshot(
        &self,
        cut: u64,
        partition: PartitionId,
        after: &[u8],
    ) -> Result<Parts> {
        let from = after.try_into().map_or(0, u64::from_le_bytes);
        let reply = self.step(cut, partition, MessageSnapshotStep::Read { from }).await?;
        let MessageSnapshotPage { parts, more } =
            decode(&reply, Encoding::Positional).map_err(Error::rejected)?;
        let next = more.then(|| Bytes::copy_from_slice(&(from + parts.len() as u64).to_le_bytes()));
        entity_parts(parts, next)
    }

    /// Drops the waiting, delayed and dead messages of these partitions. Only a restore that is writing its records may do this.
    pub(crate) async fn drop_messages(&self, partitions: Vec<PartitionId>) -> Result<()> {
        if !self.can_have_messages() {
            return Ok(());
        }
        let kind = &Kind::new(WORKER_KIND).map_err(Error::rejected)?;
        let drop_all = |partition| self.partitions.write_durably(kind, partition, DROP_ALL, Bytes::new());
        stream::iter(partitions).map(drop_all).buffer_unordered(CONCURRENCY).map_ok(drop).try_collect().await
    }

    /// Returns the replies in the order of the partitions. `step` receives a place in that order.
    async fn step_in(
        &self,
        cut: u64,
        partitions: &[PartitionId],
        step: impl Fn(usize) -> MessageSnapshotStep,
    ) -> Result<Vec<Bytes>> {
        let steps: Vec<_> = partitions.iter().enumerate().map(|(at, it)| (*it, step(at))).collect();
        stream::iter(steps)
            .map(|(partition, step)| self.step(cut, partition, step))
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    async fn step(&self, cut: u64, partition: PartitionId, step: MessageSnapshotStep) -> Result<Bytes> {
        let body = encode(&(cut, step), Encoding::Positional).map_err(Error::rejected)?;
        Ok(self.partitions.call_until_served(WORKER_KIND, partition, CUT, body).await?.0)
    }

    async fn tell_everywhere(&self, cut: u64, step: &MessageSnapshotStep) {
        let (Ok(partitions), Ok(body)) =
            (self.entities.partitions_with_entities(), encode(&(cut, step), Encoding::Positional))
        else {
            return;
        };
        let tell = |partition| {
            self.partitions.runtime().router().call_partition(
                partition,
                CUT,
                body.clone(),
                self.partitions.call_options(),
            )
        };
        stream::iter(partitions).map(tell).buffer_unordered(CONCURRENCY).count().await;
    }
}
