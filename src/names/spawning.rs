//! Starts of children that return a reference with the child's methods.

use futures_util::future::BoxFuture;
use tumen_core::names::Name;

use super::on_demand::OnDemand;
use super::{Child, ChildClient, ChildContext, ChildSpec};
use crate::error::Result;
use crate::node::Node;
#[cfg(doc)]
use crate::{Error, names::NameFailure};

impl Node {
    /// Starts a child under a name, waits until it runs, and returns a reference with its methods. The cluster chooses the
    /// node, and always restarts the child. If several nodes start the same child, it runs only once.
    ///
    /// If the child isn't running within `start_deadline`, the method returns `start_timeout`, but the cluster keeps
    /// trying. A child that has started and exited again counts as started, unless it has called `cx.stop()` inside
    /// `start`.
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
    /// [`Error::BadName`]: the name is invalid. [`Error::Name`]: the name is in use, no node can start the child, the start
    /// failed, or the child is not to run ([`NameFailure::Ignored`]). Nothing is tracked then. The start has to finish
    /// within [`Config::start_deadline`](crate::config::Config). After a [`NameFailure::StartTimeout`] the cluster still
    /// tries to start the child, as it does after [`Error::ChildWaits`].
    #[doc(alias(
        "start_child",
        "start_singleton",
        "Horde.DynamicSupervisor",
        "DynamicSupervisor",
        "remembered entity"
    ))]
    pub async fn spawn_child<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildClient<C>> {
        self.spawn_child_with(name, args, ChildSpec::new()).await
    }

    /// Like [`Self::spawn_child`], but with a different restart policy or placement.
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
    /// As [`Self::spawn_child`].
    #[doc(alias = "start_child_with")]
    pub async fn spawn_child_with<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
        spec: ChildSpec,
    ) -> Result<ChildClient<C>> {
        Ok(self.start_child_with::<C>(name, args, spec).await?.via(self))
    }

    /// Returns a reference to the child with this name, and starts the child if it doesn't exist. An existing child
    /// keeps its own arguments. A new child is always restarted; use [`Self::get_or_spawn_child_with`] for another
    /// policy. If this node already knows the child, no request is sent.
    ///
    /// A call through this reference starts the child again if it has exited, even if it was terminated. A cast
    /// doesn't.
    ///
    /// # Errors
    /// The errors are the same as for [`Self::spawn_child`], except that the name counts as in use only if an
    /// actor or a child of another kind holds it. If the child exists but isn't running, the method waits
    /// until `start_deadline`, and then returns [`Error::ChildWaits`] with the cause.
    pub async fn get_or_spawn_child<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildClient<C>> {
        self.get_or_spawn_child_with(name, args, ChildSpec::new()).await
    }

    /// Like [`Self::get_or_spawn_child`], with a specification for a new child. After [`ChildContext::stop`], a
    /// transient child stays stopped until it is next used. The child keeps its saved state and schedules, until you
    /// [terminate](Self::terminate_child) it, [delete its state](crate::Admin::delete_kept_states), or its kind's
    /// `keep_state_for` has passed. From the first such call on, that applies to all children of the kind that have no
    /// parent.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Game;
    /// # #[tumen::child("game")] impl Game { fn score(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let spec = tumen::ChildSpec::new().restart(tumen::names::Restart::Transient);
    /// let score = node.get_or_spawn_child_with::<Game>("game/7", (), spec).await?.score().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Self::get_or_spawn_child`].
    pub async fn get_or_spawn_child_with<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
        spec: ChildSpec,
    ) -> Result<ChildClient<C>> {
        let name = Name::new(name)?;
        let (spec, value) = spec.of_child::<C>(&args)?;
        drop(args);

        let child = OnDemand { name, spec, value };
        child.start(self).await?;
        Ok(ChildClient::of_on_demand(self, child))
    }
}

/// # Owned children
impl<C> ChildContext<C> {
    /// Starts a child on any node, with this child as its parent (owner). Waits until the new child is running, and
    /// returns a reference with its methods. The new child stops when its parent has stopped permanently: when the
    /// parent was terminated, has permanently failed, or has stopped and is not restarted.
    ///
    /// Children keep running while their parent moves or restarts. So the parent's next instance can make the same
    /// call, which then changes nothing. If the arguments or the specification differ, the child restarts with the new
    /// ones.
    ///
    /// The future doesn't borrow the context, so several children can start at the same time.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f<Step: Child<Args = ()>>(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// let reader = cx.spawn_child::<Step>(format!("{}/read", cx.name()), ()).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Rare cases
    /// | If the parent | Then its children |
    /// |---|---|
    /// | is terminated, exceeds its restart limit, or stops and is not restarted | are terminated after the parent, and their own children after them. The parent's `on_stop` can still call them |
    /// | has exited, and a new child takes its name | are terminated anyway. The new child doesn't inherit them |
    /// | is missing after a restore or an accepted loss | are terminated. To get them back, restore their name directories as well as the parent's |
    ///
    /// If a parent starts a running child again with different arguments or a different `ChildSpec`, the child restarts
    /// with the new values. In two cases, a new child replaces the running child instead:
    ///
    /// - The new start changes the child's kind, its `all_for_one` setting, or whether the child escalates crashes.
    /// - The child has children of its own, and neither the child nor any of its descendants has saved state. The
    ///   descendants are terminated too, because they may depend on the child's previous arguments.
    ///
    /// If `tumen restore --replace` removes a child, the child's parent restarts, which lets the parent start the child
    /// again.
    ///
    /// A parent can't adopt an existing child. Terminate the child, and let the parent start it.
    ///
    /// # Errors
    /// As [`Node::spawn_child`]. The name must be free, or belong to one of this parent's children, so a tree can't
    /// have a cycle. The start is also rejected if the child would have more than [`DEPTH_MAX`](super::DEPTH_MAX)
    /// ancestors, or while a member runs a version that doesn't support trees.
    pub fn spawn_child<K: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: K::Args,
    ) -> BoxFuture<'static, Result<ChildClient<K>>> {
        self.spawn_child_with(name, args, ChildSpec::new())
    }

    /// Like [`Self::spawn_child`], but with a specification. See [`ChildSpec::all_for_one`] and
    /// [`ChildSpec::escalate`].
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
    /// As [`Self::spawn_child`].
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
