//! Names, children and singletons: lookups and requests of this node, and the saved states that have outlived their children.

use std::time::Duration;

use tumen_actors::names::NameEntry;
use tumen_core::SortedMap;
use tumen_core::names::Name;
use tumen_core::names::ending::Register;
use tumen_core::names::saved::{self, Saved};

use super::admin::Admin;
use crate::audit;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::node::child_states::ChildState;
use crate::node::handle::Node;
use crate::node::knowledge::Explained;
use crate::node::name_client::{ChildInfo, KnownChild, Registration, registration};

/// Number of children in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChildCounts {
    /// Total number.
    pub children: usize,
    /// Number of running children.
    pub running: usize,
}

impl Node {
    /// Terminates a child and waits until it has ended. Its saved state is deleted, and its name becomes free. A child that was
    /// given up is no longer reported in health. For a name without a child, this deletes its
    /// [kept state](crate::Admin::kept_states).
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// node.terminate_child("import/7").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The name has neither a child nor a kept state, or the directory of the name does not answer.
    pub async fn terminate_child(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        self.names().terminate(&name, self.config().call_deadline).await.explained(self.runtime())
    }

    /// Returns at most `limit` children whose names have this prefix, ordered by name. This is a local read: see
    /// [`Node::informed`].
    pub fn which_children(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Vec<ChildInfo> {
        let children = self.name_client().children_where(prefix.as_ref(), limit, |_| true);
        children.into_iter().map(KnownChild::into_public).collect()
    }

    /// Returns the number of children in the cluster. This is a local read: see [`Node::informed`].
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let counts = node.count_children();
    /// println!("{} of {} children run", counts.running, counts.children);
    /// # Ok(()) }
    /// ```
    pub fn count_children(&self) -> ChildCounts {
        let table = self.names().table();
        let runs = |_: &Name, it: &NameEntry| it.child().is_some_and(|child| child.status.holder().is_some());
        ChildCounts {
            children: table.count(b"", |_, standing| standing.child().is_some()),
            running: table.count(b"", runs),
        }
    }

    /// Returns the present holder of a name, or `None` if there is none or the name is invalid. This is a local read. It
    /// shows changes by this node immediately, and changes by other nodes a moment later. It does not return holders on
    /// nodes that are no longer members. After [`Node::informed`], `None` means that the cluster has none.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// let has_holder = node.informed()?.lookup("carts/7").is_some();
    /// # Ok(()) }
    /// ```
    pub fn lookup(&self, name: impl AsRef<[u8]>) -> Option<Registration> {
        self.names().table().lookup_with(name.as_ref(), |name, found| registration(name.clone(), found))
    }

    /// Returns at most `limit` names that have this prefix and a holder, ordered by name. This is a local read: see
    /// [`Node::informed`].
    pub fn registered(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Vec<Registration> {
        let has_holder = |_: &Name, standing: &NameEntry| standing.holder_node().is_some();
        let found = self.names().table().select(prefix.as_ref(), limit, has_holder);
        found.into_iter().filter_map(|(name, _)| self.lookup(name.as_bytes())).collect()
    }

    /// Waits until every member of the cluster sees the present state of a name on this node. The method does not wait for
    /// members that leave.
    ///
    /// # Errors
    /// [`Error::BadName`]: the name is invalid. [`Error::Name`] with
    /// [`NameFailure::NotVisible`](tumen_actors::names::NameFailure::NotVisible): a member did not confirm within
    /// [`Config::call_deadline`](crate::config::Config).
    pub async fn await_visible(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        Ok(self.names().await_visible(&name, self.config().call_deadline).await?)
    }

    /// Sends a message to the holder of a name, on whichever node it runs, and waits for the reply.
    ///
    /// While a child moves or restarts, the message waits for the next instance, within
    /// [`Config::call_deadline`](crate::config::Config). On each node, up to [`WAITING_MAX`](crate::names::WAITING_MAX)
    /// messages can wait for one name. Calls and casts of one sender to one name are delivered in the order in which they
    /// were sent. A call is sent when its future is first polled.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Serialize, Deserialize)] struct Add(u64);
    /// # impl Message for Add { type Reply = u64; }
    /// # async fn f(node: Node) -> Result<()> {
    /// let total = node.call_name("carts/7", Add(2)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::NotFound`]: the name is not registered. [`Error::Name`] with
    /// [`NameFailure::QueueFull`](tumen_actors::names::NameFailure::QueueFull): the queue of the name has reached its limit.
    /// [`Error::Name`] with [`NameFailure::Overtaken`](tumen_actors::names::NameFailure::Overtaken): the message could not be
    /// delivered, but later ones could. In these cases nothing changed. [`Error::Call`] contains a
    /// [`CallError`](crate::CallError), which says whether anything may have changed. A call that may have been carried out is
    /// repeated only if a second execution does no harm ([`Message::IDEMPOTENT`]). Such a repetition may arrive after later
    /// messages.
    pub async fn call_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<M::Reply> {
        let name = Name::new(name)?;
        self.name_client().call(&name, message, self.call_options()).await
    }

    /// Sends a message to the holder of a name, on whichever node it runs, and does not wait for a reply. The order is the same
    /// as for [`Node::call_name`].
    ///
    /// After `Ok` the holder handles the message, however long that takes. If a child moves or restarts first, this node sends
    /// it to the next instance. It is dropped if the holder ends for good or a node is lost, and counted in
    /// `tumen_actor_dropped_casts_total`. A message that is lost with its mailbox is repeated only if a second execution does no
    /// harm ([`Message::IDEMPOTENT`]).
    ///
    /// # Errors
    /// The message was not sent. [`Error::NotFound`]: the name is not registered. [`Error::Call`] with
    /// [`CallError::Overloaded`](crate::CallError::Overloaded), or [`Error::Name`] with
    /// [`NameFailure::QueueFull`](tumen_actors::names::NameFailure::QueueFull): there is no room; [`Node::cast_name_within`]
    /// waits for it.
    pub fn cast_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<()> {
        self.name_client().cast((&Name::new(name)?).into(), message)
    }

    /// Like [`Node::cast_name`], but waits up to `within` for room. It does not wait for the handler. If the future is dropped
    /// before it completes, nothing was sent.
    ///
    /// # Errors
    /// As [`Node::cast_name`].
    pub async fn cast_name_within<M: Message>(
        &self,
        name: impl AsRef<[u8]>,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let name = Name::new(name)?;
        self.name_client().cast_within((&name).into(), message, within).await
    }
}

impl Admin<'_> {
    /// Moves a child to another node, if another one can run it. The child can hand data over
    /// ([`Child::on_handover`](crate::Child::on_handover)), and calls to it wait meanwhile. The method returns when the move is
    /// decided, before it is complete.
    ///
    /// # Errors
    /// There is no child with this name, or the directory of the name does not answer. A shard swaps places with another if the
    /// sets would be uneven, and its move is refused if that is impossible.
    pub async fn move_child(self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        if tumen_core::names::shards::parse(&name).is_some()
            && self.node.name_client().child_info(&name).is_some()
        {
            return match self.node.names().mover().swap_shard(&name).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(Error::failed(format!(
                    "the move of the shard {name} was ordered, but its name directory did not answer; see `tumen doctor`"
                ))),
                Err(why) => Err(Error::refused(format!("the shard {name} has not moved: {why}"))),
            };
        }

        self.node
            .names()
            .relocate(&name, self.node.config().call_deadline)
            .await
            .explained(self.node.runtime())?;
        // This node knows at least the version of the directory that answered.
        match self.node.name_client().child_info(&name) {
            Some(_) => Ok(()),
            None => Err(Error::NotFound(format!("there is no child {name}"))),
        }
    }

