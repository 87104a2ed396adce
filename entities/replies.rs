//! The replies that all requests for entities share.

use bytes::BytesMut;
use serde::Serialize;
use tumen_actors::codec;
use tumen_core::partitions::reject_reason::runtime_rejection;
use tumen_core::partitions::request::{CallError, Reply};

/// Maximum length of a page without its last entity, in bytes.
pub(crate) const PAGE_LEN_MAX: usize = 1 << 20;

pub(crate) fn malformed() -> CallError {
    runtime_rejection("the request for an entity is malformed; nothing changed")
}

pub(crate) fn encode_reply(value: &impl Serialize) -> Reply {
    let mut bytes = BytesMut::new();
    codec::encode_body_into(value, &mut bytes).map_err(|err| runtime_rejection(err.to_string()))?;
    Ok(bytes.freeze())
}
