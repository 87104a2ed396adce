//! Names, children and singletons: lookups and requests of this node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::call_chain;
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::names::{NameEntry, NameFailure, NameHolder, Names};
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::trace::{self, Step};
use tumen_core::call_chain::{CHAINED, child_label};
use tumen_core::names::directory::Refused;
use tumen_core::names::{ChildStatus, Claim, FencingToken, Name, Owner, Spec};
use tumen_core::partitions::request::{BODY_LEN_MAX, CallError, MessageId, Reply};
use tumen_core::{Kind, NodeBoot};

use super::admin::Admin;
use super::calls::{EncodedMessage, with_idempotence};
use super::handle::Node;
use crate::audit;
use crate::error::{Error, Result};
use crate::names::{Child, ChildRef, ChildSpec};
use crate::worker::Message;

/// A registered name and its holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    /// The name.
    pub name: Name,
    /// Fencing token. Each claim, and each start of a child, has a larger one.
    pub fence: FencingToken,
    /// Node and boot on which the holder runs.
    pub node: NodeBoot,
    /// Number of the actor. It is unique for this boot of the node.
    pub actor: u64,
    /// Kind, if the holder is a child.
    pub kind: Option<Kind>,
    /// Public value of the name.
    pub value: Bytes,
}

/// A supervised child, which may be running or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChildInfo {
    /// Name of the child.
    pub name: Name,
    /// Fencing token of the newest start. If the child was never started, it is that of its claim.
    pub fence: FencingToken,
    /// Present stage, with the node that runs the child.
    pub stage: ChildStatus,
    /// Specification of the child.
    pub spec: Arc<Spec>,
    /// Number of starts after the first one.
    pub restarts: u32,
    /// Public value of the name.
    pub value: Bytes,
}

/// Number of children in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChildCounts {
    /// Total number.
    pub children: usize,
    /// Number of running children.
    pub running: usize,
}

impl ChildInfo {
    /// Converts the claim of a name, if a child holds it.
    pub(crate) fn of((name, claim): (Name, Claim)) -> Option<Self> {
        let Owner::Child(child) = claim.owner else { return None };
        let stage = child.status;
        let spec = child.spec;
        let restarts = child.restarts;
        Some(Self { name, fence: claim.number, stage, spec, restarts, value: claim.value })
    }
}

impl Node {
    pub(crate) fn names(&self) -> &Names {
        self.runtime().names()
    }

