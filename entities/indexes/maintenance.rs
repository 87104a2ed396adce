//! Opens the indexes of a partition, samples, builds and checks them in the background, and admits lookups.
//!
//! ```text
//!  new primary ─▶ stamp ─┬─ the former primary maintained the index ─▶ sample ─▶ it is checked once, quickly if the build is new
//!                        │                                               └─ a difference, in any partition of the node ─┐
//!                        └─ otherwise ─▶ its rows are deleted ─▶ Building ─▶ Ready        ◀─────────────────────────────┘
//! ```
//!
//! The methods that log must run while no handler has ended without being logged, because they read the table.

mod maintained;
mod opening;

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tumen_actors::alarm::Alarm;
use tumen_actors::calls::delivery::{Delivery, PendingReply};
use tumen_actors::table::{Table, from_caches};
use tumen_actors::{codec, maintenance_timer, watch};
use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::requests::{Check, Checked, Find, Findings, OTHER_PROGRAM, Wanted};
use tumen_core::entities::indexes::{IndexProgress, address_of};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::partitions::transaction::Transaction;

use self::maintained::{Comparison, Maintained, Round, Sample};
use super::changes::IndexChanges;
use super::index::Index;
use crate::kind::EntityKind;
use crate::partition::Partition;
use crate::partition::reads::Reads;
use crate::per_node::index_rows::ReadyIndex;
use crate::per_node::indexes::Distrusted;
use crate::per_node::open_indexes::OpenPartition;
use crate::replies::{encode_reply, malformed};

/// Delay before failed work is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time for which a handover waits for samples.
const FINISH_WITHIN: Duration = Duration::from_millis(500);
/// Number of jobs above which a requested check is `Overloaded`.
const JOBS_MAX: usize = 1024;
/// Time for which lookups wait for the check of a new build. Later ones are marked, so that a deploy doesn't stop them.
const AWAIT_CHECK_FOR: Duration = Duration::from_secs(2);
/// A lookup waits only if it then has this much time left for its retry.
const RETRY_WITHIN: Duration = Duration::from_millis(300);

pub(crate) struct Indexes {
    all: Vec<Maintained>,
    /// Why the indexes are not open: the table doesn't have this epoch's stamp, or it has rows that the node distrusts.
    not_open: Option<CallError>,
    /// Completes when the next round may run.
    next: Option<BoxFuture<'static, Step>>,
    /// The samples, the checks that were requested, and the wait for a difference in another partition.
    jobs: FuturesUnordered<BoxFuture<'static, Step>>,
    /// True if a write has made a build begin again.
    needs_plan: bool,
    /// True if the indexes were opened late or reopened, for example after damaged rows were discarded.
    may_have_lost_rows: bool,
    /// True until this primary has deleted the indexes that the previous primary changed without sampling them.
    was_unsampled: bool,
    /// The indexes that lookups may read without this worker, for as long as it keeps this.
    published: Option<Arc<OpenPartition>>,
    /// The end of [`AWAIT_CHECK_FOR`].
    awaits_checks_until: Instant,
}

enum Step {
    Round {
        place: usize,
        round: Round,
        turn: OwnedMutexGuard<()>,
    },
    Sampled {
        place: usize,
        comparison: Comparison,
    },
    Checked {
        place: usize,
        comparison: Comparison,
        delivery: Box<Delivery>,
    },
    /// A partition of the node has found a difference.
    Distrusted(watch::Receiver<Distrusted>),
    Retry,
}

impl Indexes {
    pub(crate) fn new(partition: &Partition) -> Self {
        let kinds = partition.records.kinds();
        let mut indexes = Self {
            all: Index::all(kinds).map(Maintained::new).collect(),
            not_open: None,
            next: None,
            jobs: FuturesUnordered::new(),
            needs_plan: false,
            published: None,
            awaits_checks_until: partition.now.instant + AWAIT_CHECK_FOR,
            may_have_lost_rows: false,
            was_unsampled: opening::has_unsampled_changes(partition)
                && opening::own_stamp(partition).is_none(),
        };
        if indexes.exist() {
            indexes.await_difference(kinds.per_node.indexes.distrusted.subscribe());
        }
        indexes.plan(partition);
        indexes.may_have_lost_rows = false;
        indexes
    }

    /// Returns whether the program has any indexes.
    pub(crate) const fn exist(&self) -> bool {
        !self.all.is_empty()
    }

    /// Completes a handler's index changes. If an active entity's record was discarded as damaged, the entity has no
    /// rows, and is about to be stored again.
    #[inline]
    pub(crate) fn complete(
        &self,
        partition: &Partition,
        kind: &EntityKind,
        stored: Option<&EntityRecord>,
        changes: &mut Option<Box<IndexChanges>>,
    ) {
        let is_missing =
            |stored: &EntityRecord| matches!(partition.records.table().entity(stored.id()), Ok(None));
        if self.may_have_lost_rows && !kind.indexes.is_empty() && stored.is_some_and(is_missing) {
            changes.get_or_insert_default().rebuild_all(kind);
        }
    }

