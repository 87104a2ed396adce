//! Opens the indexes of a partition, builds and checks them in the background, and admits lookups.
//!
//! ```text
//!  new primary ─▶ stamp ─┬─ the former primary maintained the index ─▶ it stays, and is checked once
//!                        └─ otherwise ─▶ its rows are deleted ─▶ Building ─▶ Ready
//!
//!  a round:  the node's turn ─▶ pause ─▶ a reader thread fills the caches ─▶ the worker reads again, and logs
//! ```
//!
//! The methods that log must run while no handler has ended without being logged, because they read the table.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::OwnedMutexGuard;
use tumen_core::cluster::format::needs_upgrade;
use tumen_core::entities::index::requests::{
    Check, CheckCursor, Checked, Find, Findings, OTHER_PROGRAM, Wanted,
};
use tumen_core::entities::index::{Progress, STAMP, stamp_of};
use tumen_core::entities::mail::MARKS;
use tumen_core::partitions::refusal::refused;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::transaction::Transaction;
use tumen_core::table::Row;
use tumen_core::table::collections::ItemChanges;

use super::activations::Activation;
use super::partition::Partition;
use super::reads::Reads;
use crate::alarm::Alarm;
use crate::calls::delivery::{Answer, Delivery};
use crate::calls::state_machine::DurableLog;
use crate::entities::index::changes::IndexChanges;
use crate::entities::index::rounds::Built;
use crate::entities::index::{Index, stamped_epoch};
use crate::entities::store::{encode_reply, malformed};
use crate::table::{Table, from_caches};
use crate::{codec, upkeep};

/// Pause between two rounds of the builds of a node.
const BUILD_PAUSE: Duration = Duration::from_millis(1);
/// Pause between two rounds of its checks.
const CHECK_PAUSE: Duration = Duration::from_millis(100);
/// Pause before work that has failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Indexes {
    all: Vec<Maintained>,
    /// The reason why the table lacks this epoch's stamp.
    not_open: Option<CallError>,
    /// Ends when the next step may run.
    next: Option<BoxFuture<'static, Step>>,
    /// True if a write has made a build begin again.
    needs_plan: bool,
    /// True if it has opened the indexes late or again, as after damaged rows were given up.
    may_have_lost_rows: bool,
}

struct Maintained {
    index: Index,
    /// The progress of this primary's check. `None`: it has ended, or the index is new.
    check: Option<CheckCursor>,
    /// The entities at which the build has stopped.
    failed: Vec<(String, String)>,
    /// The error of the last round.
    error: Option<CallError>,
    /// True from a round that failed until [`Step::Retry`].
    is_paused: bool,
    /// True if lookups are refused. Its kind counts such indexes.
    is_unready: bool,
}

enum Step {
    Round { place: usize, turn: OwnedMutexGuard<()> },
    Retry,
}

impl Indexes {
    pub(super) fn new(partition: &Partition) -> Self {
        let all = Index::all(partition.records.kinds()).map(Maintained::new).collect();
        let mut indexes =
            Self { all, not_open: None, next: None, needs_plan: false, may_have_lost_rows: false };
        indexes.plan(partition);
        indexes.may_have_lost_rows = false;
        indexes
    }

    /// Completes the changes of a handler. An active entity whose record was given up has no rows, and is about to be stored again.
    #[inline]
    pub(super) fn complete(
        &self,
        partition: &Partition,
        entity: &Activation,
        changes: &mut Option<Box<IndexChanges>>,
    ) {
        let is_missing = || matches!(partition.records.table().entity(&entity.id), Ok(None));
        if self.may_have_lost_rows
            && !entity.kind.indexes.is_empty()
            && entity.stored.is_some()
            && is_missing()
        {
            changes.get_or_insert_default().rebuild_all(&entity.kind);
        }
    }

