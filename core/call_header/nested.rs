//! The parts of a [call's header](super::CallHeader) without tagged fields. The casts of a batch and the messages of topics
//! use them.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::call_chain::CallChain;
use crate::ids::MessageId;
use crate::trace_context::TraceContext;

/// A trace context is one more label, with this prefix.  No actor has such a label.
const TRACE_PREFIX: &str = "trace ";
/// Prefix of the label with a `tracestate`. It precedes the context.
const TRACE_STATE_PREFIX: &str = "trace state ";
/// Prefix of the label with the client's identity.
const IDENTITY_PREFIX: &str = "trace identity ";

/// The first bytes of a topic's message with a trace, in all versions. Neither a frame nor JSON begins with them.
const TRACED: [u8; 8] = *b"\0traced\0";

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
    let identity = cause.identity().map(|identity| format!("{IDENTITY_PREFIX}{identity}"));
    let state = cause.trace().and_then(|trace| trace.state.as_ref());
    let state = state.map(|state| format!("{TRACE_STATE_PREFIX}{state}"));
    let trace = cause.trace().map(|trace| format!("{TRACE_PREFIX}{trace}"));
    let labels = identity.iter().chain(&state).chain(&trace).map(String::as_str);
    let labels = labels.chain(cause.actors().iter().map(|actor| &**actor));

    let mut into = BytesMut::with_capacity(body.len() + 128);
    into.put_slice(&TRACED);
    into.put_u8(labels.clone().count() as u8);
    for label in labels {
        into.put_u32_le(label.len() as u32);
        into.put_slice(label.as_bytes());
    }
    into.put_slice(body);
    into.freeze()
}

/// Splits what [`wrap_published`] has joined. `None`: the message has no trace.
#[inline]
pub fn unwrap_published(body: &Bytes) -> Option<(CallChain, &[u8])> {
    let mut rest = body.strip_prefix(&TRACED)?;
    let cause = unwrap_chain(&mut rest)?;
    Some((cause, rest))
}

fn unwrap_chain(body: &mut &[u8]) -> Option<CallChain> {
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
    Some(chain)
}
