//! Counts, lists and drops the delayed letters of a partition. They may be in files, so reader threads search them.

use std::ops::Bound::{Excluded, Unbounded};
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_core::UnixMillis;
use tumen_core::entities::messages::requests::{Listed, Search};
use tumen_core::entities::messages::{DELAYED_LEN_MAX, DelayedShares, Letter, Moves, Number, Tray};
use tumen_core::partitions::refusal::{NO_SUCH_LETTER, Refusal};
use tumen_core::partitions::request::{CallError, Reply};

use super::dead_letters::page;
use super::store::{MessageEntry, MessageStore, letters};
use crate::alarm::Alarm;
use crate::calls::delivery::Delivery;
use crate::calls::export_parts::with_id;
use crate::codec;
use crate::entities::partition::Partition;
use crate::entities::replies::malformed;
use crate::table::Table;

/// Below this length no entity can have used up its share, so a new primary doesn't read the letters.
const COUNTED_FROM_LEN: usize = DELAYED_LEN_MAX / 16;

/// The count of the letters that former primaries have left.
pub(crate) enum DelayedCount {
    Postponed,
    Running(BoxFuture<'static, DelayedShares>),
    Done,
}

impl DelayedCount {
    pub(crate) fn new(table: &Table) -> Self {
        if table.read().letters_len(Tray::DELAYED) == 0 { Self::Done } else { Self::Postponed }
    }

    pub(crate) fn advance(&mut self, table: &Table, messages: &mut MessageStore, alarm: &Alarm) {
        if matches!(self, Self::Postponed) && table.read().letters_len(Tray::DELAYED) >= COUNTED_FROM_LEN {
            // From here on the shares have only the changes since this copy.
            *messages.shared.delayed() = DelayedShares::default();
            let copy = table.copy();
            *self = Self::Running(Box::pin(async move { copy.run(count).await }));
        }

        if let Self::Running(counting) = self
            && let Poll::Ready(mut counted) = counting.poll_unpin(&mut alarm.context())
        {
            counted.merge(&messages.shared.delayed());
            *messages.shared.delayed() = counted;
            messages.mark_changed();
            *self = Self::Done;
        }
    }
}

/// Letters that can't be read count only towards the partition's limit.
fn count(table: &Table) -> DelayedShares {
    let mut time_slices = DelayedShares::default();
    letters(table, Tray::DELAYED, Unbounded)
        .map_while(Result::ok)
        .for_each(|(_, _, letter)| time_slices.add(&letter));
    time_slices
}

/// Answers a [`Search`]. It may wait for the disk.
pub(crate) fn list(table: &Table, body: &[u8]) -> Reply {
    let Search { entity, after, limit } = codec::decode_body(body).map_err(|_| malformed())?;
    let key = after.map(|(due, number)| Tray::Delayed(due).key(number));
    let is_wanted =
        |letter: Letter<'_>| entity.as_deref().is_none_or(|id| letter.to == id || letter.from == id);

    let mut failure = None;
    let found = letters(table, Tray::DELAYED, key.as_deref().map_or(Unbounded, Excluded))
        .map_while(|letter| letter.map_err(|error| failure = Some(error)).ok())
        .filter(|(_, _, letter)| Letter::decode(letter).is_some_and(is_wanted))
        .map(|(_, number, letter)| Listed { number, letter });
    let reply = page(found.take(limit as usize));
    failure.map_or(reply, |error| Err(error.into()))
}

/// Reads the letter that a request is about to drop.
pub(crate) fn prefetch(table: &Table, body: &[u8]) {
    drop(find(table, body));
}

pub(crate) fn handle_drop(partition: &Partition, messages: &mut MessageStore, mut delivery: Delivery) {
    let (moves, letter) = match find(partition.records.table(), &delivery.take_body()) {
        Ok(found) => found,
        Err(why) => return partition.reject(delivery, why),
    };
    if messages.log_request(partition, delivery, MessageEntry { moves, ..MessageEntry::default() }) {
        messages.shared.delayed().remove(&letter);
    }
}

/// Returns the moves that drop the requested letter, and that letter.
fn find(table: &Table, body: &[u8]) -> Result<(Moves, Bytes), CallError> {
    let (due, number): (UnixMillis, Number) = codec::decode_body(body).map_err(|_| malformed())?;
    let tray = Tray::Delayed(due);
    let row = table
        .item(Tray::DELAYED, &tray.key(number))?
        .ok_or_else(|| Refusal::NoSuchLetter.error(NO_SUCH_LETTER))?;
    let letter = with_id(table, tray, number, Bytes::copy_from_slice(row.value()));
    Ok((Moves { removed: [(tray, number)].into(), ..Moves::default() }, letter))
}