    /// These changes are about to be logged.
    pub(super) fn handle_changes(&mut self, changes: &IndexChanges, alarm: &Alarm) {
        if changes.rebuilds() {
            self.needs_plan = true;
            alarm.wake();
        }
    }

    /// Runs the steps that are due.
    #[inline]
    pub(super) fn advance(&mut self, partition: &Partition, alarm: &Alarm) {
        if std::mem::take(&mut self.needs_plan) {
            self.run(partition, Step::Retry);
        }
        while let Some(Poll::Ready(step)) =
            self.next.as_mut().map(|next| next.poll_unpin(&mut alarm.context()))
        {
            self.run(partition, step);
        }
    }

    /// Answers a [`Find`], or passes it to a reader thread.
    pub(super) fn handle_find(
        &mut self,
        partition: &Partition,
        reads: &Reads,
        delivery: Delivery,
    ) -> Option<Answer> {
        let Ok(find) = codec::decode_body::<Find>(&delivery.body) else {
            return Some(Answer { delivery, reply: Err(malformed()) });
        };
        let (place, ready) = match self.admit(partition, find.index) {
            Ok(admitted) => admitted,
            Err(unready) => return Some(Answer { delivery, reply: encode_reply(&unready) }),
        };

        let index = &self.all[place].index;
        if find.wanted != Wanted::Count
            && let Some(reply) = from_caches(|| index.find(partition.records.table(), &find, &ready))
        {
            return Some(Answer { delivery, reply });
        }
        let index = index.clone();
        reads.answer_later(delivery, move |table| index.find(table, &find, &ready));
        None
    }

    /// Brings the rows of a [`Check`] into the caches.
    pub(super) fn prefetch_check(&self, reads: &Reads, delivery: Delivery) {
        let check = codec::decode_body::<Check>(&delivery.body).ok();
        let round =
            check.and_then(|check| Some((self.all[self.place_of(check.index)?].index.clone(), check.after)));
        reads.prefetch(delivery, move |table| {
            if let Some((index, after)) = round
                && table.read().has_files()
            {
                drop(index.check_round(table, &after));
            }
        });
    }

    /// Answers a [`Check`].
    pub(super) fn handle_check(&mut self, partition: &Partition, body: &[u8]) -> Reply {
        let Check { index, after } = codec::decode_body(body).map_err(|_| malformed())?;
        let Ok((place, _)) = self.admit(partition, index) else { return encode_reply(&None::<Checked>) };
        let checked = check_round(partition, &self.all[place].index, &after)?;
        self.needs_plan |= checked.wrong.is_some();
        encode_reply(&Some(checked))
    }

    /// Returns the place and the progress of an index that is ready, and otherwise its report.
    fn admit(&mut self, partition: &Partition, fingerprint: u64) -> Result<(usize, Progress), Findings> {
        let place = self.place_of(fingerprint).ok_or_else(|| Findings::hindered(OTHER_PROGRAM))?;
        if !is_stamped(partition) {
            self.plan(partition);
        }
        if let Some(why) = &self.not_open {
            return Err(Findings::hindered(why.to_string()));
        }

        let Maintained { index, failed, error, .. } = &self.all[place];
        match index.progress(partition.records.table()).unwrap_or(Progress::NONE) {
            ready @ Progress::Ready { .. } => Ok((place, ready)),
            Progress::Building { indexed, .. } => Err(Findings {
                unready: 1,
                indexed,
                entities: partition.records.stored_count(index.kind.name).max(indexed),
                failed: failed.clone(),
                obstacle: error.as_ref().map(ToString::to_string),
                ..Findings::default()
            }),
        }
    }

    fn place_of(&self, fingerprint: u64) -> Option<usize> {
        self.all.iter().position(|it| it.index.info().fingerprint == fingerprint)
    }

    fn run(&mut self, partition: &Partition, step: Step) {
        match step {
            Step::Round { place, turn } => {
                self.all[place].run_round(partition);
                drop(turn);
            }
            Step::Retry => self.all.iter_mut().for_each(|it| it.is_paused = false),
        }
        self.plan(partition);
    }

