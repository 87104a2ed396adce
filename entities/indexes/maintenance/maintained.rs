//! One index of a partition: its sample, and the rounds of its build or its check.
//!
//! ```text
//!  a round:  the node's turn ─▶ pause ─▶ a reader thread reads ─▶ another one runs the function ─▶ the worker reads again, and logs
//! ```

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use tumen_core::GroupId;
use tumen_core::entities::indexes::IndexProgress;
use tumen_core::entities::indexes::requests::{CheckCursor, Checked};
use tumen_core::entities::messages::MARKS;
use tumen_core::partitions::request::CallError;
use tumen_core::table::collections::ItemChanges;

use super::opening::own_stamp;
use super::{Step, log, ready};
use crate::indexes::index::Index;
use crate::indexes::rounds::{Built, Derived};
use crate::kind::index_functions::RoundError;
use crate::partition::Partition;
use crate::partition::background::{Purpose, take_turn};
use crate::scope::index_values::IndexError;

/// Number of rows in the samples of all partitions together, unless that exceeds a limit below.
const SAMPLED_ROWS: usize = 512;
const PARTITION_SAMPLE_MIN: usize = 8;
const PARTITION_SAMPLE_MAX: usize = 32;

pub(super) struct Maintained {
    pub(crate) index: Index,
    /// Number of differences that the node had found in this index before it became this partition's primary.
    earlier_differences: usize,
    pub(crate) sample: Sample,
    /// The progress of this primary's check. `None` if the check has finished, or the index is new.
    pub(crate) check: Option<CheckCursor>,
    /// True if all rows are known to agree with this build. Until then, the check runs at the pace of a build.
    pub(super) is_checked: bool,
    /// The entities at which the build has stopped.
    pub(crate) failed: Vec<(String, String)>,
    /// The error of the last round or sample.
    pub(crate) error: Option<RoundError>,
    /// True from a round or sample that failed until [`Step::Retry`].
    pub(crate) is_paused: bool,
    /// True if lookups are rejected. The kind's counters include the number of such indexes.
    pub(super) is_unready: bool,
}

/// The comparison of the previous primary's rows with this program's function. Lookups and rounds wait for it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sample {
    Due,
    Running,
    /// The sample found no difference, or the previous primary's rows were deleted.
    Passed,
}

/// A round that is ready for the worker.
pub(crate) enum Round {
    Build(Result<Derived, RoundError>),
    Check(Comparison),
}

/// The result of a sample, or of one round of a check.
pub(super) struct Comparison {
    /// The index's progress when the comparison began.
    progress: Option<IndexProgress>,
    result: Result<Checked, RoundError>,
}

impl Maintained {
    pub(crate) fn new(index: Index) -> Self {
        Self {
            earlier_differences: index.differences(),
            is_checked: index.info().is_plain,
            index,
            sample: Sample::Due,
            check: Some(CheckCursor::START),
            failed: Vec::new(),
            error: None,
            is_paused: false,
            is_unready: false,
        }
    }

    /// Returns a higher meaning if the node distrusts rows with this one.
    pub(crate) fn required_meaning(&self, stored: u32) -> u32 {
        self.index.required_meaning(stored, self.earlier_differences)
    }

    /// Called when the previous primary's rows were deleted.
    pub(super) fn handle_deleted(&mut self) {
        self.sample = Sample::Passed;
        self.check = None;
        self.is_checked = true;
        self.error = None;
        self.is_paused = false;
    }

    /// Returns whether the index serves lookups, or will once a sample that has not failed so far is done.
    pub(super) fn may_respond(&self, partition: &Partition) -> bool {
        self.index.is_ready(partition.records.table())
            && (self.sample == Sample::Passed || self.error.is_none())
    }