    /// Returns the names that have no child, but whose saved state or schedules the cluster keeps, sorted. The next child with
    /// such a name continues with them. [`Node::terminate_child`] deletes them, for that name or an owner above it. This is a
    /// local read.
    ///
    /// ```no_run
    /// # fn f(node: tumen::Node) {
    /// for state in node.admin().kept_states() {
    ///     println!("{}: {}", state.name, state.reason);
    /// }
    /// # }
    /// ```
    pub fn kept_states(&self) -> Vec<ChildState> {
        let table = self.node.names().table();
        let has_child = |name: &Name| table.claim(name).is_some_and(|claim| claim.child().is_some());

        let mut states = SortedMap::new();
        for (key, meta) in table.select_meta(saved::KEY_PREFIX.as_bytes(), usize::MAX) {
            if let Some(Saved { name, state, .. }) = Saved::decode(&key, &meta.value)
                && !state.is_empty()
                && !has_child(&name)
            {
                states.insert(name.clone(), ChildState::without_note(&name));
            }
        }
        for note in table.notes(Register::Suspended) {
            if table.has_state(&note.child) && !has_child(&note.child) {
                states.insert(note.child.clone(), ChildState::of(&note));
            }
        }
        states.into_values().collect()
    }

    /// Returns the children whose saved state or schedules were deleted by [`escalate`](crate::ChildSpec::escalate), or because
    /// another kind took their name, sorted. Health reports them until they are [dismissed](Self::dismiss_dropped_states). This is
    /// a local read.
    pub fn dropped_states(&self) -> Vec<ChildState> {
        self.node.names().table().notes(Register::Dropped).iter().map(ChildState::of).collect()
    }

    /// Empties the list of [dropped states](Self::dropped_states), which ends their report in health. It deletes no state.
    ///
    /// # Errors
    /// A directory does not answer. Repeat the call.
    pub async fn dismiss_dropped_states(&self) -> Result<()> {
        let dismissed = dismiss(self.node).await;
        audit::record_program_call(self.node.name(), "dismiss the dropped states", &dismissed);
        dismissed
    }
}

async fn dismiss(node: &Node) -> Result<()> {
    for note in node.names().table().notes(Register::Dropped) {
        node.names().remove_meta(&Register::Dropped.key_of(&note.child), node.config().call_deadline).await?;
    }
    Ok(())
}
