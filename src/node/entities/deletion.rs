//! An operator's deletion of one entity, which accounts for its messages as the restore of one entity does.

use tumen_core::entities::backup::one_entity::{Fate, Found, InBackup};
use tumen_core::entities::messages::MessageLocation;
use tumen_core::entities::messages::requests::MessageCommand;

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

    let mut is_complete = outcome.unanswered.is_empty();
    for message in &outcome.sent_messages {
        is_complete &= if request.strands(message) {
            node.message_client()
                .send_message_command(&command_id(message), MessageCommand::Discard)
                .await
                .is_ok()
        } else {
            matches!(message.fate, Fate::Kept | Fate::Dropped | Fate::DroppedAfterAttempt)
        };
    }
    if is_complete {
        return Ok(restored);
    }
    Err(Error::failed(
        "the entity is deleted, but some of its messages were in flight or could not be dropped, and may still be delivered; \
         repeat the deletion to drop those that still wait",
    ))
}

/// The id by which an operator's command refers to a message.
fn command_id(Found { partition, location, number, .. }: &Found) -> String {
    let id = format!("{}-{number}", partition.unwrap_or_default());
    if let MessageLocation::Delayed(due) = location { format!("{id}-{:x}", due.0) } else { id }
}
