//! The methods with which a node terminates, lists and counts children.

use tumen_actors::names::NameEntry;
use tumen_core::names::Name;

use crate::error::Result;
use crate::node::membership::unavailability::check_all_names;
use crate::node::{ChildCounts, ChildInfo, KnownChild, Node};

impl Node {
    /// Terminates a child and waits until it has exited. The child's saved state is deleted, and its name is released.
    /// If the child had permanently failed, the health check no longer reports it. If no child has this name, the
    /// method deletes the name's [kept state](crate::Admin::kept_states).
    ///
    /// **A singleton or a job that a member declares is only paused.** It keeps its saved state, and stays stopped through
    /// restarts and deploys until [`Admin::resume_singleton`](crate::Admin::resume_singleton).
    ///
    /// A child can't exit while it is waiting for the caller of this method. So if you call it from the child's own
    /// handlers, hooks or tasks, or from a handler that the child is calling, the method returns as soon as the cluster
    /// has recorded the request. The child exits afterwards.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// node.terminate_child("import/7").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// There is neither a child nor a kept state with this name, or the name directory (the shard of the
    /// registry that stores the name) doesn't respond.
    pub async fn terminate_child(&self, name: impl AsRef<[u8]>) -> Result<()> {
        self.stop_child(&Name::new(name)?).await
    }

    /// Returns at most `limit` children whose names have this prefix, ordered by name. This is a local read.
    ///
    /// # Errors
    /// This node may be missing children, for the reasons that [`Node::lookup`] lists.
    pub fn which_children(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Result<Vec<ChildInfo>> {
        check_all_names(self.runtime())?;
        let children = self.name_client().children_where(prefix.as_ref(), limit, |_| true);
        Ok(children.into_iter().map(KnownChild::into_public).collect())
    }

    /// Returns the number of children in the cluster. This is a local read.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let counts = node.count_children()?;
    /// println!("{} of {} children run", counts.running, counts.children);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// This node may be missing children, for the reasons that [`Node::lookup`] lists.
    pub fn count_children(&self) -> Result<ChildCounts> {
        check_all_names(self.runtime())?;
        let table = self.names().table();
        let runs = |_: &Name, it: &NameEntry| it.child().is_some_and(|child| child.status.holder().is_some());
        Ok(ChildCounts {
            children: table.count(b"", |_, standing| standing.child().is_some()),
            running: table.count(b"", runs),
        })
    }
}
