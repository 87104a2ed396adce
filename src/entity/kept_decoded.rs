//! Serves queries from a decoded state that the node keeps.
//!
//! A query could change its state through a `Mutex`, even in a field that serde skips, and neither the compiler nor the
//! bytes show that. So only a kind that [opts in](super::EntityHandlers::keep_decoded) shares a copy.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use tumen_core::encoding;
use tumen_core::entities::EntityRecord;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::Reply;
use tumen_entities::DecodedStates;

use super::state;
use super::traits::Entity;
use crate::collections::binding;

/// [`respond_from_copy`] for a type that is `Sync`.
pub(super) type RespondFromCopy<E> = fn(&EntityRecord, &DecodedStates, &dyn Fn(&E) -> Reply) -> Reply;

/// Runs a query on the copy of a state without collections.
pub(super) fn respond_from_copy<E: Entity + Sync>(
    record: &EntityRecord,
    copies: &DecodedStates,
    respond: &dyn Fn(&E) -> Reply,
) -> Reply {
    let copy = match copies.get(record).and_then(|copy| copy.downcast::<E>().ok()) {
        Some(copy) => copy,
        None => {
            let decoded = state::read_without_items::<E>(record);
            let copy = Arc::new(decoded.map_err(|err| state::unreadable(record, &err))?);
            copies.keep(record, Arc::<E>::clone(&copy));
            copy
        }
    };

    // A panic may leave a lock of the copy poisoned.
    let checked = catch_unwind(AssertUnwindSafe(|| respond_unless_changed(&*copy, respond)));
    if let Ok(Some(reply)) = checked {
        return reply;
    }

    copies.remove(record.id());
    if let Err(panic) = checked {
        resume_unwind(panic);
    }
    Err(runtime_rejection(format!(
        "a query has changed the state of {:?}, which queries share; nothing was stored; remove `keep_decoded` from {}",
        record.id(),
        E::KIND
    )))
}

/// The check for a change costs much of what the copy saves, so only tests and debug builds make it.
fn respond_unless_changed<E: Entity>(state: &E, respond: &dyn Fn(&E) -> Reply) -> Option<Reply> {
    if !cfg!(debug_assertions) {
        return Some(respond(state));
    }
    let encode = || binding::unread(|| encoding::encode(state).ok());
    let before = encode();
    let reply = respond(state);
    (encode() == before).then_some(reply)
}