    /// Called just before these changes are logged.
    pub(crate) fn handle_changes(&mut self, changes: &mut IndexChanges, alarm: &Alarm) {
        changes.is_unsampled =
            self.all.iter().any(|it| it.sample != Sample::Passed && changes.has_rows_of(&it.index));
        if changes.rebuilds() {
            self.needs_plan = true;
            alarm.wake();
        }
    }

    /// Runs the steps that are due.
    #[inline]
    pub(crate) fn advance(&mut self, partition: &Partition, alarm: &Alarm) {
        if std::mem::take(&mut self.needs_plan) {
            self.run(partition, Step::Retry);
        }
        while let Some(step) = self.next_step(alarm) {
            self.run(partition, step);
        }
    }

    /// Lets the samples finish before a handover. The next primary would rebuild any index that was changed without a
    /// sample.
    pub(crate) async fn finish_samples(&mut self, partition: &Partition) {
        if !opening::has_unsampled_changes(partition) {
            return;
        }
        let finishing = async {
            while self.all.iter().any(|it| it.sample == Sample::Running)
                && let Some(step) = self.jobs.next().await
            {
                self.run(partition, step);
            }
        };
        _ = tokio::time::timeout(FINISH_WITHIN, finishing).await;
        partition.log.flush();
    }

    /// Responds to a [`Find`], or passes it to a reader thread.
    pub(crate) fn handle_find(
        &mut self,
        partition: &Partition,
        reads: &Reads,
        delivery: Delivery,
    ) -> Option<PendingReply> {
        let Ok(find) = codec::decode_body::<Find>(&delivery.body) else {
            return Some(PendingReply { delivery, reply: Err(malformed()) });
        };
        let (place, ready) = match self.admit(partition, find.index) {
            Ok(admitted) => admitted,
            Err(unready) => {
                return Some(PendingReply { delivery, reply: unready.and_then(|it| encode_reply(&it)) });
            }
        };

        let is_checked = self.all[place].is_checked;
        let may_wait = partition.now.instant < self.awaits_checks_until
            && delivery.deadline > self.awaits_checks_until + RETRY_WITHIN;
        if !is_checked && may_wait && find.wanted != Wanted::Status {
            return Some(PendingReply { delivery, reply: Err(CallError::NotReady) });
        }

        let unchecked = u32::from(!is_checked && partition.router.routing_table().knows_checks());
        let index = ReadyIndex::new(self.all[place].index.collection(), &ready);
        let is_short = find.wanted != Wanted::Count;
        let read = move |table: &Table| encode_reply(&Findings { unchecked, ..index.find(table, &find)? });
        if is_short && let Some(reply) = from_caches(|| read(partition.records.table())) {
            return Some(PendingReply { delivery, reply });
        }
        reads.answer_later(delivery, read);
        None
    }

    /// Starts a [`Check`], or rejects it.
    pub(crate) fn handle_check(&mut self, partition: &Partition, delivery: Delivery) -> Option<PendingReply> {
        let Ok(Check { index, after }) = codec::decode_body(&delivery.body) else {
            return Some(PendingReply { delivery, reply: Err(malformed()) });
        };
        let reply = match self.admit(partition, index) {
            Ok(_) if self.jobs.len() >= JOBS_MAX => Err(CallError::Overloaded),
            Ok((place, _)) => {
                let delivery = Box::new(delivery);
                let check = self.all[place].compare(partition, Some(after));
                self.jobs
                    .push(check.map(move |comparison| Step::Checked { place, comparison, delivery }).boxed());
                return None;
            }
            Err(unready) => unready.and_then(|_| encode_reply(&None::<Checked>)),
        };
        Some(PendingReply { delivery, reply })
    }

    /// If the index is ready, returns its position and progress. Otherwise returns its report, or an error that makes
    /// the caller's router retry.
    fn admit(
        &mut self,
        partition: &Partition,
        address: u64,
    ) -> Result<(usize, IndexProgress), Result<Findings, CallError>> {
        if self.exist() && !opening::is_open(partition, &self.all) {
            self.plan(partition);
        }
        let place = self.place_of(address).ok_or_else(|| Ok(Findings::hindered(OTHER_PROGRAM)))?;
        if let Some(reason) = &self.not_open {
            return Err(Ok(Findings::hindered(reason.to_string())));
        }

        let Maintained { index, sample, failed, error, .. } = &self.all[place];
        let obstacle = error.as_ref().map(ToString::to_string);
        match index.progress(partition.records.table()).unwrap_or(IndexProgress::NONE) {
            ready @ IndexProgress::Ready { .. } => match sample {
                Sample::Passed => Ok((place, ready)),
                Sample::Due | Sample::Running => {
                    Err(obstacle.map(Findings::hindered).ok_or(CallError::NotReady))
                }
            },
            IndexProgress::Building { indexed, .. } => Err(Ok(Findings {
                unready: 1,
                indexed,
                entities: partition.records.stored_count(index.kind.name).max(indexed),
                failed: failed.clone(),
                obstacle,
                ..Findings::default()
            })),
        }
    }

    fn place_of(&self, address: u64) -> Option<usize> {
        self.all.iter().position(|it| address_of(it.index.info().fingerprint) == address)
    }

