//! Starts of children that return a reference with the child's methods.

use futures_util::future::BoxFuture;

use super::{Child, ChildClient, ChildContext, ChildSpec};
use crate::error::Result;
use crate::node::Node;

impl Node {
    /// Starts a child under a name, waits until it runs, and returns a reference with its methods. The cluster chooses the
    /// node, and always restarts the child. If several nodes start the same child, it runs only once.
    ///
    /// # Errors
    /// As [`Self::start_child`].
    pub async fn spawn_child<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildClient<C>> {
        self.spawn_child_with(name, args, ChildSpec::new()).await
    }

    /// As [`Self::spawn_child`], with another restart policy or placement.
    ///
    /// # Errors
    /// As [`Self::start_child`].
    pub async fn spawn_child_with<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
        spec: ChildSpec,
    ) -> Result<ChildClient<C>> {
        Ok(self.start_child_with::<C>(name, args, spec).await?.via(self))
    }
}

impl<C> ChildContext<C> {
    /// Starts a child that this one [owns](Self::start_child), waits until it runs, and returns a reference with its methods.
    ///
    /// # Errors
    /// As [`Self::start_child`].
    pub fn spawn_child<K: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: K::Args,
    ) -> BoxFuture<'static, Result<ChildClient<K>>> {
        self.spawn_child_with(name, args, ChildSpec::new())
    }

    /// As [`Self::spawn_child`], with a specification. See [`ChildSpec::all_for_one`] and [`ChildSpec::escalate`].
    ///
    /// # Errors
    /// As [`Self::start_child`].
    pub fn spawn_child_with<K: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: K::Args,
        spec: ChildSpec,
    ) -> BoxFuture<'static, Result<ChildClient<K>>> {
        let node = self.node_handle().clone();
        let started = self.start_child_with::<K>(name, args, spec);
        Box::pin(async move { Ok(started.await?.via(&node)) })
    }
}