    /// Chooses the next step: builds come first, then retries, then checks.
    fn plan(&mut self, partition: &Partition) {
        self.not_open = if is_stamped(partition) { None } else { self.open(partition).err() };
        let is_open = self.not_open.is_none();
        for maintained in &mut self.all {
            maintained.count(!is_open || !maintained.index.is_ready(partition.records.table()));
        }

        let build = self.all.iter().position(|it| is_open && it.is_unready && !it.is_paused);
        let check = self.all.iter().position(|it| it.check.is_some());
        self.next = match build {
            None if !is_open || self.all.iter().any(|it| it.is_paused) => {
                Some(upkeep::sleep(RETRY_PAUSE).map(|()| Step::Retry).boxed())
            }
            _ => build.or(check).map(|place| self.all[place].prepare_round(partition, place)),
        };
    }

    /// Logs the stamp. The same entry deletes each stored index that this program lacks, or that may have missed a write.
    fn open(&mut self, partition: &Partition) -> Result<(), CallError> {
        let table = partition.records.table();
        let stored = table.all_items(MARKS).flatten().filter_map(|row| Progress::index_of(row.key()));
        let mut removed = BTreeSet::from_iter(stored);
        if removed.is_empty() && self.all.is_empty() {
            return Ok(());
        }

        if !partition.log.has_tables() {
            return Err(refused(needs_upgrade("an index")));
        }
        partition.check_first_entity()?;
        let last_writer = partition.lock_log().former_epoch()?;
        let is_trusted = stamped_epoch(table).is_some_and(|stamped| stamped >= last_writer);
        // The replicas delete the stamp before rows are given up, and it must not return until those are gone.
        if !is_trusted && table.needs_repair() {
            return Err(refused("a partition has damaged files; `tumen doctor` says what to do"));
        }

        self.may_have_lost_rows = true;
        let epoch = partition.slot.fence().epoch;
        let mut rows = vec![if self.all.is_empty() { Row::deletion(STAMP) } else { stamp_of(epoch) }];
        let mut begun = Vec::new();
        for Maintained { index, check, .. } in &mut self.all {
            removed.remove(&index.collection());
            if is_trusted && index.progress(table).is_some() {
                continue;
            }
            let is_empty = !table.read().has_files() && partition.records.stored_count(index.kind.name) == 0;
            rows.push(if is_empty { ready(partition) } else { Progress::NONE }.to_row(index.collection()));
            begun.push(index.collection());
            *check = None;
        }
        rows.extend(removed.iter().map(|index| Row::deletion(&Progress::key_of(*index))));

        tracing::debug!(partition = %partition.slot.fence().partition, is_trusted, ?begun, ?removed, "indexes opened");
        log(partition, |entry| {
            entry.clear(removed.into_iter().chain(begun))?;
            entry.write_items(ItemChanges::of(MARKS, rows).into(), 0)
        })
    }
}

impl Maintained {
    const fn new(index: Index) -> Self {
        let check = Some(CheckCursor::START);
        Self { index, check, failed: Vec::new(), error: None, is_paused: false, is_unready: false }
    }

    /// Waits for the node's turn, and reads the files that the next round needs.
    fn prepare_round(&self, partition: &Partition, place: usize) -> BoxFuture<'static, Step> {
        let table = partition.records.table().clone();
        let hosting = &partition.records.kinds().hosting;
        let turns = Arc::clone(if self.is_unready { &hosting.index_builds } else { &hosting.index_checks });
        let pause = if self.is_unready { BUILD_PAUSE } else { CHECK_PAUSE };
        // A build must not run ahead of the replicas.
        let replicated = partition.log.wait_for_quorum(None).ok().flatten();

