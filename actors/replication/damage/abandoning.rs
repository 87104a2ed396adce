//! Lets an operator discard the rows that no replica can read.
//!
//! ```text
//!  the most advanced damaged replica ─▶ fetches all that others have ─▶ all replicas are set aside ─▶ treats its unreadable ranges as empty
//! ```
//!
//! The other replicas then fill their gaps from the deciding replica, so no log entry is needed, and the partition
//! doesn't have to be open. Every node that may have a replica must respond. Otherwise a node could return with rows
//! that the others don't have.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::entities::indexes::STAMP;
use tumen_core::entities::messages::MARKS;
use tumen_core::ids::{NodeName, PartitionId};
use tumen_core::partitions::damage::{LostRows, RowsNotAbandoned};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};
use tumen_core::table::{KeyRange, Row, Write};

use super::fetching::Fetched;
use super::{Attempts, Repairs, on_thread};
use crate::replication::replica::LocalReplica;
use crate::replication::store::Disk;
use crate::store::StoreError;
use crate::table::{Table, TableError};
use crate::task;

/// Timeout for a node's response. The node keeps working after the timeout.
const RESPONSE_WITHIN: Duration = Duration::from_secs(60);
/// Maximum wait for the end of another repair.
const TURN_WITHIN: Duration = Duration::from_secs(10);

/// The replica that decides, with its lost ranges.
struct Decider {
    node: NodeName,
    ranges: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0} does not answer")]
struct Silent(NodeName);

impl Repairs {
    /// Returns readable descriptions of the ranges in a partition that no replica can read. Discards nothing.
    ///
    /// # Errors
    /// Rows are damaged, but may still be readable somewhere.
    pub(crate) async fn lost_rows(
        self: &Arc<Self>,
        partition: PartitionId,
    ) -> Result<Vec<String>, RowsNotAbandoned> {
        Ok(self.find_decider(partition).await?.map(|decider| decider.ranges).unwrap_or_default())
    }

    /// Discards the unreadable rows in the ranges of [`Self::lost_rows`], and returns these ranges.
    ///
    /// # Errors
    /// See [`RowsNotAbandoned`].
    pub(crate) async fn abandon_rows(
        self: &Arc<Self>,
        partition: PartitionId,
    ) -> Result<Vec<String>, RowsNotAbandoned> {
        let Some(Decider { node, .. }) = self.find_decider(partition).await? else { return Ok(Vec::new()) };
        let response = self
            .ask_for_lost_rows(&node, partition, true)
            .await
            .map_err(|err| RowsNotAbandoned::Unfinished(err.to_string()))?;
        response.map_or(Ok(Vec::new()), |lost| lost.ranges)
    }

    /// The partitions in which any node reports rows that no replica can read, sorted.
    pub(crate) fn partitions_with_lost_rows(&self) -> Vec<PartitionId> {
        self.damage.lost()
    }

    /// `None`: no rows are lost.
    async fn find_decider(
        self: &Arc<Self>,
        partition: PartitionId,
    ) -> Result<Option<Decider>, RowsNotAbandoned> {
        let Some(snapshot) = self.local.newest_snapshot() else { return Ok(None) };
        let mut members = self.peers.possible_holders(&snapshot, partition);
        members.retain(|it| *it.name() == self.local.me || self.peers.is_connected(it.name()));
        let asking: Vec<_> =
            members.iter().map(|it| self.ask_for_lost_rows(it.name(), partition, false)).collect();
        let responses = task::join_all(asking).await;
        let mut damaged = Vec::new();
        for (member, response) in members.into_iter().zip(responses) {
            let response = response.map_err(|err| RowsNotAbandoned::Rejected(err.to_string()))?;
            damaged.extend(response.map(|lost| (member.name(), lost)));
        }
        let Some((node, lost)) = damaged.into_iter().max_by_key(|(_, lost)| lost.position) else {
            return Ok(None);
        };
        Ok(Some(Decider { node: node.clone(), ranges: lost.ranges? })
            .filter(|decider| !decider.ranges.is_empty()))
    }

    async fn ask_for_lost_rows(
        self: &Arc<Self>,
        node: &NodeName,
        partition: PartitionId,
        accepts_loss: bool,
    ) -> Result<Option<LostRows>, Silent> {
        let silent = || Silent(node.clone());
        if *node == self.local.me {
            // A caller that leaves must not cancel a checkpoint.
            let this = Arc::clone(self);
            let handling = async move { this.handle_lost_rows(partition, accepts_loss).await };
            let running = task::spawn(self.local.stopping.clone().run_until_cancelled_owned(handling));
            return running.await.ok().flatten().ok_or_else(silent);
        }
        match self
            .peers
            .ask(node, ReplicaRequest::LostRows { partition, accepts_loss }, RESPONSE_WITHIN)
            .await
        {
            Ok(ReplicaRequestReply::LostRows(lost)) => Ok(lost),
            Ok(_) | Err(_) => Err(silent()),
        }
    }

