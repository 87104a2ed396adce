//! Decides which stored indexes a primary keeps, and logs its stamp.

use std::collections::{BTreeMap, BTreeSet};

use tumen_core::entities::indexes::{CHECKS, Checks, IndexProgress, STAMP, Stamp, UNSAMPLED};
use tumen_core::entities::messages::MARKS;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::CallError;
use tumen_core::table::Row;
use tumen_core::table::collections::ItemChanges;

use super::maintained::Maintained;
use super::{log, ready};
use crate::indexes::index::stamp_of;
use crate::partition::Partition;

/// Returns the table's stamp if it has the present epoch.
pub(super) fn own_stamp(partition: &Partition) -> Option<Stamp> {
    stamp_of(partition.records.table()).filter(|stamp| stamp.epoch == partition.slot.fence().epoch)
}

/// Returns whether the table has this epoch's stamp, and no rows that the node distrusts.
pub(crate) fn is_open(partition: &Partition, all: &[Maintained]) -> bool {
    let Some(stamp) = own_stamp(partition) else { return false };
    all.iter().all(|maintained| {
        let stored = maintained.index.meaning_in(&stamp);
        maintained.required_meaning(stored) == stored
    })
}

/// Logs the stamp. The same entry deletes each stored index that this program doesn't have, that may have missed a
/// write, or that the node distrusts. `was_unsampled` means that the previous primary left [changes without a
/// sample](has_unsampled_changes).
pub(crate) fn open(
    partition: &Partition,
    all: &mut [Maintained],
    was_unsampled: bool,
) -> Result<(), CallError> {
    let table = partition.records.table();
    let stored = table.all_items(MARKS).flatten().filter_map(|row| IndexProgress::index_of(row.key()));
    let mut removed = BTreeSet::from_iter(stored);
    if removed.is_empty() && all.is_empty() {
        return Ok(());
    }

    let previous = stamp_of(table);
    let is_trusted = is_maintained(partition, previous.as_ref())? && !was_unsampled;

    let mut stamp = Stamp { epoch: partition.slot.fence().epoch, meanings: BTreeMap::new() };
    let mut rows = Vec::new();
    let mut begun = Vec::new();
    for maintained in &*all {
        let index = &maintained.index;
        let is_migrated = removed.iter().any(|other| index.info().is_other_version(*other));
        let stored_meaning = previous.as_ref().map_or(0, |previous| index.meaning_in(previous));
        let meaning = maintained.required_meaning(stored_meaning.saturating_add(is_migrated.into()));
        if meaning > 0 {
            stamp.meanings.insert(index.info().unversioned(), meaning);
        }

        removed.remove(&index.collection());
        if is_trusted && meaning == stored_meaning && index.progress(table).is_some() {
            continue;
        }
        let is_empty = !table.read().has_files() && partition.records.stored_count(index.kind.name) == 0;
        rows.push(if is_empty { ready(partition) } else { IndexProgress::NONE }.to_row(index.collection()));
        begun.push(index.collection());
    }
    rows.push(if all.is_empty() { Row::deletion(STAMP) } else { stamp.to_row() });
    if all.is_empty() && matches!(table.item(MARKS, CHECKS), Ok(Some(_))) {
        rows.push(Row::deletion(CHECKS));
    }
    rows.extend(removed.iter().map(|index| Row::deletion(&IndexProgress::key_of(*index))));

    let inherited = previous.map(|previous| checked_by_own_build(partition, &previous)).unwrap_or_default();
    all.iter_mut().for_each(|it| it.is_checked |= inherited.contains(&it.index.info().fingerprint));
    let checked = all.iter().filter(|it| it.is_checked || begun.contains(&it.index.collection()));
    rows.extend(checks_row(partition, checked));

    tracing::debug!(partition = %partition.slot.fence().partition, is_trusted, ?begun, ?removed, "indexes opened");
    log(partition, |entry| {
        entry.clear(removed.into_iter().chain(begun.iter().copied()))?;
        entry.write_items(ItemChanges::of(MARKS, rows).into(), 0)
    })?;
    all.iter_mut().filter(|it| begun.contains(&it.index.collection())).for_each(Maintained::handle_deleted);
    Ok(())
}

/// Returns the indexes that the primary with this stamp had checked, if it ran the same build.
fn checked_by_own_build(partition: &Partition, stamp: &Stamp) -> BTreeSet<u64> {
    let row = partition.records.table().item(MARKS, CHECKS).ok().flatten();
    match row.as_ref().and_then(Checks::decode) {
        Some(Checks { epoch, build, indexes })
            if epoch == stamp.epoch && build == partition.records.kinds().per_node.build =>
        {
            indexes
        }
        _ => BTreeSet::new(),
    }
}

/// Returns the row that lists these indexes as checked, if the cluster's version allows it.
fn checks_row<'a>(partition: &Partition, checked: impl Iterator<Item = &'a Maintained>) -> Option<Row> {
    if !partition.router.routing_table().knows_checks() {
        return None;
    }
    let indexes: BTreeSet<u64> =
        checked.map(|it| it.index.info()).filter(|it| !it.is_plain).map(|it| it.fingerprint).collect();
    let build = partition.records.kinds().per_node.build;
    // A row of an earlier epoch has no effect, so it needs no deletion.
    (!indexes.is_empty()).then(|| Checks { epoch: partition.slot.fence().epoch, build, indexes }.to_row())
}

/// Logs which indexes are checked. If that fails, the next primary checks them again.
pub(super) fn record_checks(partition: &Partition, all: &[Maintained]) {
    if let Some(row) = checks_row(partition, all.iter().filter(|it| it.is_checked)) {
        _ = log(partition, |entry| entry.write_items(ItemChanges::of(MARKS, [row]).into(), 0));
    }
}

/// Returns whether a primary has changed an index without its sample, so that its rows may have two meanings.
pub(super) fn has_unsampled_changes(partition: &Partition) -> bool {
    matches!(partition.records.table().item(MARKS, UNSAMPLED), Ok(Some(_)))
}

/// Logs that all samples have passed, so that the next primary may keep the changes made so far.
pub(super) fn confirm_changes(partition: &Partition) -> Result<(), CallError> {
    if !has_unsampled_changes(partition) {
        return Ok(());
    }
    log(partition, |entry| entry.write_items(ItemChanges::of(MARKS, [Row::deletion(UNSAMPLED)]).into(), 0))
}

/// Returns whether each write since the stamp has maintained the indexes.
fn is_maintained(partition: &Partition, stamp: Option<&Stamp>) -> Result<bool, CallError> {
    let last_writer = partition.lock_log().previous_epoch()?;
    let is_maintained = stamp.is_some_and(|stamp| stamp.epoch >= last_writer);
    // The replicas delete the stamp before damaged rows are discarded. The stamp must not be written again until those
    // rows are gone.
    if !is_maintained && partition.records.table().needs_repair() {
        return Err(runtime_rejection("a partition has damaged files; `tumen doctor` says what to do"));
    }
    Ok(is_maintained)
}
