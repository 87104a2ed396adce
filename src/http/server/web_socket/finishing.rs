//! Decides how long a handler runs after its socket has closed.
//!
//! The client may have its close confirmed while the handler is still at the second of 100 messages, so that handler must be
//! allowed to finish. But a handler that only sends never reads its messages, and would keep its presence for ever. Only the
//! number of messages that a handler has taken tells the two apart.

use std::time::Duration;

use axum::extract::ws::WebSocket;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::traffic::Unread;

/// Time for a handler that has no message left to handle.
const FINISH_WITHIN: Duration = Duration::from_secs(5);
/// Time for a handler to show that it reads, while messages wait for it.
const BEGIN_WITHIN: Duration = Duration::from_secs(60);
/// Time for each message of a handler that reads in a loop. It only frees the memory of a handler that is stuck.
const MESSAGE_WITHIN: Duration = Duration::from_secs(600);
/// A handler that has taken this many messages reads in a loop. One that only sends may take a greeting first.
const LOOP_FROM: u64 = 2;

/// What a closed socket leaves for its handler.
pub(super) struct Leftovers {
    pub(super) unread: Unread,
    /// A connection that has failed, and may have further messages.
    pub(super) broken: Option<Box<WebSocket>>,
    /// Number of messages that the handler has taken. `None`: it may not continue to work for this client.
    pub(super) taken: Option<watch::Receiver<u64>>,
}

impl Leftovers {
    /// Runs the handler until it returns or its time is up.
    pub(super) async fn finish(self, handler: BoxFuture<'static, ()>) {
        let Self { unread, broken, taken } = self;
        let sent = unread.count;
        let pass_messages = async {
            unread.pass_rest(broken).await;
            std::future::pending::<()>().await;
        };

        tokio::select! {
            biased;
            () = handler => {}
            () = pass_messages => {}
            () = time_is_up(taken, sent) => {}
        }
    }
}

/// `sent` is the number of messages that were read from the client.
async fn time_is_up(taken: Option<watch::Receiver<u64>>, sent: u64) {
    let Some(mut taken) = taken else { return sleep(FINISH_WITHIN).await };
    loop {
        let count = *taken.borrow_and_update();
        let patience = if count >= LOOP_FROM {
            MESSAGE_WITHIN
        } else if count < sent {
            BEGIN_WITHIN
        } else {
            FINISH_WITHIN
        };

        match timeout(patience, taken.changed()).await {
            Ok(Ok(())) => {}
            // The handler has seen the close, or has dropped its socket.
            Ok(Err(_)) => return sleep(FINISH_WITHIN).await,
            Err(_) if count >= LOOP_FROM => {
                let unread = sent.saturating_sub(count);
                return tracing::warn!(
                    unread,
                    "handler of a closed WebSocket is stuck, dropping it with its messages"
                );
            }
            Err(_) => return,
        }
    }
}
