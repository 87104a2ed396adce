//! Rebuilds a projection by giving each owed entity a cursor that starts over. Like an index build, this runs in rounds
//! of a few entities.
//!
//! ```text
//!  few cursors wait ─▶ the node's turn ─▶ a reader thread fills the caches ─▶ the worker reads again, and logs
//! ```

use std::ops::Bound::{Excluded, Unbounded};
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::OwnedMutexGuard;
use tumen_actors::alarm::Alarm;
use tumen_actors::maintenance_timer;
use tumen_actors::table::{Table, TableError};
use tumen_core::entities::messages::{MARKS, Moves};
use tumen_core::entities::projections::{Registration, owed_collection};
use tumen_core::partitions::request::CallError;
use tumen_core::table::Row;
use tumen_core::table::collections::ItemChanges;

use super::cursors::Follower;
use super::writes::{Followed, RETRY_PAUSE};
use crate::indexes::rounds::{ROUND_COUNT, next_entities};
use crate::messages::store::{MOVED_LEN, MessageEntry, MessageStore};
use crate::partition::Partition;
use crate::partition::background::{Purpose, take_turn};

/// No round begins while a projection has this many rebuilds in the partition.
const CURSORS_MAX: usize = 1024;
/// No round begins while the rebuild cursors take more than `1 / BUDGET_PART` of the node's memory for sent messages.
const BUDGET_PART: usize = 8;

#[derive(Default)]
pub(super) struct Rounds {
    /// Completes when a round may be logged, or when the delay after a failure is over.
    next: Option<BoxFuture<'static, Option<Turn>>>,
}

/// The right to log a round of the projection with this name.
struct Turn {
    name: String,
    _guard: OwnedMutexGuard<()>,
}

/// The entities of a round.
struct Round {
    ids: Vec<String>,
    is_last: bool,
}

impl Rounds {
    /// Logs the round that is ready, and prepares the next. Returns `false` if a round is due but may not begin yet.
    pub(crate) fn advance(
        &mut self,
        partition: &Partition,
        messages: &mut MessageStore,
        all: &mut [Followed],
        alarm: &Alarm,
        may_begin: bool,
    ) -> bool {
        loop {
            // Poll the future even if no round may begin, because it may be holding the node's turn.
            let turn = match self.next.as_mut().map(|next| next.poll_unpin(&mut alarm.context())) {
                Some(Poll::Pending) => return true,
                Some(Poll::Ready(turn)) => turn,
                None => None,
            };
            self.next = None;
            if !may_begin {
                return !all.iter().any(Followed::has_rounds);
            }

            if let Some(turn) = turn
                && let Some(followed) = all.iter_mut().find(|it| it.registration.name == turn.name)
                && let Err(error) = log_round(partition, messages, followed)
            {
                tracing::warn!(projection = turn.name, %error, "projection cannot start over, retrying");
                self.next = Some(maintenance_timer::sleep(RETRY_PAUSE).map(|()| None).boxed());
                continue;
            }

            let due =
                all.iter().find(|it| it.has_rounds() && has_capacity(partition, messages, &it.registration));
            let Some(due) = due else { return !all.iter().any(Followed::has_rounds) };
            self.next = Some(prepare(partition, due));
        }
    }
}

/// Returns whether there is capacity for another round. Cursors stay in memory, and rebuilds must leave capacity for
/// the cursors of handlers.
fn has_capacity(
    partition: &Partition,
    messages: &MessageStore,
    Registration { kind, name, .. }: &Registration,
) -> bool {
    let used = partition.records.kinds().per_node.message_budget.use_by("", name);
    messages.shared.effects().rebuilds_of(kind, name) < CURSORS_MAX
        && used.of_name <= used.limit / BUDGET_PART
}

fn prepare(partition: &Partition, followed: &Followed) -> BoxFuture<'static, Option<Turn>> {
    let turn = take_turn(partition, Purpose::Build);
    let table = partition.records.table().clone();
    let registration = followed.registration.clone();
    let owed_after = followed.owed_after.clone();
    Box::pin(async move {
        let turn = Turn { name: registration.name.clone(), _guard: turn.await };
        table.run(move |table| drop(read_round(table, &registration, owed_after.as_deref()))).await;
        Some(turn)
    })
}

/// Reads the next round's entities: first the stored entities, and then those that are individually marked as owed.
fn read_round(
    table: &Table,
    registration: &Registration,
    owed_after: Option<&str>,
) -> Result<Round, TableError> {
    if let Some(after) = &registration.started_until {
        let (records, next) = next_entities(table, &format!("{}/", registration.kind), after, ROUND_COUNT)?;
        return Ok(Round {
            ids: records.iter().map(|it| it.id().to_owned()).collect(),
            is_last: next.is_none(),
        });
    }

    let bounds = (Excluded(owed_after.unwrap_or_default().as_bytes()), Unbounded);
    let rows = table.first_items(owed_collection(&registration.name), bounds, false, ROUND_COUNT)?;
    let ids = rows.iter().map(|row| String::from_utf8_lossy(row.key()).into_owned()).collect();
    Ok(Round { ids, is_last: rows.len() < ROUND_COUNT })
}

/// Logs the cursors and the progress in one entry, so that a failover neither skips nor duplicates an entity.
fn log_round(
    partition: &Partition,
    messages: &mut MessageStore,
    followed: &mut Followed,
) -> Result<(), CallError> {
    let mut registration = followed.registration.clone();
    let mut owed_after = followed.owed_after.clone();
    let Round { ids, is_last } = read_round(partition.records.table(), &registration, owed_after.as_deref())?;

    let mut moves = Moves::default();
    let mut started = Vec::new();
    for id in &ids {
        // A cursor may hold the events of deleted entities.
        if moves.growth() >= MOVED_LEN {
            break;
        }
        if registration.started_until.is_none() || !followed.started_early.contains(id) {
            Follower::find(partition, messages, &registration.name, id).rebuild(&mut moves);
        }
        started.push(id);
    }

    let next =
        if is_last && started.len() == ids.len() { None } else { started.last().map(|id| (*id).clone()) };
    let progress = if registration.started_until.is_some() {
        registration.started_until = next;
        ItemChanges::of(MARKS, [registration.to_row()])
    } else {
        owed_after = next;
        ItemChanges::of(
            owed_collection(&registration.name),
            started.iter().map(|id| Row::deletion(id.as_bytes())),
        )
    };

    let mut capacity = partition.records.free_capacity();
    let mut entry = partition.records.begin_entry(&mut capacity);
    entry.write_items(progress.into(), 0)?;
    entry.reserve(moves.growth())?;
    partition.check_capacity(&entry)?;
    messages.log(
        &mut partition.lock_log(),
        MessageEntry { changes: entry.finish(), moves, ..MessageEntry::default() },
    )?;

    let ahead = registration.started_until.as_ref().map(|until| followed.started_early.split_off(until));
    followed.started_early = ahead.unwrap_or_default();
    followed.registration = registration;
    followed.owed_after = owed_after;
    Ok(())
}
