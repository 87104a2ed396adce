//! Fetches the rows in a table's gaps from any replica that has them, even from an uncounted or damaged replica.

use std::sync::Arc;
use std::time::Duration;

use tumen_core::SortedMap;
use tumen_core::ids::{Generation, NodeName, PartitionId};
use tumen_core::partitions::damage::RowsReply;
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::transfers::messages::{ReplicaRequest, ReplicaRequestReply};
use tumen_core::table::KeyRange;
use tumen_core::time::MonotonicTime;

use super::{POLL_EVERY, Repairs, on_thread};
use crate::replication::replica::LocalReplica;
use crate::replication::store::Disk;
use crate::table::{Gaps, Table, TableError};
use crate::task;

/// Maximum wait for a page. Its node may have to check a file first.
const PAGE_WITHIN: Duration = Duration::from_secs(20);
/// Maximum wait until this replica has reached the position of a page.
const REACHED_WITHIN: Duration = Duration::from_secs(2);
/// Time without progress after which an outdated replica is not expected to catch up. It needs the damaged rows itself.
const STUCK_AFTER: Duration = Duration::from_secs(15);

/// What is left after all nodes were asked.
pub(super) struct Fetched {
    pub(super) gaps: Gaps,
    /// The nodes that may still have the rows, each with a readable reason.
    pub(super) obstacles: Vec<String>,
}

/// The replicas whose rows are too old.
#[derive(Default)]
pub(super) struct Laggards(SortedMap<NodeName, Standstill>);

struct Standstill {
    position: LogPosition,
    since: MonotonicTime,
}

/// The result of asking one node.
enum Outcome {
    /// It has no further rows.
    Exhausted,
    Outdated(LogPosition),
    /// It may have further rows, for this reason.
    Open(&'static str),
}

impl Laggards {
    fn may_catch_up(&mut self, now: MonotonicTime, node: &NodeName, position: LogPosition) -> bool {
        let known = self.0.entry(node.clone()).or_insert(Standstill { position, since: now });
        if known.position != position {
            *known = Standstill { position, since: now };
        }
        now.since(known.since) < STUCK_AFTER
    }
}

impl Repairs {
    pub(super) async fn fetch_gaps(
        &self,
        disk: &Disk,
        replica: &Arc<LocalReplica>,
        laggards: &mut Laggards,
    ) -> Result<Fetched, TableError> {
        let snapshot = match self.local.newest_snapshot() {
            Some(snapshot) if self.replicas.is_confirmed() => snapshot,
            _ => return Err(TableError::Postponed("this node does not know its cluster yet".into())),
        };

        let mut gaps = on_thread(&replica.table(), Table::gaps).await?;
        let asked = gaps.missing.clone();
        let mut obstacles = Vec::new();
        if !self.local.lease_guard.is_open() {
            // Without a lease, this node's snapshot may be missing nodes.
            obstacles.push(format!("{} has no lease", self.local.me));
        }

        for member in self.peers.possible_holders(&snapshot, replica.partition) {
            let node = member.name();
            if gaps.missing.is_empty() || *node == self.local.me {
                continue;
            }

            let outcome = self.fetch_from(disk, replica, node, snapshot.generation, &gaps.missing).await?;
            match outcome {
                Outcome::Open(reason) => obstacles.push(format!("{node} {reason}")),
                Outcome::Outdated(position) if laggards.may_catch_up(self.local.now(), node, position) => {
                    obstacles.push(format!("{node} is catching up"));
                }
                Outcome::Outdated(_) | Outcome::Exhausted => {}
            }
            gaps = on_thread(&replica.table(), Table::gaps).await?;
        }

        // Not every node was asked about a gap that appeared during the fetch, so that gap must not count as lost (T7).
        let was_asked = |gap: &KeyRange| asked.iter().any(|it| it.start <= gap.start && gap.end <= it.end);
        if !gaps.missing.iter().all(was_asked) {
            return Err(TableError::Postponed("further damage was found meanwhile".into()));
        }
        Ok(Fetched { gaps, obstacles })
    }

    async fn fetch_from(
        &self,
        disk: &Disk,
        replica: &Arc<LocalReplica>,
        node: &NodeName,
        generation: Generation,
        ranges: &[KeyRange],
    ) -> Result<Outcome, TableError> {
        let silent = Outcome::Open("does not answer");
        if !self.peers.is_connected(node) {
            return Ok(silent);
        }

        let mut outcome = Outcome::Exhausted;
        for mut left in ranges.iter().cloned() {
            while left.start < left.end {
                let request = ReplicaRequest::ReadRows {
                    partition: replica.partition,
                    generation,
                    range: left.clone(),
                };
                let Ok(ReplicaRequestReply::Rows(reply)) = self.peers.ask(node, request, PAGE_WITHIN).await
                else {
                    return Ok(silent);
                };

                let (position, page) = match reply {
                    RowsReply::NoReplica => return Ok(Outcome::Exhausted),
                    RowsReply::Page { position, page } if page.range.contains(&left.start) => {
                        (position, page)
                    }
                    RowsReply::Page { .. } | RowsReply::Unusable => {
                        return Ok(Outcome::Open("cannot use its replica"));
                    }
                };
                if page.has_read_errors {
                    outcome = Outcome::Open("gets errors from its disk");
                }
                left.start.clone_from(&page.range.end);

                // A newer page is not in this table's history yet, and would count as outdated without the wait (T6).
                let Some((table, applied)) = self.table_at(replica, position).await else {
                    return Ok(Outcome::Open("is ahead of this replica"));
                };
                if !on_thread(&table, move |table| table.mend(&page, position, applied)).await? {
                    return Ok(Outcome::Outdated(position));
                }
                self.save_if_large(disk, replica).await?;
            }
        }
        Ok(outcome)
    }

    /// The table with its position, once that is at least `position`.
    async fn table_at(&self, replica: &LocalReplica, position: LogPosition) -> Option<(Table, LogPosition)> {
        let deadline = self.local.now() + REACHED_WITHIN;
        loop {
            let reached = Some(replica.table_with_position()).filter(|(_, applied)| *applied >= position);
            if reached.is_some() || self.local.now() >= deadline {
                return reached;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Handles [`ReplicaRequest::ReadRows`].
    pub(in super::super) async fn read_rows(
        &self,
        partition: PartitionId,
        generation: Generation,
        range: KeyRange,
    ) -> RowsReply {
        let is_same_side = self.local.newest_snapshot().is_some_and(|it| it.generation == generation);
        if !is_same_side || !self.replicas.is_confirmed() {
            return RowsReply::Unusable;
        }
        let Some(replica) = self.replicas.get(partition) else { return RowsReply::NoReplica };
        let reading = task::spawn_blocking(move || {
            let (position, rows) = replica.rows_for_changes()?;
            if position == LogPosition::ZERO {
                return Some(RowsReply::NoReplica);
            }
            // Read twice, because the second read skips the damage that the first read has found.
            let page = rows.read_page(&range).or_else(|_| rows.read_page(&range)).ok()?;
            Some(RowsReply::Page { position, page })
        });
        reading.await.ok().flatten().unwrap_or(RowsReply::Unusable)
    }
}
