//! Ids by which a retried request is recognised.
//!
//! ```text
//! numbered   session 7 of node-1, request 42, lowest unanswered 40      tumen's own clients: forgotten once answered
//! keyed      hash of an `Idempotency-Key`, fingerprint of the request   any client, through any node: forgotten by age
//! ```

use std::fmt;

use serde::{Deserialize, Serialize};
use twox_hash::{XxHash3_64, XxHash3_128};

pub use crate::ids::LogPosition;
use crate::ids::MessageId;

/// Id of a client session: one client's session with one partition. It is the position of the entry that opened the
/// session.
///
/// The id includes the epoch. In `async` mode a new primary may truncate an opening entry whose session is already in
/// use, and write another opening entry with the same sequence number. Without the epoch, the two clients would receive
/// each other's replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SessionId(pub LogPosition);

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// One request of a client session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NumberedRequest {
    /// The client session.
    pub session: SessionId,
    /// Number of the request, from 1. A retry has the same number.
    pub number: u64,
    /// Lowest number that the client still waits for, at most `number`. Lower ones are answered or abandoned, and can
    /// be forgotten.
    pub lowest: u64,
}

/// Maximum length of an idempotency key in bytes.
pub const KEY_LEN_MAX: usize = 255;

/// XXH3-128 of an idempotency key. If two keys have the same hash, their [`Fingerprint`]s differ, and the later request
/// is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyDigest(pub u128);

impl KeyDigest {
    /// Computes the digest of a key.
    ///
    /// # Errors
    /// The key is empty or longer than [`KEY_LEN_MAX`] bytes.
    pub fn of(key: &[u8]) -> Result<Self, KeyLenError> {
        if key.is_empty() || key.len() > KEY_LEN_MAX {
            return Err(KeyLenError(key.len()));
        }
        Ok(Self(XxHash3_128::oneshot(key)))
    }
}

/// XXH3-64 of a request's type and body. A request with a known key and another fingerprint is rejected,
/// unless its [note](super::session::keys) shows the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// Fingerprint of the request `message` with this body.
    pub fn of(message: MessageId, body: &[u8]) -> Self {
        Self(XxHash3_64::oneshot_with_seed(message.0, body))
    }
}

/// A request with an idempotency key, which the caller chose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Keyed {
    /// Digest of the key.
    pub key: KeyDigest,
    /// Fingerprint of the request.
    pub fingerprint: Fingerprint,
}

/// An idempotency key has an invalid length. Nothing changed; choose another key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "an idempotency key has 1 to {KEY_LEN_MAX} bytes, this one has {0}; nothing changed; choose another key"
)]
pub struct KeyLenError(pub usize);

impl Keyed {
    /// Identity of the request `message` with this body and key.
    ///
    /// # Errors
    /// The key is empty or longer than [`KEY_LEN_MAX`] bytes.
    pub fn new(key: &[u8], message: MessageId, body: &[u8]) -> Result<Self, KeyLenError> {
        Ok(Self::with_digest(KeyDigest::of(key)?, message, body))
    }

    /// Same as [`Self::new`], with a key that was already checked.
    pub fn with_digest(key: KeyDigest, message: MessageId, body: &[u8]) -> Self {
        Self { key, fingerprint: Fingerprint::of(message, body) }
    }
}

/// Id by which a retried request is recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RequestIdentity {
    /// Number in a client session.
    Numbered(NumberedRequest),
    /// Idempotency key of the caller.
    Keyed(Keyed),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;

    #[test]
    fn a_key_is_bounded_and_bound_to_its_request() {
        let put = MessageId::of("put");
        assert_eq!(Keyed::new(b"", put, b"x"), Err(KeyLenError(0)));
        assert_eq!(Keyed::new(&[7; 256], put, b"x"), Err(KeyLenError(256)));
        let one = Keyed::new(&[7; 255], put, b"x").unwrap();
        assert_eq!(Keyed::new(&[7; 255], put, b"x"), Ok(one));
        let other_body = Keyed::new(&[7; 255], put, b"y").unwrap();
        assert_eq!(other_body.key, one.key);
        assert_ne!(other_body.fingerprint, one.fingerprint);
        let other_message = Keyed::new(&[7; 255], MessageId::of("cas"), b"x").unwrap();
        assert_ne!(other_message.fingerprint, one.fingerprint);
    }

    #[test]
    fn a_newer_epoch_comes_after_every_sequence_of_the_older_one() {
        assert!(LogPosition::new(Epoch(2), 1) > LogPosition::new(Epoch(1), 9));
        assert_eq!(SessionId(LogPosition::new(Epoch(3), 14)).to_string(), "3.14");
    }
}