    /// Continues a check after a cursor, or else takes the sample.
    pub(crate) fn compare(
        &self,
        partition: &Partition,
        after: Option<CheckCursor>,
    ) -> BoxFuture<'static, Comparison> {
        let index = self.index.clone();
        let table = partition.records.table().clone();
        let progress = index.progress(&table);
        let partitions = partition.router.routing_table().partitions(GroupId::Users).unwrap_or(1).max(1);
        let size = (SAMPLED_ROWS / partitions as usize).clamp(PARTITION_SAMPLE_MIN, PARTITION_SAMPLE_MAX);
        Box::pin(async move {
            let result = match after {
                Some(after) => index.check_round(&table, after).await,
                None => index.sample_table(&table, size).await,
            };
            Comparison { progress, result }
        })
    }

    /// Makes the node rebuild an index that differs. `None`: it was rebuilt during the comparison, which therefore shows nothing.
    pub(super) fn conclude(
        &self,
        partition: &Partition,
        Comparison { progress, result }: Comparison,
    ) -> Result<Option<Checked>, RoundError> {
        let index = &self.index;
        let checked = result?;
        let Some(stamp) = own_stamp(partition) else { return Ok(None) };
        if index.progress(partition.records.table()) != progress {
            return Ok(None);
        }

        if let Some(key) = &checked.wrong {
            index.distrust(index.meaning_in(&stamp));
            tracing::warn!(
                kind = index.kind.name,
                index = index.info().name,
                ?key,
                "index differs from an entity and is rebuilt: its function is not pure, or has changed without a new version"
            );
        }
        Ok(Some(checked))
    }

    pub(super) fn end_sample(&mut self, partition: &Partition, comparison: Comparison) {
        if self.sample != Sample::Running {
            return;
        }
        let concluded = self.conclude(partition, comparison);
        // After a difference, the sample stays due until the entry that deletes the rows is logged.
        let has_passed = matches!(concluded, Ok(Some(Checked { wrong: None, .. })));
        self.sample = if has_passed { Sample::Passed } else { Sample::Due };
        self.error = concluded.err();
        self.is_paused = self.error.is_some();
    }

    /// Waits for the node's turn, and does all of the next round that may wait.
    pub(super) fn prepare_round(&self, partition: &Partition, place: usize) -> BoxFuture<'static, Step> {
        let is_urgent = self.is_unready || !self.is_checked;
        let turn = take_turn(partition, if is_urgent { Purpose::Build } else { Purpose::Check });
        let index = self.index.clone();
        let table = partition.records.table().clone();
        let check = self.compare(partition, Some(self.check.clone().unwrap_or(CheckCursor::START)));
        Box::pin(async move {
            let turn = turn.await;
            let round = match index.progress(&table).unwrap_or(IndexProgress::NONE) {
                IndexProgress::Building { after, .. } => {
                    Round::Build(index.derive_round(&table, after).await)
                }
                IndexProgress::Ready { .. } => Round::Check(check.await),
            };
            Step::Round { place, round, turn }
        })
    }

    pub(super) fn end_round(&mut self, partition: &Partition, round: Round) {
        let result = match round {
            _ if !partition.slot.is_open() => Err(CallError::NotReady.into()),
            Round::Build(Ok(derived)) => self.build(partition, &derived),
            Round::Build(Err(RoundError::Hangs { key })) => {
                self.set_failed(vec![(key, IndexError::Hangs.to_string())]);
                Ok(())
            }
            Round::Build(Err(reason)) => {
                self.failed.clear();
                Err(reason)
            }
            Round::Check(comparison) => {
                self.conclude(partition, comparison).map(|checked| self.continue_check(checked))
            }
        };
        self.error = result.err();
        self.is_paused = self.error.is_some() || !self.failed.is_empty();
    }

    fn continue_check(&mut self, checked: Option<Checked>) {
        match checked {
            Some(Checked { wrong: None, next, .. }) => {
                self.is_checked |= next.is_none();
                self.check = next;
            }
            // The round is repeated, unless the rows are deleted first.
            _ if !self.is_checked => {}
            _ => self.check = None,
        }
    }

    pub(crate) fn count(&mut self, is_unready: bool) {
        let change = u64::from(is_unready).wrapping_sub(self.is_unready.into());
        self.index.kind.counters.unready_indexes.fetch_add(change, Ordering::Relaxed);
        self.is_unready = is_unready;
    }

    fn build(&mut self, partition: &Partition, derived: &Derived) -> Result<(), RoundError> {
        let table = partition.records.table();
        let indexed = match self.index.progress(table).unwrap_or(IndexProgress::NONE) {
            IndexProgress::Building { after, indexed } if after == derived.after => indexed,
            // A write has made the build begin again.
            _ => return Ok(()),
        };
        let Built { rows, entities, failed, next } = self.index.build_round(table, derived)?;
        self.set_failed(failed);
        if !self.failed.is_empty() {
            return Ok(());
        }

        let progress = match next {
            Some(after) => IndexProgress::Building { after, indexed: indexed + entities },
            None => ready(partition),
        };
        let collection = self.index.collection();
        let rows = ItemChanges::of(collection, rows);
        log(partition, |entry| {
            let growth = rows.growth();
            entry.write_items(rows.into(), growth)?;
            entry.write_items(ItemChanges::of(MARKS, [progress.to_row(collection)]).into(), 0)
        })?;
        Ok(())
    }

    fn set_failed(&mut self, failed: Vec<(String, String)>) {
        if let Some((key, error)) = failed.first()
            && self.failed.is_empty()
        {
            tracing::error!(
                kind = self.index.kind.name, index = self.index.info().name, ?key, %error,
                "entity cannot be indexed, lookups are rejected: change or delete it, or deploy a version that can index it"
            );
        }
        self.failed = failed;
    }
}

impl Drop for Maintained {
    fn drop(&mut self) {
        self.count(false);
    }
}
