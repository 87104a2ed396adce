//! The options of one call.

use std::time::Duration;

use tumen_core::partitions::identity::{KeyDigest, KeyLenError};

use crate::call_chain;

/// Options for a call.
#[derive(Clone, Copy, Debug)]
pub struct CallOptions {
    /// The caller's timeout, for all attempts together. The default is 5 s.
    pub within: Duration,
    /// True if it is safe to handle the message twice. The router then also retries after an attempt that may
    /// have been handled, for example if the receiving node died.
    ///
    /// The router always retries messages to replicated workers, because those workers detect duplicates and
    /// apply each message once.
    pub idempotent: bool,
    /// The key by which a replicated worker detects duplicates, whichever node sends them. Without a key, the
    /// worker still detects retries by this node's router.
    pub idempotency_key: Option<IdempotencyKey>,
}

impl Default for CallOptions {
    fn default() -> Self {
        Self { within: Duration::from_secs(5), idempotent: false, idempotency_key: None }
    }
}

impl CallOptions {
    /// Returns whether a second call with these options changes nothing further.
    #[doc(hidden)]
    pub const fn is_repeatable(&self) -> bool {
        self.idempotent || self.idempotency_key.is_some()
    }
}

/// A unique id that the sender chooses for one message, so that the message is safe to retry.
///
/// The worker applies messages with the same key only once, and returns the first reply for each duplicate.
/// It remembers a key for at least an hour. A different message with the same key is rejected.
///
/// An idempotency key is scoped to one entity, or to one kind of worker and one routing key. Calls to other
/// receivers may use the same idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// Stored as bytes, because the alignment of a `u128` would enlarge the future of every call.
pub struct IdempotencyKey([u8; 16]);

impl IdempotencyKey {
    /// Creates a key from 1 to 255 bytes.
    ///
    /// # Errors
    /// The key is empty or longer than 255 bytes.
    pub fn new(key: impl AsRef<[u8]>) -> Result<Self, KeyLenError> {
        Ok(Self(KeyDigest::of(key.as_ref())?.0.to_le_bytes()))
    }

    pub(super) fn digest(self) -> KeyDigest {
        let key = if call_chain::has_client_keys() { key_of_client(self) } else { self };
        KeyDigest(u128::from_le_bytes(key.0))
    }
}

/// Scopes an idempotency key to the current client's identity. A stored reply is returned without running the handler,
/// which is what would check the identity.
pub fn key_of_client(key: IdempotencyKey) -> IdempotencyKey {
    IdempotencyKey(call_chain::scoped_to_client(key.0))
}
