//! Typed calls of queries with `#[waits]`.

use bytes::Bytes;
use futures_util::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::encoding::Encoding;

use super::address::EntityAddress;
use super::entity_ref::EntityRef;
use super::methods::WithOptions;
use super::traits::Entity;
use crate::error::Result;
use crate::methods::message::{Method, MethodMessage};
use crate::node::{ReplyBody, read_named_reply};

/// The reply of a query that waits. The trait exists for its error.
#[diagnostic::on_unimplemented(
    message = "a query with #[waits] returns an `Option`, not `{Self}`",
    note = "return `None` for as long as its callers are to wait"
)]
pub trait Optional {}

impl<T> Optional for Option<T> {}

/// A way to an entity on which a query can wait.
pub trait Waits {
    /// Returns the entity's address and the options of a call.
    fn waiter(&self) -> Waiter;
}

/// One call of a query that waits.
pub struct Waiter {
    address: EntityAddress,
    options: CallOptions,
}

impl<E> Waits for &EntityRef<E> {
    fn waiter(&self) -> Waiter {
        Waiter { address: self.address.clone(), options: self.address.options() }
    }
}

impl<E> Waits for WithOptions<'_, E> {
    fn waiter(&self) -> Waiter {
        Waiter { address: self.entity.address.clone(), options: self.options }
    }
}

impl Waiter {
    /// Returns the query's first `Some`, or `None` at the deadline.
    pub fn wait<E: Entity + Method<P>, P: Serialize + DeserializeOwned + Send + 'static>(
        mut self,
        message: MethodMessage<E, P>,
    ) -> impl Future<Output = Result<E::Reply>> + Send + use<E, P> {
        let envelope = self.address.envelope(E::KIND, &message);
        drop(message);
        self.options = self.address.node.partition_client().declared(E::CALL_DEADLINE, self.options);
        self.send(E::NAME, envelope).map(read_named_reply::<E::Reply>)
    }

    async fn send(mut self, message_name: &'static str, envelope: Result<Bytes>) -> Result<ReplyBody> {
        let node = &self.address.node;
        node.partition_client().inherit(&mut self.options)?;
        let key = self.address.key().as_bytes();
        let reply = node.waiting_queries().wait(key, envelope?, self.options.within).await?;
        ReplyBody::new(reply, Encoding::Named, message_name)
    }
}
