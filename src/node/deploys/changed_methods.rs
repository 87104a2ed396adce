//! Queries during a deploy that changes a method between `&self` and `&mut self`.
//!
//! If a call's method is a query in the primary's version, the primary runs that query. But it can't run a handler for
//! a query, because a query has no identity by which a retry is recognised. So the caller resends such a query as a
//! call.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::requests::{CALL, Envelope};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::Reply;

use crate::message::KeyedContent;
use crate::node::handle::Node;
use crate::node::workers::message_names::{Payload, is_unknown_type};

/// Resends as a call the envelope of a query that its receiver didn't know. Returns `None` if the receiver has no such
/// handler either.
#[cold]
pub(crate) fn call_instead<'a>(
    node: &'a Node,
    query: Bytes,
    keyed: Option<Box<KeyedContent>>,
    options: CallOptions,
    position: Option<&'a Mutex<LogPosition>>,
) -> BoxFuture<'a, Option<Reply>> {
    Box::pin(async move {
        let Envelope { kind, key, message, .. } = Envelope::decode(&query)?;
        // This program has a handler for the same type, and the caller did not ask for it.
        if node.entity_client().entity_kinds().get(kind).is_ok_and(|own| own.code.handles(message)) {
            return None;
        }

        let target = Target::Key(key.as_bytes());
        let body = query.clone();
        let reply = match keyed {
            None => node.runtime().router().call_target(target, CALL, body, options, position).await,
            Some(keyed) => {
                let (reply, _) = node
                    .message_sender()
                    .call_keyed(
                        target,
                        Payload { id: CALL, body, encoding: Encoding::Named },
                        keyed,
                        options,
                        position,
                    )
                    .await;
                reply
            }
        };

        (!reply.as_ref().is_err_and(is_unknown_type)).then_some(reply)
    })
}