    /// Starts a child of the kind `C` under a name and waits until it runs. The cluster chooses the node. The child is
    /// always restarted when it ends; use [`Node::start_child_with`] for other policies. If several nodes start the same
    /// child, it runs only once.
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
    /// tries to start the child.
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
        let (spec, value) = spec.of_child::<C>(&args)?;
        drop(args);
        self.start_named(&name, spec, value).await?;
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
        let deadline = Instant::now() + self.config().start_deadline;
        loop {
            let spec = match self.child_info(&name).filter(|child| child.spec.kind == spec.kind) {
                Some(child) if matches!(child.stage, ChildStatus::Running { .. }) => {
                    return Ok(ChildRef::of(name));
                }
                // A start with the child's own specification waits until it runs.
                Some(child) if !matches!(child.stage, ChildStatus::Stopping { moves: false, .. }) => {
                    Spec::clone(&child.spec)
                }
                _ => spec.clone(),
            };
            let kind = spec.kind.clone();
            let started = self.start_named(&name, spec, Bytes::new()).await;
            let is_taken =
                matches!(started, Err(Error::Name(NameFailure::Refused(Refused::AlreadyRegistered { .. }))));
            let is_foreign =
                self.names().table().claim(&name).is_some_and(
                    |claim| !matches!(claim.owner, Owner::Child(child) if child.spec.kind == kind),
                );
            if !is_taken || is_foreign || Instant::now() >= deadline {
                return started.map(|_| ChildRef::of(name));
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

    pub(crate) async fn start_named(&self, name: &Name, spec: Spec, value: Bytes) -> Result<Registration> {
        let config = self.config();
        let call_within = config.call_deadline;
        let start_within = config.start_deadline;
        let found = self.names().start_with_timeouts(name, spec, value, call_within, start_within).await?;
        Ok(registration(name.clone(), found))
    }

    /// Terminates a child and waits until it has ended. It is not restarted, and its name becomes free. A child that was
    /// given up is no longer reported in health.
    ///
    /// # Errors
    /// There is no child with this name, or the directory of the name does not answer.
    pub async fn terminate_child(&self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        Ok(self.names().terminate(&name, self.config().call_deadline).await?)
    }

    /// Returns at most `limit` children whose names have this prefix, ordered by name. This is a local read.
    pub fn which_children(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Vec<ChildInfo> {
        self.children_where(prefix.as_ref(), limit, |_| true)
    }

    pub(crate) fn children_where(
        &self,
        prefix: &[u8],
        limit: usize,
        wanted: impl Fn(&Spec) -> bool,
    ) -> Vec<ChildInfo> {
        let wanted =
            |_: &Name, standing: &NameEntry| standing.child().is_some_and(|child| wanted(&child.spec));
        let found = self.names().table().select(prefix, limit, wanted);
        found.into_iter().filter_map(ChildInfo::of).collect()
    }

    /// Returns the child with this name.
    pub(crate) fn child_info(&self, name: &Name) -> Option<ChildInfo> {
        ChildInfo::of((name.clone(), self.names().table().claim(name)?))
    }

    /// Returns the number of children in the cluster. This is a local read.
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
    /// nodes that are no longer members.
    pub fn lookup(&self, name: impl AsRef<[u8]>) -> Option<Registration> {
        self.names().table().lookup_with(name.as_ref(), |name, found| registration(name.clone(), found))
    }

    /// Returns at most `limit` names that have this prefix and a holder, ordered by name. This is a local read.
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
    /// # Errors
    /// [`Error::NotFound`]: the name is not registered. [`Error::Name`] with [`NameFailure::QueueFull`]: the queue of the
    /// name has reached its limit. [`Error::Name`] with [`NameFailure::Overtaken`]: the message could not be delivered, but
    /// later ones could. In these cases nothing changed. [`Error::Call`] contains a [`CallError`], which says whether
    /// anything may have changed. A call that may have been carried out is repeated only if a second execution does no harm
    /// ([`Message::IDEMPOTENT`]). Such a repetition may arrive after later messages.
    pub async fn call_name<M: Message>(&self, name: impl AsRef<[u8]>, message: M) -> Result<M::Reply> {
        let name = Name::new(name)?;
        self.call_named(&name, message, self.call_options()).await
    }

    pub(crate) async fn call_named<M: Message>(
        &self,
        name: &Name,
        message: M,
        options: CallOptions,
    ) -> Result<M::Reply> {
        let encoded = EncodedMessage::new(self, &message)?;
        drop(message);
        let options = with_idempotence::<M>(options);
        let encoding = encoded.encoding();
        let call = |id, body| self.call_name_encoded(name, id, body, options);
        let reply = encoded.send_with(self, call, |result| result.as_ref().ok()?.as_ref().err()).await?;
        EncodedMessage::reply(encoding, reply).decode::<M>()
    }

    pub(crate) fn call_name_encoded<'a>(
        &'a self,
        name: &'a Name,
        id: MessageId,
        body: Bytes,
        options: CallOptions,
    ) -> BoxFuture<'a, Result<Reply>> {
        fn outcome(result: &Result<Reply>) -> Outcome {
            match result {
                Ok(reply) => Outcome::of(reply.as_ref().err()),
                Err(Error::Name(NameFailure::QueueFull(_))) => Outcome::Unavailable,
                Err(_) => Outcome::Rejected,
            }
        }
        let call = async move {
            let begun = Instant::now();
            self.partition_client().check_not_restoring()?;
            if options.idempotency_key.is_some() {
                return Err(Error::refused(
                    "a child stores no idempotency keys, so the message was not sent; send it without a key",
                ));
            }
            let (id, body) = self.with_call_chain(name, id, body)?;
            let result = match self.names().call_with(name, id, body, options).await {
                Ok(body) => Ok(Ok(body)),
                Err(NameFailure::Call(failure)) if !matches!(failure, CallError::NoPartition(_)) => {
                    Ok(Err(failure))
                }
                Err(failure) => Err(call_error(failure)),
            };
            self.runtime().router().durations().record(outcome(&result), begun.elapsed());
            result
        };
        if !trace::is_enabled() {
            return Box::pin(call);
        }
        call_chain::traced(Step::Call, &child_label(name), None, call, outcome)
    }

    /// Rejects a call to a child that waits for it. Any other call from a handler gets its chain, if there is room for it.
    fn with_call_chain(&self, name: &Name, id: MessageId, body: Bytes) -> Result<(MessageId, Bytes)> {
        let callers = call_chain::current();
        if !callers.is_empty() {
            callers.check(&child_label(name))?;
            let chained = callers.wrap(id, &body);
            if self.runtime().router().routing_table().all_read_call_chains() && chained.len() <= BODY_LEN_MAX
            {
                return Ok((CHAINED, chained));
            }
        }
        Ok((id, body))
    }
}

impl Admin<'_> {
    /// Moves a child to another node, if another one can run it. The child can hand data over ([`Child::on_handover`]), and
    /// calls to it wait meanwhile. The method returns when the move is decided, before it is complete.
    ///
    /// # Errors
    /// There is no child with this name, or the directory of the name does not answer.
    pub async fn move_child(self, name: impl AsRef<[u8]>) -> Result<()> {
        let name = Name::new(name)?;
        self.node.names().relocate(&name, self.node.config().call_deadline).await?;
        // This node knows at least the version of the directory that answered.
        match self.node.child_info(&name) {
            Some(_) => Ok(()),
            None => Err(Error::NotFound(format!("there is no child {name}"))),
        }
    }
}

/// Converts the failure of a message to a name into the error that callers receive.
pub(super) fn call_error(failure: NameFailure) -> Error {
    match failure {
        NameFailure::Call(CallError::NoPartition(why)) => Error::NotFound(why),
        NameFailure::Call(failure) => failure.into(),
        other => Error::Name(other),
    }
}

#[inline]
fn registration(name: Name, found: NameHolder) -> Registration {
    let NameHolder { number, holder, kind, value } = found;
    Registration { name, fence: number, node: holder.node, actor: holder.actor, kind, value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_by_name_are_told_what_callers_by_key_are() {
        let name = Name::new("a").unwrap();
        assert!(matches!(call_error(CallError::Overloaded.into()), Error::Call(CallError::Overloaded)));
        assert!(matches!(call_error(CallError::NoPartition("no".into()).into()), Error::NotFound(_)));
        let full = call_error(NameFailure::QueueFull(name));
        assert_eq!((full.code(), full.changed(), full.is_safe_to_retry()), ("queue_full", Some(false), true));
    }
}
