//! Names, children and singletons: lookups and requests of this node.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tumen_actors::names::{NameEntry, NameFailure};
use tumen_core::names::directory::Refused;
use tumen_core::names::{ChildStatus, Name, Owner, Spec};

use super::admin::Admin;
use super::handle::Node;
use super::knowledge::Explained;
use super::name_client::{ChildInfo, Registration, registration};
use crate::audit;
use crate::error::{Error, Result};
use crate::names::arguments::{keep_stored_args, rewrite};
use crate::names::{Child, ChildBalance, ChildRef, ChildSpec};
use crate::worker::Message;

/// Number of children in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChildCounts {
    /// Total number.
    pub children: usize,
    /// Number of running children.
    pub running: usize,
}

impl Node {
    /// Starts a child of the kind `C` under a name and waits until it runs. The cluster chooses the node. The child is
    /// always restarted when it ends; use [`Node::start_child_with`] for other policies. If several nodes start the same
    /// child, it runs only once.
    ///
    /// The reference takes hand-written messages. [`Self::spawn_child`] returns one with the child's methods.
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
    /// let billing = node.start_child::<Billing>("billing/eu", "EUR".into()).await?;
    /// let total = billing.call(node, Charge { cents: 250 }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::BadName`]: the name is invalid. [`Error::Name`]: the name is in use, no node can start the child, the start
    /// failed, or the child is not to run ([`NameFailure::Ignored`]). Nothing is tracked then. The start has to finish
    /// within [`Config::start_deadline`](crate::config::Config). After a [`NameFailure::StartTimeout`] the cluster still
    /// tries to start the child, as it does after [`Error::ChildWaits`].
    pub async fn start_child<C: Child>(&self, name: impl AsRef<[u8]>, args: C::Args) -> Result<ChildRef<C>> {
        self.start_child_with(name, args, ChildSpec::new()).await
    }

