//! The nested form of a [call's header](CallHeader): each part is a message that contains the next one. Batches of casts and
//! messages of topics use its parts. 0.1.14 also sends the whole form, to a node that is missing from its snapshot.
//!
//! ```text
//!  CHAINED{ identity, trace and actors as labels │ WITH_DETAILS{ cast, key │ WITH_NOTE{ note │ message } } }
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::call_chain::CallChain;
use crate::call_header::CallHeader;
use crate::fields::FieldError;
use crate::ids::MessageId;
use crate::partitions::session::keys::KeyNote;
use crate::trace_context::TraceContext;

const CHAINED: MessageId = MessageId(0x7475_6d65_6e2e_6363);
const WITH_DETAILS: MessageId = MessageId(0x7475_6d65_6e2e_7764);
const WITH_NOTE: MessageId = MessageId(0x7475_6d65_6e2e_6b6e);

/// A trace context is one more label, with this prefix.  No actor has such a label.
const TRACE_PREFIX: &str = "trace ";
/// Prefix of the label with a `tracestate`. It precedes the context.
const TRACE_STATE_PREFIX: &str = "trace state ";
/// Prefix of the label with the client's identity.
const IDENTITY_PREFIX: &str = "trace identity ";

/// The first bytes of a topic's message with a trace, in all versions. Neither a frame nor JSON begins with them.
const TRACED: [u8; 8] = *b"\0traced\0";

/// Returns whether a message of this type begins with a part of a header.
#[inline]
pub const fn is_wrapped(message: MessageId) -> bool {
    matches!(message, CHAINED | WITH_DETAILS | WITH_NOTE)
}

/// Removes the header from `body`.
///
/// # Errors
/// The header is malformed.
pub fn unwrap(mut message: MessageId, body: &mut Bytes) -> Result<(MessageId, CallHeader), FieldError> {
    let mut header = CallHeader::default();
    if message == CHAINED {
        (message, header.chain) = unwrap_chain(body).ok_or(FieldError::Malformed)?;
    }
    if message == WITH_DETAILS {
        (message, header.key, header.is_cast) = unwrap_details(body).ok_or(FieldError::Malformed)?;
    }
    if message == WITH_NOTE {
        header.key_note = Some(KeyNote::decode(body).ok_or(FieldError::Malformed)?);
        message = MessageId(body.try_get_u64_le().map_err(|_| FieldError::Malformed)?);
    }
    Ok((message, header))
}

/// Puts a type, a key and the mark of a cast before a body. The casts of a batch have this form in all versions.
pub fn wrap_details(message: MessageId, key: &[u8], is_cast: bool, body: &[u8]) -> Bytes {
    let mut into = BytesMut::with_capacity(key.len() + body.len() + 16);
    into.put_u64_le(message.0);
    into.put_u8(is_cast.into());
    into.put_u32_le(key.len() as u32);
    into.put_slice(key);
    into.put_slice(body);
    into.freeze()
}

/// Removes what [`wrap_details`] added from `body`. `None`: it is malformed.
pub fn unwrap_details(body: &mut Bytes) -> Option<(MessageId, Bytes, bool)> {
    let message = MessageId(body.try_get_u64_le().ok()?);
    let is_cast = body.try_get_u8().ok()? != 0;
    let len = body.try_get_u32_le().ok()? as usize;
    (len <= body.len()).then(|| (message, body.split_to(len), is_cast))
}

/// Puts a publisher's trace before the message of a topic.
pub fn wrap_published(cause: &CallChain, body: &[u8]) -> Bytes {
    wrap_chain(cause, MessageId(u64::from_le_bytes(TRACED)), body)
}

/// Splits what [`wrap_published`] has joined. `None`: the message has no trace.
#[inline]
pub fn unwrap_published(body: &Bytes) -> Option<(CallChain, &[u8])> {
    if !body.starts_with(&TRACED) {
        return None;
    }
    let mut rest = body.clone();
    let (_, cause) = unwrap_chain(&mut rest)?;
    Some((cause, &body[body.len() - rest.len()..]))
}

fn wrap_chain(chain: &CallChain, message: MessageId, body: &[u8]) -> Bytes {
    let identity = chain.identity().map(|identity| format!("{IDENTITY_PREFIX}{identity}"));
    let state = chain.trace().and_then(|trace| trace.state.as_ref());
    let state = state.map(|state| format!("{TRACE_STATE_PREFIX}{state}"));
    let trace = chain.trace().map(|trace| format!("{TRACE_PREFIX}{trace}"));
    let labels = identity.iter().chain(&state).chain(&trace).map(String::as_str);
    let labels = labels.chain(chain.actors().iter().map(|actor| &**actor));

    let mut into = BytesMut::with_capacity(body.len() + 128);
    into.put_u64_le(message.0);
    into.put_u8(labels.clone().count() as u8);
    for label in labels {
        into.put_u32_le(label.len() as u32);
        into.put_slice(label.as_bytes());
    }
    into.put_slice(body);
    into.freeze()
}

fn unwrap_chain(body: &mut Bytes) -> Option<(MessageId, CallChain)> {
    let message = MessageId(body.try_get_u64_le().ok()?);
    let mut chain = CallChain::EMPTY;
    let mut state = String::new();
    for _ in 0..body.try_get_u8().ok()? {
        let len = body.try_get_u32_le().ok()? as usize;
        let label = std::str::from_utf8(body.get(..len)?).ok()?;
        if let Some(client) = label.strip_prefix(IDENTITY_PREFIX) {
            chain = chain.with_identity(client.into());
        } else if let Some(entries) = label.strip_prefix(TRACE_STATE_PREFIX) {
            entries.clone_into(&mut state);
        } else if let Some(context) = label.strip_prefix(TRACE_PREFIX) {
            if let Some(trace) = TraceContext::parse(context) {
                chain = chain.with_trace(trace.with_state(&state));
            }
        } else {
            chain = chain.then(&label.into());
        }
        body.advance(len);
    }
    Some((message, chain))
}
