//! The replies that versions before 0.1.2 have stored under idempotency keys.

use crate::partitions::failure::Cause;
use crate::partitions::failure::stored::spell;
use crate::partitions::request::CallError;

/// Fragments of the runtime's own rejections, which versions before 0.1.2 store as replies.
const FORMER_REJECTIONS: [&str; 5] = [
    " does not accept messages of type ",
    "\" cannot be read: ",
    "the entities of this partition have reached ",
    "the state cannot be encoded: ",
    " bytes, and an entity has at most ",
];

/// Returns whether a stored reply is a rejection by the runtime of a version before 0.1.2.
pub(crate) fn is_former_rejection(error: &CallError) -> bool {
    let CallError::Rejected(failure) = error else { return false };
    let text = spell(failure);
    !text.starts_with(' ')
        && failure.cause != Cause::Typed
        && FORMER_REJECTIONS.iter().any(|part| text.contains(part))
}