    /// Handles [`ReplicaRequest::LostRows`]. Returns `None` if this node has no damaged replica.
    pub(in super::super) async fn handle_lost_rows(
        &self,
        partition: PartitionId,
        accepts_loss: bool,
    ) -> Option<LostRows> {
        let disk = self.storage.disk()?;
        let replica = self.replicas.get(partition).filter(|replica| replica.table().damage().is_some())?;
        let ranges = Box::pin(self.settle(disk, &replica, accepts_loss)).await;
        let (_, position) = replica.table_with_position();
        Some(LostRows { position, ranges })
    }

    async fn settle(
        &self,
        disk: &Arc<Disk>,
        replica: &Arc<LocalReplica>,
        accepts_loss: bool,
    ) -> Result<Vec<String>, RowsNotAbandoned> {
        let me = &self.local.me;
        let rejected =
            |error: TableError| RowsNotAbandoned::Rejected(format!("on {me}, {error}; retry later"));

        let turn = tokio::time::timeout(TURN_WITHIN, self.attempts.lock()).await;
        let mut all =
            turn.map_err(|_| RowsNotAbandoned::Rejected(format!("{me} is busy with a repair; retry later")))?;
        let attempts = all.entry(replica.partition).or_insert_with(|| Attempts::new(self.local.now()));

        let table = replica.table();
        // Check all files, because unnoticed damage must not be discarded without being fetched and listed first.
        on_thread(&table, Table::check_files).await.map_err(rejected)?;
        let Fetched { gaps, mut obstacles } =
            self.fetch_gaps(disk, replica, &mut attempts.laggards).await.map_err(rejected)?;
        if gaps.missing.is_empty() {
            return Ok(Vec::new());
        }

        let snapshot = self.local.newest_snapshot();
        let snapshot = snapshot.ok_or_else(|| RowsNotAbandoned::Rejected(format!("{me} has no snapshot")))?;
        obstacles.extend(gaps.has_read_errors.then(|| format!("{me} gets errors from its disk")));
        if !obstacles.is_empty() {
            let reason = format!(
                "they may be intact, but {}; `tumen doctor` says what to do",
                obstacles.join(", and ")
            );
            return Err(RowsNotAbandoned::Rejected(reason));
        }

        let ranges: Vec<_> = gaps.missing.iter().map(ToString::to_string).collect();
        if accepts_loss {
            self.set_others_aside(&snapshot, replica.partition).await?;
            // Quarantine the files. They have older versions of the rows, and damaged bytes that somebody may still
            // decipher.
            let kept = disk.set_aside_with_gaps(self.local.clock, replica, gaps.missing.clone()).await;
            let set_aside = kept.map_err(|error| {
                RowsNotAbandoned::Rejected(format!("{me} cannot set them aside: {error}"))
            })?;
            tracing::warn!(partition = %replica.partition, ?ranges, ?set_aside, "loss of damaged rows accepted");
            let abandoned = self.abandon(disk, replica, &table, gaps.missing).await;
            abandoned.map_err(|error| RowsNotAbandoned::Unfinished(format!("on {me}, {error}")))?;
        }
        Ok(ranges)
    }

    /// Quarantines the other replicas, which a transfer from this replica is about to replace. They may have intact
    /// rows that no repair can use, because the rows are too old or lie under a gap.
    async fn set_others_aside(
        &self,
        snapshot: &Snapshot,
        partition: PartitionId,
    ) -> Result<(), RowsNotAbandoned> {
        let mut others = self.peers.possible_holders(snapshot, partition);
        others.retain(|member| *member.name() != self.local.me);

        for member in others {
            let node = member.name();
            let reason =
                match self.peers.ask(node, ReplicaRequest::SetAside(partition), RESPONSE_WITHIN).await {
                    Ok(ReplicaRequestReply::SetAside(Ok(()))) => continue,
                    Ok(ReplicaRequestReply::SetAside(Err(reason))) => {
                        format!("on {node}, {reason}; make room there")
                    }
                    Ok(_) | Err(_) => format!("{node} does not answer; retry later"),
                };
            return Err(RowsNotAbandoned::Rejected(reason));
        }
        Ok(())
    }

    /// Handles [`ReplicaRequest::SetAside`].
    pub(in super::super) async fn handle_set_aside(&self, partition: PartitionId) -> Result<(), StoreError> {
        let replica =
            self.replicas.get(partition).filter(|replica| replica.contents().last > LogPosition::ZERO);
        let Some(replica) = replica else { return Ok(()) };
        distrust_indexes(&replica.table());
        self.storage.set_aside(&replica, "it may have rows that another replica gave up").await.map(drop)
    }

    async fn abandon(
        &self,
        disk: &Disk,
        replica: &Arc<LocalReplica>,
        table: &Table,
        ranges: Vec<KeyRange>,
    ) -> Result<(), TableError> {
        distrust_indexes(table);
        for mut left in ranges {
            while left.start < left.end {
                let range = left.clone();
                left.start = on_thread(table, move |table| table.abandon(&range)).await?;
                self.save_if_large(disk, replica).await?;
            }
        }
        self.rewrite(disk, replica).await
    }
}

/// Makes the primary rebuild its indexes, because entities or their rows in an index are about to vanish without a log entry.
fn distrust_indexes(table: &Table) {
    table.write(Write::Item(MARKS, Row::deletion(STAMP)));
}
