//! Starts of children that return a reference with the child's methods.

use futures_util::future::BoxFuture;

use super::{Child, ChildClient, ChildContext, ChildSpec};
use crate::error::Result;
use crate::node::Node;

impl Node {
    /// Starts a child under a name, waits until it runs, and returns a reference with its methods. The cluster chooses the
    /// node, and always restarts the child. If several nodes start the same child, it runs only once.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Importer;
    /// # #[tumen::child("importer")] impl Importer { fn start(file: String) -> Self { Self } fn lines(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let importer = node.spawn_child::<Importer>("prices", "prices.csv".into()).await?;
    /// println!("{} lines", importer.lines().await?);
    /// # Ok(()) }
    /// ```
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
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Importer: Child<Args = ()>>(node: Node) -> Result<()> {
    /// let spec = tumen::ChildSpec::new().restarts_max(3);
    /// let importer = node.spawn_child_with::<Importer>("prices", (), spec).await?;
    /// # Ok(()) }
    /// ```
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
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Step: Child<Args = ()>>(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let reader = cx.spawn_child::<Step>(format!("{}/read", cx.name()), ()).await?;
    /// # Ok(()) }
    /// ```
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
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Step: Child<Args = ()>>(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let spec = tumen::ChildSpec::new().restarts_max(3).escalate();
    /// let reader = cx.spawn_child_with::<Step>("import/read", (), spec).await?;
    /// # Ok(()) }
    /// ```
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
