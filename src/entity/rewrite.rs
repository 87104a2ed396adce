//! Writes an entity again, as this program's types write it. Each call rewrites the state and one page of items.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use tumen_actors::table::{Table, TableError};
use tumen_core::encoding::{self, Rewrite};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, Reply};
use tumen_core::table::collections::ItemChanges;
use tumen_core::table::{CollectionId, Row};

use super::state::Surplus;
use crate::collections::binding::CollectionTypes;
use crate::stored_state::rewriting::{RewritePage, Unknown};

/// Length of the items after which a page ends, in bytes.
const PAGE_LEN: usize = 256 << 10;

/// Handles a [`RewritePage`]. The state is rewritten when it is encoded, as after any handler.
pub(super) async fn rewrite_page(
    types: CollectionTypes,
    table: Table,
    surplus: &mut Surplus,
    body: Bytes,
) -> Reply {
    let RewritePage { unknown, after } = encoding::decode(&body).map_err(unreadable)?;
    let first = after.as_ref().map_or([0; 16], |(id, _)| *id);

    let mut changes = Vec::new();
    let mut capacity = PAGE_LEN;
    let mut next = None;
    for (&id, &rewrite) in types.range(CollectionId(first)..) {
        let start = after.as_ref().filter(|_| id.0 == first).map(|(_, key)| key.clone());
        let rows = table.fetch(move |table| read_page(table, id, start.as_deref(), capacity)).await?;
        let rewritten = rows.iter().filter_map(|row| rewrite_item(row, rewrite, unknown).transpose());
        let rewritten: Vec<Row> = rewritten.collect::<Result<_, _>>().map_err(unreadable)?;
        if !rewritten.is_empty() {
            changes.push(ItemChanges::of(id, rewritten));
        }

        capacity = capacity.saturating_sub(rows.iter().map(|row| row.as_bytes().len()).sum());
        if capacity == 0 {
            next = rows.last().map(|row| (id.0, Bytes::copy_from_slice(row.key())));
            break;
        }
    }

    surplus.rewrite(changes, unknown);
    encoding::encode(&next).map(Bytes::from).map_err(unreadable)
}

/// Reads items until they have `len` bytes.
fn read_page(
    table: &Table,
    id: CollectionId,
    after: Option<&[u8]>,
    mut len: usize,
) -> Result<Vec<Row>, TableError> {
    let mut rows = Vec::new();
    for row in table.items(id, (after.map_or(Unbounded, Excluded), Unbounded), false) {
        let row = row?;
        len = len.saturating_sub(row.as_bytes().len());
        rows.push(row);
        if len == 0 {
            break;
        }
    }
    Ok(rows)
}

/// Returns `None` if the item stays as it is.
fn rewrite_item(row: &Row, rewrite: Rewrite, unknown: Unknown) -> Result<Option<Row>, encoding::Error> {
    let Some(stored) = encoding::resolve_duplicates(row.value(), rewrite) else {
        return rewrite(row.value()).map(|_| None);
    };
    let mut value = rewrite(&stored)?;
    if unknown == Unknown::Keep && value != stored {
        value = encoding::keep_unknown(&stored, value, rewrite)?;
    }
    Ok((value != row.value()).then(|| Row::put(row.key(), &[&value])))
}

#[expect(clippy::needless_pass_by_value, reason = "it is made for `map_err`")]
fn unreadable(err: encoding::Error) -> CallError {
    runtime_rejection(format!("an item cannot be rewritten: {err}; it stays as it is"))
}
