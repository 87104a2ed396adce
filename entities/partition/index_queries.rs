//! Runs the query of an entity that a lookup has found, if the entity still has the value of its row.

use tumen_core::entities::EntityRecord;
use tumen_core::entities::indexes::found::{FoundBy, Withheld};
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::Reply;

use crate::kind::EntityKind;
use crate::kind::index_functions::values_of;

/// Derives the values from the record that `query` reads, so no write can come between the two.
pub(super) fn respond_if_matching(
    kind: &EntityKind,
    found_by: FoundBy<'_>,
    stored: Option<&EntityRecord>,
    query: &dyn Fn() -> Reply,
) -> Reply {
    let Some(slot) = kind.indexes.iter().position(|index| index.fingerprint == found_by.index) else {
        return Ok(Withheld::OtherProgram.to_reply());
    };
    let values = values_of(kind, stored).swap_remove(slot);
    let values = values.map_err(|err| runtime_rejection(format!("the entity cannot be indexed: {err}")))?;
    if values.iter().all(|value| value != found_by.value) {
        return Ok(Withheld::Changed.to_reply());
    }

    let reply = query()?;
    Ok(if reply.len() > found_by.reply_len_max as usize { Withheld::TooLong.to_reply() } else { reply })
}