        let index = self.index.clone();
        let check = self.check.clone();
        let prefetch = move |table: &Table| match index.progress(table) {
            Some(Progress::Building { after, .. }) => drop(index.build_round(table, &after)),
            _ => drop(check.map(|after| index.check_round(table, &after))),
        };

        Box::pin(async move {
            if let Some((_, replicated)) = replicated {
                _ = replicated.await;
            }
            let turn = turns.lock_owned().await;
            tokio::time::sleep(pause).await;
            let has_files = table.read().has_files();
            if has_files {
                table.run(prefetch).await;
            }
            Step::Round { place, turn }
        })
    }

    fn run_round(&mut self, partition: &Partition) {
        let result = match self.index.progress(partition.records.table()).unwrap_or(Progress::NONE) {
            _ if !partition.slot.is_open() => Err(CallError::NotReady),
            Progress::Building { after, indexed } => self.build(partition, &after, indexed),
            Progress::Ready { .. } => self.continue_check(partition),
        };
        self.error = result.err();
        self.is_paused = self.error.is_some() || !self.failed.is_empty();
    }

    fn build(&mut self, partition: &Partition, after: &str, indexed: u64) -> Result<(), CallError> {
        let index = &self.index;
        let Built { rows, entities, failed, next } = index.build_round(partition.records.table(), after)?;
        if let Some((key, error)) = failed.first()
            && self.failed.is_empty()
        {
            tracing::error!(
                kind = index.kind.name, index = index.info().name, ?key, %error,
                "entity cannot be indexed, lookups are refused: change or delete it, or deploy a version that can index it"
            );
        }
        self.failed = failed;
        if !self.failed.is_empty() {
            return Ok(());
        }

        let progress = match next {
            Some(after) => Progress::Building { after, indexed: indexed + entities },
            None => ready(partition),
        };
        let rows = ItemChanges::of(index.collection(), rows);
        log(partition, |entry| {
            let growth = rows.growth();
            entry.write_items(rows.into(), growth)?;
            entry.write_items(ItemChanges::of(MARKS, [progress.to_row(index.collection())]).into(), 0)
        })
    }

    fn continue_check(&mut self, partition: &Partition) -> Result<(), CallError> {
        if let Some(after) = &self.check {
            self.check = check_round(partition, &self.index, after)?.next;
        }
        Ok(())
    }

    fn count(&mut self, is_unready: bool) {
        let change = u64::from(is_unready).wrapping_sub(self.is_unready.into());
        self.index.kind.counters.unready_indexes.fetch_add(change, Ordering::Relaxed);
        self.is_unready = is_unready;
    }
}

impl Drop for Maintained {
    fn drop(&mut self) {
        self.count(false);
    }
}

/// Continues a comparison, and makes the build of a wrong index begin again.
fn check_round(partition: &Partition, index: &Index, after: &CheckCursor) -> Result<Checked, CallError> {
    let checked = index.check_round(partition.records.table(), after)?;
    if let Some(key) = &checked.wrong {
        let mut changes = IndexChanges::default();
        changes.rebuild(index.collection());
        log(partition, |entry| changes.write(entry))?;
        tracing::warn!(
            kind = index.kind.name,
            index = index.info().name,
            ?key,
            "index differs from an entity and is rebuilt: its function is not pure, or has changed without a new version"
        );
    }
    Ok(checked)
}

fn is_stamped(partition: &Partition) -> bool {
    stamped_epoch(partition.records.table()) == Some(partition.slot.fence().epoch)
}

fn ready(partition: &Partition) -> Progress {
    Progress::Ready { sequence: partition.lock_log().next_position().sequence }
}

fn log(
    partition: &Partition,
    write: impl FnOnce(&mut Transaction<'_>) -> Result<(), CallError>,
) -> Result<(), CallError> {
    let mut room = partition.records.room();
    let mut entry = partition.records.begin_entry(&mut room);
    write(&mut entry)?;
    partition.check_room(&entry)?;
    partition.lock_log().finish(None, entry.finish())
}
