//! Workers whose state can be written to files while the cluster runs, and restored into any cluster.
//!
//! ```text
//!  state ─ Backup::parts ─▶ (key, change) .. ─▶ files ─▶ the partition of each key ─ commit ─▶ every replica
//! ```

use std::ops::Bound::Excluded;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::calls::body::Input;
use tumen_actors::table::{Scanned, Table};
use tumen_core::cluster::backup::restore::Clear;
use tumen_core::encoding::{self, Encoding};
use tumen_core::ids::name::Shown;
use tumen_core::partitions::entry::Change;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::Row;

use super::context::Context;
use super::replicated::Replicated;
use super::unknown::UnknownData;
use super::{kv, whole_state};
use crate::error::Error;
use crate::message::backup::{
    Part, Parts, ReadParts, UNKNOWN_FIELDS, WriteParts, decode_backup, encode_backup,
};
use crate::message::pieces::is_piece;
use crate::message::store;
use crate::message::{EncodeError, check_key};
use crate::stored_state::Reading;

/// A replicated worker whose backup can be restored into a cluster with a different number of partitions. Register it
/// with `.replicated::<Carts>(|w| w.backs_up())`. The backup then contains the state in parts, and each part goes to the
/// partition of its key.
///
/// Without this trait, a backup contains each partition's whole state, with these limits:
///
/// - The restore needs the same number of partitions, and the same partitioner.
/// - `--overwrite` replaces a partition's whole state, and keeps the worker's idempotency keys. `--replace` rolls those
///   back too.
/// - The check before a restore reads only states of up to 128 KiB for certain. Of a larger one, it may check only the
///   `STATE_VERSION`.
/// - A state that `tumen salvage` has saved can't be restored.
///
/// ```
/// # use std::collections::BTreeMap;
/// # use tumen::prelude::*;
/// use tumen::worker::Backup;
///
/// /// Number of items by user.
/// #[derive(Default, Serialize, Deserialize)]
/// struct Carts(BTreeMap<String, u32>);
///
/// # impl Worker for Carts { const KIND: &'static str = "carts"; }
/// impl Replicated for Carts {
///     /// The user and the new number of items.
///     type Change = (String, u32);
///
///     fn apply(&mut self, (user, items): Self::Change) {
///         self.0.insert(user, items);
///     }
/// }
///
/// impl Backup for Carts {
///     fn parts(&self, after: &[u8]) -> impl Iterator<Item = (Vec<u8>, Self::Change)> {
///         // A `BTreeMap` with text as keys is sorted by their bytes.
///         let carts = self.0.iter().skip_while(move |(user, _)| user.as_bytes() <= after);
///         carts.map(|(user, items)| (user.clone().into_bytes(), (user.clone(), *items)))
///     }
/// }
/// ```
pub trait Backup: Replicated {
    /// Returns the state as parts. Each part consists of a key by which calls reach this worker, and the
    /// change that restores the data of that key.
    ///
    /// - The keys must be in ascending byte order, and each key must occur only once. If the order is wrong,
    ///   the backup fails.
    /// - You may omit the parts up to and including the key `after`. If you don't, tumen skips them. `after`
    ///   is empty in the first call. tumen calls the method once for each 256 KiB of changes, so a large
    ///   state should start at `after`, as `BTreeMap::range` does.
    /// - Applying a change twice must have the same effect as applying it once, because a part may be
    ///   restored again after a failure.
    /// - A change is limited to 8 MiB.
    ///
    /// The primary calls the method between two handlers. Other messages to this kind in the partition wait until it
    /// returns.
    fn parts(&self, after: &[u8]) -> impl Iterator<Item = (Vec<u8>, Self::Change)>;

    /// Fails if the last iteration over the parts stopped early.
    #[doc(hidden)]
    fn check_parts(&self) -> crate::Result<()> {
        Ok(())
    }

    /// Commits the change of a part that is restored.
    #[doc(hidden)]
    fn commit_part(&mut self, change: Self::Change, cx: &mut Context<Self>) -> crate::Result<()> {
        cx.commit(self, change)
    }