    /// Starts a child with a specification of its restart policy and placement.
    ///
    /// # Errors
    /// As [`Node::start_child`].
    pub async fn start_child_with<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
        spec: ChildSpec,
    ) -> Result<ChildRef<C>> {
        let name = Name::new(name)?;
        let (mut spec, value) = spec.of_child::<C>(&args)?;
        drop(args);
        keep_stored_args(self, &name, &mut spec, rewrite::<C>);
        self.name_client().start(&name, spec, value).await?;
        Ok(ChildRef::of(name))
    }

    /// Returns the child of the kind `C` with this name, and starts it if there is none. `args` is used for such a start only:
    /// a child that exists keeps its own arguments. For a child that this node knows, no request is sent.
    ///
    /// # Errors
    /// As [`Node::start_child`]. The name is in use only if an actor or a child of another kind holds it.
    pub async fn get_or_start_child<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildRef<C>> {
        let name = Name::new(name)?;
        let (spec, _) = ChildSpec::new().of_child::<C>(&args)?;
        drop(args);
        self.get_or_start(&name, spec).await?;
        Ok(ChildRef::of(name))
    }

    async fn get_or_start(&self, name: &Name, spec: Spec) -> Result<()> {
        let deadline = Instant::now() + self.config().start_deadline;
        loop {
            let spec = match self.name_client().child_info(name).filter(|child| child.spec.kind == spec.kind)
            {
                Some(child) if matches!(child.stage, ChildStatus::Running { .. }) => {
                    return Ok(());
                }
                // A start with the child's own specification waits until it runs.
                Some(child) if !matches!(child.stage, ChildStatus::Stopping { moves: false, .. }) => {
                    Spec::clone(&child.spec)
                }
                _ => spec.clone(),
            };

            let kind = spec.kind.clone();
            let started = self.name_client().start(name, spec, Bytes::new()).await;
            let is_taken =
                matches!(started, Err(Error::Name(NameFailure::Refused(Refused::AlreadyRegistered { .. }))));
            let is_foreign =
                self.names().table().claim(name).is_some_and(
                    |claim| !matches!(claim.owner, Owner::Child(child) if child.spec.kind == kind),
                );
            if !is_taken || is_foreign || Instant::now() >= deadline {
                return started.map(drop);
            }

            // Another node was faster, and this one learns of it in a moment.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Starts a singleton, which is a child that is always restarted. The method is the same as [`Node::start_child`] under
    /// a familiar name. Concurrent starts from any nodes result in one instance.
    ///
    /// # Errors
    /// As [`Node::start_child`].
    pub async fn start_singleton<C: Child>(
        &self,
        name: impl AsRef<[u8]>,
        args: C::Args,
    ) -> Result<ChildRef<C>> {
        let name = Name::new(name)?;
        let started = self.start_child(name.as_bytes(), args).await;
        audit::record_program_call(self.name(), &format!("start singleton {name}"), &started);
        started
    }

    /// Returns a reference to the child or singleton with this name. The method does not check that it exists. Calls wait
    /// while it moves.
    ///
    /// # Errors
    /// [`Error::BadName`]: the name is invalid.
    pub fn singleton<C: Child>(&self, name: impl AsRef<[u8]>) -> Result<ChildRef<C>> {
        ChildRef::named(name)
    }

    /// Terminates a child and waits until it has ended. Its saved state is deleted, and its name becomes free. A child that was
    /// given up is no longer reported in health.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(node: Node) -> Result<()> {
    /// node.terminate_child("import/7").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// There is no child with this name, or the directory of the name does not answer.
    pub async fn terminate_child(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        self.names().terminate(&name, self.config().call_deadline).await.explained(self.runtime())
    }

    /// Returns at most `limit` children whose names have this prefix, ordered by name. This is a local read: see
    /// [`Node::informed`].
    pub fn which_children(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Vec<ChildInfo> {
        self.name_client().children_where(prefix.as_ref(), limit, |_| true)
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
    /// [`Error::BadName`]: the name is invalid. [`Error::Name`] with [`NameFailure::NotVisible`]: a member did not confirm
    /// within [`Config::call_deadline`](crate::config::Config).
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
    /// [`Error::NotFound`]: the name is not registered. [`Error::Name`] with [`NameFailure::QueueFull`]: the queue of the
    /// name has reached its limit. [`Error::Name`] with [`NameFailure::Overtaken`]: the message could not be delivered, but
    /// later ones could. In these cases nothing changed. [`Error::Call`] contains a [`CallError`](crate::CallError), which
    /// says whether anything may have changed. A call that may have been carried out is repeated only if a second execution
    /// does no harm ([`Message::IDEMPOTENT`]). Such a repetition may arrive after later messages.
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
    /// [`CallError::Overloaded`](crate::CallError::Overloaded), or [`Error::Name`] with [`NameFailure::QueueFull`]: there
    /// is no room; [`Node::cast_name_within`] waits for it.
    pub fn cast_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<()> {
        self.name_client().cast(&Name::new(name)?, message)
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
        self.name_client().cast_within(&name, message, within).await
    }
}

impl Admin<'_> {
    /// Returns how the running children are spread over the nodes. This is a local read.
    pub fn child_balance(self) -> ChildBalance {
        self.node.balance_of_children()
    }

    /// Moves children from fuller nodes to emptier ones, 25 at a time and at most 100 a second, and waits until they run.
    /// Temporary children stay, and so do those with a placement of your own.
    ///
    /// # Errors
    /// A directory does not answer, or a moved child does not run again. Earlier moves stay.
    pub async fn rebalance_children(self) -> Result<ChildBalance> {
        let mut balance = self.child_balance();
        let moves_max = balance.moves_max();
        while balance.to_move > 0 && balance.moved < moves_max {
            let moved = balance.moved;
            balance = self.node.take_rebalance_step().await?;
            balance.moved += moved;
        }
        Ok(balance)
    }

    /// Moves a child to another node, if another one can run it. The child can hand data over ([`Child::on_handover`]), and
    /// calls to it wait meanwhile. The method returns when the move is decided, before it is complete.
    ///
    /// # Errors
    /// There is no child with this name, or the directory of the name does not answer.
    pub async fn move_child(self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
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
}
