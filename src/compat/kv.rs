//! Writes in format 2, whose log has a [`Change`] in place of a row.

use bytes::Bytes;
use tumen_core::table::Row;

use crate::error::Result;
use crate::worker::Context;
use crate::worker::kv::{Change, Kv};

/// Logs the change that has the same effect as the row.
pub(crate) fn commit(kv: &mut Kv, row: &Row, cx: &mut Context<Kv>) -> Result<()> {
    let change =
        if row.is_deletion() { Change::Unset(Bytes::copy_from_slice(row.key())) } else { Change::of(row) };
    cx.commit(kv, change)
}