    /// The table that has the state. Only the built-in key-value store has one.
    #[doc(hidden)]
    fn values_table(&self) -> Option<&Table> {
        None
    }
}

/// How the state of `W` becomes parts. Both formats restore the parts of either, because a deploy may add or remove
/// [`Backup`].
pub(super) trait Format<W: Replicated>: 'static {
    fn read(worker: &W, unknown: &UnknownData, body: Bytes, encoding: Encoding) -> Reply;

    fn commit_part(worker: &mut W, change: W::Change, cx: &mut Context<W>) -> crate::Result<()> {
        cx.commit(worker, change)
    }

    fn values_table(_: &W) -> Option<&Table> {
        None
    }
}

/// One part for each key.
pub(super) struct Keyed;

/// See [`whole_state`].
pub(super) struct Whole;

impl<W: Backup> Format<W> for Keyed {
    fn read(worker: &W, unknown: &UnknownData, body: Bytes, _: Encoding) -> Reply {
        read_parts(worker, unknown, &body)
    }

    fn commit_part(worker: &mut W, change: W::Change, cx: &mut Context<W>) -> crate::Result<()> {
        worker.commit_part(change, cx)
    }

    fn values_table(worker: &W) -> Option<&Table> {
        worker.values_table()
    }
}

impl<W: Replicated> Format<W> for Whole {
    fn read(worker: &W, unknown: &UnknownData, body: Bytes, _: Encoding) -> Reply {
        whole_state::read_pieces(worker, unknown, &body)
    }
}

fn read_parts<W: Backup>(worker: &W, unknown: &UnknownData, body: &[u8]) -> Reply {
    let rejected =
        |err: String| CallError::Rejected(format!("{} cannot be backed up: {err}", W::KIND).into());
    let ReadParts { after, len_max, accepts_gaps, .. } =
        decode_backup(body).map_err(|err| rejected(err.to_string()))?;
    if let Some(table) = worker.values_table() {
        let page = read_values(table, &after, len_max as usize)?;
        return match page.missing.first() {
            Some(rows) if !accepts_gaps => Err(rejected(format!("no replica can read {rows}"))),
            _ => encode_backup(&page).map_err(|err| rejected(err.to_string())),
        };
    }

    let mut page = Parts::default();
    // Each page is checked, because a primary of another version may have answered the one before.
    match unknown.check_complete() {
        Ok(()) => {}
        Err(data) if accepts_gaps => page.missing.push(data.to_string()),
        Err(data) => return Err(rejected(format!("its parts would lack {data}"))),
    }

    let mut capacity = len_max as usize;
    let mut before: Option<Vec<u8>> = None;
    for (key, change) in worker.parts(&after) {
        if before.as_ref().is_some_and(|before| *before >= key) {
            let key = Shown(&key);
            return Err(rejected(format!(
                "Backup::parts returns the key \"{key}\" after a greater or equal one"
            )));
        }
        check_key(&key).map_err(|err| rejected(format!("Backup::parts returns an invalid key: {err}")))?;
        before = Some(key.clone());
        if *key <= *after {
            continue;
        }

        let change = store(&change)
            .map_err(|err| rejected(format!("the change for the key \"{}\" {err}", Shown(&key))))?;
        let len = key.len() + change.len();
        if len > capacity && !page.parts.is_empty() {
            page.more = true;
            break;
        }
        capacity = capacity.saturating_sub(len);
        page.parts.push(Part { key: key.into(), change });
    }

    worker.check_parts().map_err(Error::into_call_error)?;
    encode_backup(&page).map_err(|err| rejected(format!("a part {err}")))
}

