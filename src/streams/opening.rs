//! What the macros put around the call and the handler of a method with a stream.

use serde::de::DeserializeOwned;
use tumen_actors::streams::{Opening, Ticket};
use tumen_core::encoding;
use tumen_core::partitions::public_error::CallError;

use super::{ReplyStream, StreamTo};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::tasks::Myself;

/// A reference whose calls can return streams.
pub trait ReadsStreams {
    /// The node through which it calls.
    fn reading_node(&self) -> Node;
}

/// The value of a method with a stream. The trait exists for its error.
#[diagnostic::on_unimplemented(
    message = "a method with a `StreamTo` cannot also return `{Self}`",
    note = "return nothing or a `Result<()>`, and send the value as an item"
)]
pub trait OnlyStreams: Sized {
    /// Does nothing.
    fn check(self) {}
}

impl OnlyStreams for () {}

/// Opens the stream for a handler that is about to run. If its instance is ending, the call waits for the next one.
pub fn open_stream<A, T>(node: &Node, owner: &Myself<A>) -> Result<(Opening, StreamTo<T>)> {
    if !owner.tasks.accepts_streams() {
        return Err(Error::not_ready());
    }

    let (opening, sender) =
        Opening::begin(node.reply_streams(), &owner.tasks).ok_or_else(Error::overloaded)?;
    Ok((opening, StreamTo::new(sender)))
}

/// Makes a call whose reply is a ticket, and returns its stream.
pub async fn read_stream<T: DeserializeOwned>(
    node: Node,
    call: impl Future<Output = Result<Ticket>>,
) -> Result<ReplyStream<T>> {
    check_reader(&node)?;
    let ticket = call.await?;
    Ok(ReplyStream::claim(&node, ticket, |item, _| Ok(encoding::decode(item)?)))
}

/// Rejects a stream that this node could not read, before its handler changes anything.
pub(crate) fn check_reader(node: &Node) -> Result<()> {
    if node.handing_over().is_cancelled() {
        return Err(Error::Stopped);
    }
    if !node.reply_streams().admits() {
        return Err(CallError::Overloaded.into());
    }
    Ok(())
}
