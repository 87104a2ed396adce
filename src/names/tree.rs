//! Children that own children, and children in groups.

use futures_util::future::BoxFuture;
use tumen_actors::names::children::trees::{TreeFailure, WantedChild};
use tumen_core::names::Name;

use super::arguments::{keep_stored_args, rewrite};
use super::{Child, ChildContext, ChildRef, ChildSpec};
use crate::error::{Error, Result};
use crate::node::Node;

impl<C> ChildContext<C> {
    /// Prefer [`Self::spawn_child`], which does the same and returns a reference with the child's methods.
    #[doc(hidden)]
    pub fn start_child<K: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: K::Args,
    ) -> BoxFuture<'static, Result<ChildRef<K>>> {
        self.start_child_with(name, args, ChildSpec::new())
    }

    /// Prefer [`Self::spawn_child_with`], which does the same and returns a reference with the child's methods.
    #[doc(hidden)]
    pub fn start_child_with<K: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: K::Args,
        mut spec: ChildSpec,
    ) -> BoxFuture<'static, Result<ChildRef<K>>> {
        let name = Name::new(name);
        let node = self.node_handle().clone();
        let owner = self.info.clone();
        Box::pin(async move {
            let rules = spec.take_rules();
            let (spec, value) = spec.of_child::<K>(&args)?;
            let mut wanted = WantedChild { name: name?, spec, value };
            keep_stored_args(&node, &wanted.name, &mut wanted.spec, rewrite::<K>);
            let within = node.config().start_deadline;
            let started = node.names().trees().start(&owner, &wanted, rules, within).await;
            started.map_err(|failure| node.name_client().explain_start(&wanted.name, tree_error(failure)))?;
            Ok(ChildRef::of(wanted.name))
        })
    }

    /// Returns the sorted names of this actor's children, including those that earlier instances started.
    pub fn children(&self) -> Vec<Name> {
        self.node_handle().children_of(self.name().as_bytes())
    }

    /// Returns the name of this child's parent (owner), if it has one.
    ///
    /// # Errors
    /// This node doesn't know the child's registration yet, and the child's name directory (a shard of the
    /// registry) doesn't respond.
    pub fn owner(&self) -> BoxFuture<'static, Result<Option<Name>>> {
        let node = self.node_handle().clone();
        let instance = self.info.clone();
        Box::pin(
            async move { Ok(node.names().trees().owner_of(&instance, node.config().call_deadline).await?) },
        )
    }
}

/// # Groups
impl<C> ChildContext<C> {
    /// Adds this instance to a [group](Node::group), until the instance leaves the group or exits. Call this
    /// method in [`Child::start`], so that every instance joins. Returns `false` if the instance was already
    /// a member.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// cx.join("steps")?; // `node.group("steps")` now reaches this instance
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The name of the group is invalid, or the node has stopped.
    pub fn join(&self, group: impl AsRef<[u8]>) -> Result<bool> {
        let node = self.node_handle();
        Ok(node.exchange().open()?.join(node.names(), &Name::new(group)?, self.info.actor))
    }

    /// Waits until all nodes know about this instance's group memberships and subscriptions. If you await
    /// this in [`Child::start`], any node that finds the child also finds it in its groups.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(cx: &mut ChildContext<impl Child>) -> Result<()> {
    /// cx.join("steps")?;
    /// cx.await_visible().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Topic::await_visible`](crate::Topic::await_visible).
    pub fn await_visible(&self) -> BoxFuture<'static, Result<()>> {
        let node = self.node_handle().clone();
        Box::pin(async move { node.exchange().await_visible(node.config().call_deadline).await })
    }

    /// Removes this instance from a group. Returns `false` if it was not a member.
    pub fn leave(&self, group: impl AsRef<[u8]>) -> bool {
        let exchange = self.node_handle().runtime().exchange();
        Name::new(group).is_ok_and(|group| exchange.leave(&group, self.info.actor))
    }
}

impl Node {
    /// Returns the name of a child's [owner](ChildContext::spawn_child) (parent), if it has one. This is a local read.
    pub fn owner_of(&self, child: impl AsRef<[u8]>) -> Option<Name> {
        self.names().table().owner_of(&Name::new(child).ok()?)
    }

    /// Returns the sorted names of the children that the child `owner` has [started as their
    /// parent](ChildContext::spawn_child). This is a local read.
    pub fn children_of(&self, owner: impl AsRef<[u8]>) -> Vec<Name> {
        self.name_client().children_of(owner)
    }
}

pub(crate) fn tree_error(failure: TreeFailure) -> Error {
    match failure {
        TreeFailure::Name(failure) => failure.into(),
        TreeFailure::TooDeep | TreeFailure::OwnerEnds | TreeFailure::Clearing => {
            Error::runtime_rejection(failure)
        }
    }
}
