//! The condition that an entity exists, encoded as a marker before the bytes of a message.
//!
//! The marker travels wherever the message does: in calls, durable messages and backups. No encoded value begins with
//! it, so a primary that knows no conditions can't read such a message, and runs no handler for it.

use crate::partitions::reject_reason::{NO_SUCH_ENTITY, RejectReason};
use crate::partitions::request::CallError;

const MARK: u8 = 0xfe;

/// Whether a message may create its entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The message may create its entity.
    Always,
    /// Only a stored entity handles it.
    IfExists,
}

impl Condition {
    /// Appends the bytes that precede the message.
    #[inline]
    pub fn write(self, into: &mut Vec<u8>) {
        if self == Self::IfExists {
            into.push(MARK);
        }
    }
}

/// Returns a message without its condition.
#[inline]
pub fn strip(body: &[u8]) -> &[u8] {
    body.strip_prefix(&[MARK]).unwrap_or(body)
}

/// Returns a message without its condition, if that holds.
///
/// # Errors
/// The message needs a stored entity.
#[inline]
pub fn check(body: &[u8], is_stored: bool) -> Result<&[u8], CallError> {
    if !is_stored && body.first() == Some(&MARK) {
        return Err(RejectReason::NoSuchEntity.error(NO_SUCH_ENTITY));
    }
    Ok(strip(body))
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;
    use crate::encoding::{decode, encode_into};

    #[test]
    fn a_reader_that_ignores_the_condition_cannot_read_the_message() {
        let mut body = Vec::new();
        Condition::IfExists.write(&mut body);
        encode_into(&(), &mut body).unwrap();

        assert!(decode::<IgnoredAny>(&body).unwrap_err().to_string().contains("unknown kind"));
        assert!(decode::<()>(strip(&body)).is_ok());
    }
}
