//! Carries a publisher's trace to the handler to which a subscriber forwards the message.

use std::cell::Cell;

use bytes::Bytes;
use tumen_actors::call_chain;
use tumen_core::call_chain::CallChain;
use tumen_core::call_header::nested::{unwrap_published, wrap_published};
use tumen_core::cluster::topics::MESSAGE_LEN_MAX;

tokio::task_local! {
    /// The cause of the message that was read last. Events have no field for it, and may pass any adapter of streams.
    static LAST_READ: Cell<CallChain>;
}

/// Adds the current trace to a message, if there is a trace and it fits into the message.
pub(crate) fn wrap(body: Bytes) -> Bytes {
    let cause = call_chain::cause();
    if cause.is_empty() {
        return body;
    }
    let traced = wrap_published(&cause, &body);
    if traced.len() <= MESSAGE_LEN_MAX { traced } else { body }
}

/// Returns a message without its trace, which goes to [`read_with_cause`].
pub(crate) fn unwrap(body: &Bytes) -> &[u8] {
    let (cause, message) = unwrap_published(body).unwrap_or((CallChain::EMPTY, body));

    // Most subscribers don't ask for it.
    let _ = LAST_READ.try_with(|last| last.set(cause));
    message
}

/// Waits for the next item of a stream. Its cause is empty unless it stems from a traced message of a topic.
pub(crate) async fn read_with_cause<F: Future>(next: F) -> (F::Output, CallChain) {
    LAST_READ.scope(Cell::default(), async { (next.await, LAST_READ.with(Cell::take)) }).await
}
