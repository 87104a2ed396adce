//! Refusals that concern what a release before 0.1.2 has stored under an idempotency key.

use super::{Refusal, is_from_application};
use crate::partitions::request::CallError;

/// Start of the text of [`Refusal::KeyUndecided`].
pub(crate) const UNDECIDED: &str = "this idempotency key was used for another request, or for this one with other bytes; a release \
    before 0.1.2 took part in the first call and stored too little to tell; nothing changed now; check whether the first call \
    took effect before you choose another key; fingerprint ";

/// Parts of the runtime's own refusals, which those releases store as replies.
const FORMER_REFUSALS: [&str; 5] = [
    " does not accept messages of type ",
    "\" cannot be read: ",
    "the entities of this partition have reached ",
    "the state cannot be encoded: ",
    " bytes, and an entity has at most ",
];

impl Refusal {
    /// Returns whether a stored reply is a refusal by such a release.
    pub(crate) fn is_former(error: &CallError) -> bool {
        let CallError::Rejected(text) = error else { return false };
        !is_from_application(text) && FORMER_REFUSALS.iter().any(|part| text.contains(part))
    }
}