    #[inline]
    fn next_step(&mut self, alarm: &Alarm) -> Option<Step> {
        if !self.jobs.is_empty()
            && let Poll::Ready(step) = self.jobs.poll_next_unpin(&mut alarm.context())
        {
            return step;
        }
        match self.next.as_mut()?.poll_unpin(&mut alarm.context()) {
            Poll::Ready(step) => Some(step),
            Poll::Pending => None,
        }
    }

    fn run(&mut self, partition: &Partition, step: Step) {
        match step {
            Step::Round { place, round, turn } => {
                let was_checked = self.all[place].is_checked;
                self.all[place].end_round(partition, round);
                if self.all[place].is_checked && !was_checked {
                    opening::record_checks(partition, &self.all);
                }
                drop(turn);
            }
            Step::Sampled { place, comparison } => self.all[place].end_sample(partition, comparison),
            Step::Checked { place, comparison, delivery } => {
                let reply = self.respond_to_check(partition, place, comparison);
                return partition.log.finish_reads(vec![PendingReply { delivery: *delivery, reply }]);
            }
            Step::Distrusted(distrusted) => self.await_difference(distrusted),
            Step::Retry => self.all.iter_mut().for_each(|it| it.is_paused = false),
        }
        self.plan(partition);
    }

    fn respond_to_check(&self, partition: &Partition, place: usize, comparison: Comparison) -> Reply {
        let checked = self.all[place].conclude(partition, comparison);
        encode_reply(&checked.map_err(|err| runtime_rejection(err.to_string()))?)
    }

    fn await_difference(&self, mut distrusted: watch::Receiver<Distrusted>) {
        self.jobs.push(Box::pin(async move {
            // The partition holds the sender.
            _ = distrusted.changed().await;
            Step::Distrusted(distrusted)
        }));
    }

    /// Begins the samples, and chooses the next round: builds come first, then retries, then checks.
    fn plan(&mut self, partition: &Partition) {
        // This is read first, so that a difference that `open` misses makes the publication outdated.
        let differences = partition.records.kinds().per_node.indexes.differences();
        self.not_open = self.open(partition).err();
        let is_open = self.not_open.is_none();
        for (place, maintained) in self.all.iter_mut().enumerate() {
            if is_open && maintained.sample == Sample::Due && !maintained.is_paused {
                maintained.sample = Sample::Running;
                let sample = maintained.compare(partition, None);
                self.jobs.push(sample.map(move |comparison| Step::Sampled { place, comparison }).boxed());
            }
            maintained.count(!is_open || !maintained.may_respond(partition));
        }
        self.published = (is_open && self.exist()).then(|| self.publish(partition, differences));

        let may_run = |it: &Maintained| is_open && it.sample == Sample::Passed && !it.is_paused;
        let build = self.all.iter().position(|it| may_run(it) && it.is_unready);
        let check = self.all.iter().position(|it| may_run(it) && !it.is_checked);
        let check = check.or_else(|| self.all.iter().position(|it| may_run(it) && it.check.is_some()));
        self.next = match build {
            None if !is_open || self.all.iter().any(|it| it.is_paused) => {
                Some(maintenance_timer::sleep(RETRY_PAUSE).map(|()| Step::Retry).boxed())
            }
            _ => build.or(check).map(|place| self.all[place].prepare_round(partition, place)),
        };
    }

    fn publish(&self, partition: &Partition, differences: usize) -> Arc<OpenPartition> {
        let table = partition.records.table();
        let sampled = self.all.iter().filter(|it| it.sample == Sample::Passed && it.is_checked);
        let ready = sampled
            .filter_map(|it| Some((address_of(it.index.info().fingerprint), it.index.ready_in(table)?)));
        let open = Arc::new(OpenPartition {
            slot: Arc::clone(&partition.slot),
            log: Arc::clone(&partition.log),
            table: table.clone(),
            lease_guard: partition.lease_guard.clone(),
            differences,
            indexes: ready.collect(),
        });
        partition.records.kinds().per_node.indexes.open.publish(&open);
        open
    }

    fn open(&mut self, partition: &Partition) -> Result<(), CallError> {
        if !opening::is_open(partition, &self.all) {
            let was_stamped = opening::own_stamp(partition).is_some();
            opening::open(partition, &mut self.all, self.was_unsampled)?;
            self.was_unsampled = false;
            self.may_have_lost_rows |= !was_stamped && self.exist();
        }
        if self.all.iter().all(|it| it.sample == Sample::Passed) {
            opening::confirm_changes(partition)?;
        }
        Ok(())
    }
}

fn ready(partition: &Partition) -> IndexProgress {
    IndexProgress::Ready { sequence: partition.lock_log().next_position().sequence }
}

fn log(
    partition: &Partition,
    write: impl FnOnce(&mut Transaction<'_>) -> Result<(), CallError>,
) -> Result<(), CallError> {
    let mut capacity = partition.records.free_capacity();
    let mut entry = partition.records.begin_entry(&mut capacity);
    write(&mut entry)?;
    partition.check_capacity(&entry)?;
    partition.lock_log().finish(None, entry.finish())
}
