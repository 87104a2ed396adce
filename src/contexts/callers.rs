//! What a handler of a worker, child or entity can learn about its caller.

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::caller;

#[cfg(feature = "entities")]
use crate::entity::{Entity, EntityContext};
use crate::names::ChildContext;
use crate::node::Node;
use crate::worker::Context;

macro_rules! caller_methods {
    ($actor:ident) => {
        /// Returns the time until which this handler's caller waits for a reply. Casts, sent (durable) messages,
        /// timers, hooks and messages from tasks have no deadline.
        pub fn deadline(&self) -> Option<Instant> {
            caller::current().map(|caller| caller.deadline)
        }

        /// Returns whether the caller has dropped its call, or its [deadline](Self::deadline) has passed.
        pub fn is_caller_gone(&self) -> bool {
            is_gone(self.node_handle())
        }

        /// Completes when the caller has dropped its call, the caller's node is lost, or the call's
        /// [deadline](Self::deadline) has passed. An HTTP client drops its call by closing the connection. If the
        /// message has no deadline, the future never completes.
        ///
        /// A handler that abandons its work should return an error, because a reply that is sent at the deadline may still
        /// reach the caller. The notification that a caller has dropped its call can be late or lost.
        ///
        /// ```no_run
        /// # use tumen::prelude::*;
        /// # async fn render() -> String { String::new() }
        /// # #[derive(Default)] struct Reports;
        /// # #[tumen::child("reports")] impl Reports {
        /// async fn report(&mut self, cx: &mut ChildContext<Self>) -> Result<String> {
        ///     tokio::select! {
        ///         biased;
        ///         () = cx.caller_gone() => Err(Error::rejected("given up")),
        ///         report = render() => Ok(report),
        ///     }
        /// }
        /// # }
        /// ```
        pub fn caller_gone(&self) -> impl Future<Output = ()> + Send + 'static + use<$actor> {
            gone(self.node_handle())
        }
    };
}

/// # The caller
impl<C: 'static> ChildContext<C> {
    caller_methods!(C);
}

/// # The caller
impl<W: 'static> Context<W> {
    caller_methods!(W);
}

/// # The caller
#[cfg(feature = "entities")]
impl<E: Entity> EntityContext<E> {
    caller_methods!(E);
}

fn is_gone(node: &Node) -> bool {
    caller::current()
        .is_some_and(|caller| node.runtime().lease_guard().actor_tracker().callers().is_gone(caller))
}

fn gone(node: &Node) -> BoxFuture<'static, ()> {
    let Some(caller) = caller::current() else { return Box::pin(std::future::pending()) };
    let actor_tracker = node.runtime().lease_guard().actor_tracker().clone();
    Box::pin(async move { actor_tracker.callers().gone(caller).await })
}