/// Reads about `capacity` bytes of the key-value store.
fn read_values(table: &Table, after: &[u8], mut capacity: usize) -> Result<Parts, CallError> {
    let mut page = Parts::default();
    for scanned in table.values_and_gaps(after) {
        match scanned? {
            Scanned::Gap(range) => page.missing.push(range.to_string()),
            Scanned::Row(row) if row.as_bytes().len() > capacity && !page.parts.is_empty() => {
                page.more = true;
                break;
            }
            Scanned::Row(row) => {
                capacity = capacity.saturating_sub(row.as_bytes().len());
                page.parts.push(value_part(&row).map_err(|err| CallError::Rejected(err.to_string().into()))?);
            }
        }
    }
    Ok(page)
}

/// Converts a row of the key-value store.
pub(crate) fn value_part(row: &Row) -> Result<Part, EncodeError> {
    Ok(Part { key: Bytes::copy_from_slice(row.key()), change: encode_backup(&kv::Change::of(row))? })
}

/// Returns whether a log entry replaces a worker by a new one.
#[inline]
pub(super) fn is_reset(changes: &[Change]) -> bool {
    matches!(changes, [change] if change.is_reset())
}

/// Handles a [`Clear`], which the worker slot has checked.
pub(super) fn clear<W: Replicated, F: Format<W>>(worker: &mut W, cx: &mut Context<W>, body: &[u8]) -> Reply {
    let malformed =
        || CallError::Rejected(format!("the data of {} cannot be deleted; nothing changed", W::KIND).into());
    let Clear { after, .. } = Clear::decode(body).ok_or_else(malformed)?;
    let Some(table) = F::values_table(worker) else {
        let reset = || {
            *worker = W::default();
            cx.unknown = UnknownData::none();
            cx.outside_changes.handle_applied(worker);
        };
        let changes = cx.changes.as_mut().ok_or_else(malformed)?;
        changes.commit_in(Encoding::Named, Bytes::new(), reset).map_err(|_| malformed())?;
        return Ok(Bytes::new());
    };
    let rows = Clear::take(table.values(Excluded(&after)), |row| row.as_bytes().len())?;
    for row in &rows {
        // The handler reads nothing more, and the next one finds the deletion in the table.
        let changes = cx.prepare_value(Some(row), Row::deletion(row.key()), 0);
        changes.and_then(|changes| cx.commit_rows(changes)).map_err(Error::into_call_error)?;
    }
    Ok(rows.last().map(|row| Bytes::copy_from_slice(row.key())).unwrap_or_default())
}

pub(super) fn write_parts<'a, W: Replicated, F: Format<W>>(
    worker: &'a mut W,
    cx: &'a mut Context<W>,
    input: Input<'a>,
    _: Encoding,
) -> BoxFuture<'a, Reply> {
    let body = input.into_bytes();
    Box::pin(async move {
        let WriteParts { changes, drops_unknown_fields } = decode_backup(&body).map_err(unreadable::<W>)?;
        if changes.iter().all(|change| is_piece(change)) {
            let committed =
                changes.into_iter().try_for_each(|piece| whole_state::commit_piece(worker, cx, piece));
            return committed.map(|()| Bytes::new()).map_err(Error::into_call_error);
        }

        // All changes are decoded before the first one is committed.
        let changes = changes.iter().map(|change| read_change::<W>(change, drops_unknown_fields));
        let changes: Vec<W::Change> = changes.collect::<Result<_, _>>()?;
        for (done, change) in changes.into_iter().enumerate() {
            F::commit_part(worker, change, cx).map_err(|err| match done {
                0 => err.into_call_error(),
                _ => Error::failed(format!("{done} changes were committed before this error: {err}"))
                    .into_call_error(),
            })?;
        }
        Ok(Bytes::new())
    })
}

fn read_change<W: Replicated>(stored: &[u8], drops_unknown_fields: bool) -> Result<W::Change, CallError> {
    let read = encoding::decode_reporting_skipped::<W::Change>(stored).map_err(unreadable::<W>)?;
    if !drops_unknown_fields && Reading::of(&read).may_lack_data() {
        let known = encoding::encode(&read.value).map_err(unreadable::<W>)?;
        if encoding::has_unknown(stored, &known, encoding::rewrite::<W::Change>) {
            return Err(unreadable::<W>(UNKNOWN_FIELDS));
        }
    }
    Ok(read.value)
}

