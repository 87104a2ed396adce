//! The header of a call: what it carries besides its message.
//!
//! ```text
//!  deadline │ receiver │ id │ chain, trace, identity, key, … │ message
//!  └──── fixed places ──────┴──────── tagged fields ─────────┘
//! ```
//!
//! Each call has a deadline, a receiver and an id, so these need no tags. A call without anything else has no fields at all.

pub mod nested;

use bytes::{Buf, Bytes, BytesMut};

use crate::call_chain::CallChain;
use crate::fields::{self, Field, FieldError, Unknown};
use crate::ids::MessageId;
use crate::partitions::session::keys::KeyNote;

/// Type of a message that contains another one after its [`CallHeader`]. The value is arbitrary, but must never change.
pub const WITH_HEADER: MessageId = MessageId(0x7475_6d65_6e2e_6864);

const CHAIN: Field = Field::optional(1);
const KEY: Field = Field::optional(2);
const CAST: Field = Field::optional(3);
const KEY_NOTE: Field = Field::optional(4);

/// Number of bytes that suffice for most headers.
const USUAL_LEN: usize = 128;

/// The tagged part of a call's header. Only the chain is passed on to the receiver's own calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallHeader {
    /// What the handler's own calls inherit: the waiting actors, the trace and the client's identity.
    pub chain: CallChain,
    /// The key of the call. Empty unless the handler reads it.
    pub key: Bytes,
    /// True for a cast to a worker.
    pub is_cast: bool,
    /// The note of its idempotency key.
    pub key_note: Option<KeyNote>,
}

impl CallHeader {
    /// Returns the body of a [`WITH_HEADER`] message.
    pub fn wrap(&self, message: MessageId, body: &[u8]) -> Bytes {
        let Self { chain, key, is_cast, key_note } = self;
        let mut into = BytesMut::with_capacity(USUAL_LEN + key.len() + body.len());

        if !chain.is_empty() {
            CHAIN.put_with(&mut into, |into| chain.encode(into));
        }
        if !key.is_empty() {
            KEY.put(key, &mut into);
        }
        if *is_cast {
            CAST.put(&[], &mut into);
        }
        if let Some(note) = key_note {
            KEY_NOTE.put_with(&mut into, |into| note.encode_into(into));
        }
        Unknown::NONE.end_list(&mut into);

        into.extend_from_slice(&message.0.to_le_bytes());
        into.extend_from_slice(body);
        into.freeze()
    }

    /// Removes what [`Self::wrap`] added from `body`.
    ///
    /// # Errors
    /// The header is malformed, or only a newer version can read it. The body is unchanged.
    pub fn unwrap(body: &mut Bytes) -> Result<(MessageId, Self), FieldError> {
        let mut rest = &body[..];
        let ([chain, key, cast, key_note], _) = fields::read(&mut rest, [CHAIN, KEY, CAST, KEY_NOTE])?;
        let message = MessageId(rest.try_get_u64_le().map_err(|_| FieldError::Malformed)?);

        let key_note =
            key_note.map(|note| KeyNote::decode(&mut body.slice_ref(note)).ok_or(FieldError::Malformed));
        let header = Self {
            chain: chain.map_or(Ok(CallChain::EMPTY), CallChain::decode)?,
            key: body.slice_ref(key.unwrap_or_default()),
            is_cast: cast.is_some(),
            key_note: key_note.transpose()?,
        };

        let len = body.len() - rest.len();
        body.advance(len);
        Ok((message, header))
    }
}
