//! An operator's deletion of one entity, which accounts for its messages as the restore of one entity does.

use tumen_core::entities::backup::one_entity::{Fate, Found, InBackup};

use crate::error::{Error, Result};
use crate::node::Node;
use crate::node::backup::one_entity::{Choice, Request, Restored};
use crate::node::backup::restorer::Restorer;

/// Deletes an entity. The request's record is the entity's deletion.
///
/// # Errors
/// A partition did not respond, or the entity is deleted but some messages could not be dropped.
pub(crate) async fn delete(node: &Node, request: &Request) -> Result<Restored> {
    let backup = InBackup::of(request.record.id(), &[], true);
    let restored = Restorer { partitions: node.partition_client().clone(), backup }.run(request).await?;
    let Restored::Done(outcome) = &restored else { return Ok(restored) };
    if request.choice != Some(Choice::Drop) {
        return Ok(restored);
    }

    let is_dropped = |message: &Found| matches!(message.fate, Fate::Dropped | Fate::DroppedAfterAttempt);
    if outcome.unanswered.is_empty() && outcome.sent_messages.iter().all(is_dropped) {
        return Ok(restored);
    }
    Err(Error::failed(
        "the entity is deleted, but some of its messages were in flight or could not be dropped, and may still be delivered; \
         repeat the deletion to drop those that still wait",
    ))
}