fn unreadable<W: Replicated>(reason: impl std::fmt::Display) -> CallError {
    CallError::Rejected(format!("this program cannot read the backup of {}: {reason}", W::KIND).into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::message::backup::{read_id, write_id};
    use crate::node::Application;
    use crate::worker::testing::TestWorker;
    use crate::worker::{Worker, replicated_kind};

    /// Keys with a rank. Its parts are ordered by rank, which may be a wrong order of the keys.
    #[derive(Default, Serialize, Deserialize)]
    struct Ranks(BTreeMap<u32, String>);

    impl Worker for Ranks {
        const KIND: &'static str = "ranks";
    }

    impl Replicated for Ranks {
        type Change = (u32, String);

        fn apply(&mut self, (rank, key): Self::Change) {
            self.0.insert(rank, key);
        }
    }

    impl Backup for Ranks {
        fn parts(&self, _: &[u8]) -> impl Iterator<Item = (Vec<u8>, Self::Change)> {
            self.0.iter().map(|(rank, key)| (key.clone().into_bytes(), (*rank, key.clone())))
        }
    }

    async fn ranks(keys: &[&str]) -> TestWorker {
        let mut ranks = TestWorker::start(replicated_kind::<Ranks>(&mut Application::without_node(), |w| {
            w.backs_up().backs_up()
        }))
        .await;
        let changes =
            keys.iter().enumerate().map(|(rank, key)| encode_backup(&(rank, key)).unwrap()).collect();
        ranks
            .send(
                write_id("ranks"),
                encode_backup(&WriteParts { changes, drops_unknown_fields: false }).unwrap(),
            )
            .await
            .unwrap();
        ranks
    }

    async fn page(
        ranks: &mut TestWorker,
        after: &str,
        len_max: u32,
    ) -> Result<(Vec<Bytes>, bool), CallError> {
        let request = ReadParts { after: after.to_owned().into(), len_max, accepts_gaps: true, place: None };
        let page = ranks.send(read_id("ranks"), encode_backup(&request).unwrap()).await?;
        let Parts { parts, more, .. } = decode_backup(&page).unwrap();
        Ok((parts.into_iter().map(|part| part.key).collect(), more))
    }

    #[tokio::test]
    async fn a_state_is_read_in_pages_and_parts_up_to_the_key_are_skipped() {
        let mut ranks = ranks(&["a", "b", "c"]).await;
        assert_eq!(page(&mut ranks, "", 0).await, Ok((vec!["a".into()], true)));
        assert_eq!(page(&mut ranks, "a", 1 << 20).await, Ok((vec!["b".into(), "c".into()], false)));
        assert_eq!(page(&mut ranks, "c", 0).await, Ok((vec![], false)));
    }

    #[tokio::test]
    async fn wrong_orders_keys_and_changes_are_rejected() {
        for (keys, reason) in [(["b", "a"], "\"a\" after"), (["a", "a"], "\"a\" after"), (["", "a"], "key")] {
            let page = page(&mut ranks(&keys).await, "", 1 << 20).await;
            assert!(
                page.as_ref().is_err_and(|failure| failure.to_string().contains(reason)),
                "{keys:?}: {page:?}"
            );
        }
        let changes = vec![encode_backup(&(7_u32, "g")).unwrap(), encode_backup(&"no change").unwrap()];
        let mut ranks = ranks(&[]).await;
        let reply = ranks
            .send(
                write_id("ranks"),
                encode_backup(&WriteParts { changes, drops_unknown_fields: false }).unwrap(),
            )
            .await;
        assert!(matches!(reply, Err(CallError::Rejected(reason)) if reason.text.contains("ranks")));
        assert_eq!(page(&mut ranks, "", 0).await, Ok((vec![], false)), "the first one was not made either");
    }
}
