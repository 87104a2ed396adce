//! A handle of a child that consists of its name. It can be stored, compared, and sent to other nodes.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_core::names::Name;

use super::child::{Child, Receive};
use crate::error::Result;
use crate::message::Message;
use crate::node::Node;

/// A reference by name to a child of the kind `C`. It refers to the current instance, on whichever node that instance
/// runs. Clones are cheap, and you can put references into messages. Two references are equal if their names are equal.
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
pub struct ChildRef<C> {
    name: Name,
    #[serde(skip)]
    child: PhantomData<fn() -> C>,
}

impl<C: Child> ChildRef<C> {
    /// Creates a reference to the child with this name. The method does not check that the child exists.
    ///
    /// # Errors
    /// The name is empty or too long.
    pub fn named(name: impl AsRef<[u8]>) -> Result<Self> {
        Ok(Self::of(Name::new(name)?))
    }

    pub(crate) const fn of(name: Name) -> Self {
        Self { name, child: PhantomData }
    }

    /// Sends the child a message through `node`, and waits for the reply. If the child is moving or
    /// restarting, the call waits for the next instance, up to
    /// [`Config::call_deadline`](crate::config::Config). Messages from one sender arrive in the order in
    /// which they were sent, or not at all.
    ///
    /// # Errors
    /// As [`Node::call_name`].
    pub async fn call<M: Message>(&self, node: &Node, message: M) -> Result<M::Reply>
    where
        C: Receive<M>,
    {
        node.name_client().call(&self.name, message, node.call_options()).await
    }

    /// Sends the child a message through `node` and does not wait for a reply.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # struct Billing;
    /// # impl Child for Billing {
    /// #     const KIND: &'static str = "billing";
    /// #     type Args = String;
    /// #     async fn start(_: String, _: &mut ChildContext<Self>) -> Result<Self> { Ok(Self) }
    /// # }
    /// # #[derive(Serialize, Deserialize)]
    /// # struct Charge { cents: u64 }
    /// # impl Message for Charge { type Reply = u64; }
    /// # impl Receive<Charge> for Billing {
    /// #     async fn receive(&mut self, charge: Charge, _: &mut ChildContext<Self>) -> Result<u64> { Ok(charge.cents) }
    /// # }
    /// # async fn bill(node: &Node) -> Result<()> {
    /// let billing = node.singleton::<Billing>("billing")?;
    /// billing.cast(node, Charge { cents: 250 })?;
    /// let total = billing.call(node, Charge { cents: 1 }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Node::cast_name`].
    pub fn cast<M: Message>(&self, node: &Node, message: M) -> Result<()>
    where
        C: Receive<M>,
    {
        node.name_client().cast((&self.name).into(), message)
    }

    /// Like [`Self::cast`], but waits up to `within` if the queue is full. It does not wait for the handler.
    ///
    /// # Errors
    /// As [`Node::cast_name`].
    pub async fn cast_within<M: Message>(&self, node: &Node, message: M, within: Duration) -> Result<()>
    where
        C: Receive<M>,
    {
        node.name_client().cast_within((&self.name).into(), message, within).await
    }
}

impl<C> ChildRef<C> {
    /// Returns the name of the child.
    pub const fn name(&self) -> &Name {
        &self.name
    }
}

impl<C> Clone for ChildRef<C> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), child: PhantomData }
    }
}

impl<C> PartialEq for ChildRef<C> {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl<C> Eq for ChildRef<C> {}

impl<C> Hash for ChildRef<C> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl<C> fmt::Debug for ChildRef<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChildRef({})", self.name)
    }
}
