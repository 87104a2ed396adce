//! Starts children, looks them up, and sends messages to the holders of names.

mod local;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tumen_actors::call_chain;
use tumen_actors::caller::changes;
use tumen_actors::calls::call_durations::Outcome;
use tumen_actors::names::children::child::actor_name;
use tumen_actors::names::{NameEntry, NameFailure, NameHolder, Names, Recipient};
use tumen_actors::node::Runtime;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::task::boxed_in_place;
use tumen_actors::trace::{self, Step};
use tumen_actors::transport::Deadline;
use tumen_core::call_chain::{CallChain, child_label};
use tumen_core::names::children::declared::pause::Paused;
use tumen_core::names::children::shards;
use tumen_core::names::children::specification::Spec;
use tumen_core::names::{ChildStatus, Claim, FencingToken, Name, Owner, Specification};
use tumen_core::partitions::request::{CallError, MessageId, PublicCallError, Reply};
use tumen_core::supervision::{Case, Role, Trouble};
use tumen_core::wire::stable_hash;
use tumen_core::{Kind, NodeBoot};

use super::shards::ShardClient;
use crate::config::Config;
use crate::error::{Error, Result};
use crate::json::ReadArgs;
use crate::message::{AnyMessage, Message, MessageType};
use crate::node::membership::unavailability::{self, Explained};
use crate::node::workers::calls::{EncodedMessage, PreparedCall, ReplyBody, read_reply};
use crate::node::workers::cast_backpressure::wait_for_room;
use crate::node::workers::message_names::MessageSender;
use crate::node::workers::partition_client::PartitionClient;

/// A registered name and the actor that holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

/// A child (a supervised actor), which may or may not be running.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChildInfo {
    /// Name of the child.
    pub name: Name,
    /// Fencing token of the latest start. If the child was never started, this is the token with which its
    /// name was claimed.
    pub fence: FencingToken,
    /// The child's current status, with the node that runs the child.
    pub stage: ChildStatus,
    /// Specification of the child.
    pub spec: Arc<Spec>,
    /// Number of starts after the first one.
    pub restarts: u32,
    /// Public value of the name.
    pub value: Bytes,
}

/// A [`ChildInfo`] with the runtime's specification.
#[derive(Clone, Debug)]
pub(crate) struct KnownChild {
    pub(crate) name: Name,
    pub(crate) fence: FencingToken,
    pub(crate) stage: ChildStatus,
    pub(crate) spec: Arc<Specification>,
    pub(crate) restarts: u32,
    pub(crate) value: Bytes,
}

impl KnownChild {
    /// Converts the claim of a name, if a child holds it.
    pub(crate) fn of(names: &Names, name: Name, claim: Claim) -> Option<Self> {
        let Owner::Child(child) = claim.owner else { return None };
        if shards::is_guard(&child.spec) {
            return None;
        }

        let stage = child.status;
        let spec = child.spec;
        let restarts = child.restarts;
        let fence = names.table().token(&name, claim.number);
        Some(Self { name, fence, stage, spec, restarts, value: claim.value })
    }

    pub(crate) fn into_public(self) -> ChildInfo {
        let Self { name, fence, stage, spec, restarts, value } = self;
        ChildInfo { name, fence, stage, spec: Arc::new(spec.to_released()), restarts, value }
    }
}

/// The part of a node that reaches children and other named actors.
pub(crate) struct NameClient {
    partitions: PartitionClient,
    sender: Arc<MessageSender>,
    shards: Arc<ShardClient>,
    config: Arc<Config>,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the HTTP interface reads it"))]
    read_args: BTreeMap<Kind, ReadArgs>,
}

impl NameClient {
    pub(crate) const fn new(
        partitions: PartitionClient,
        sender: Arc<MessageSender>,
        shards: Arc<ShardClient>,
        config: Arc<Config>,
        read_args: BTreeMap<Kind, ReadArgs>,
    ) -> Self {
        Self { partitions, sender, shards, config, read_args }
    }

    /// Returns the function that reads the arguments of a kind of child, if this node can start it.
    #[cfg(feature = "http")]
    pub(crate) fn read_args(&self, kind: &Kind) -> Option<ReadArgs> {
        self.read_args.get(kind).copied()
    }

    /// Returns `None` if the child has started, and has already exited.
    pub(crate) async fn start(
        &self,
        name: &Name,
        spec: Specification,
        value: Bytes,
    ) -> Result<Option<Registration>> {
        let call_within = self.config.call_deadline;
        let start_within = self.config.start_deadline;
        let started = self.names().start_with_timeouts(name, spec, value, call_within, start_within).await;
        if matches!(started, Err(NameFailure::NoSuchKind { .. })) {
            unavailability::check_members(self.runtime())?;
        }
        let found = started.explained(self.runtime()).map_err(|error| self.explain_start(name, error))?;
        Ok(found.map(|found| registration(name.clone(), found)))
    }

    /// Names the missing labels in place of the timeout of a start, and a pause in place of a rejection.
    pub(crate) fn explain_start(&self, name: &Name, error: Error) -> Error {
        if matches!(error, Error::Name(NameFailure::StartTimeout))
            && let Some(child) = self.child_info(name)
            && let Some(reason) = self.names().missing_labels(&child.spec)
        {
            return Error::ChildWaits(format!(
                "the child {name} waits for a node: {reason}; it starts when one joins; terminate it if it should not run"
            ));
        }
        if matches!(error, Error::Name(NameFailure::Refused(_)))
            && Paused::read(self.names().table(), name).is_some()
        {
            return Error::invalid(format!(
                "the singleton {name} is paused; nothing changed; `tumen singletons resume {name}` starts it again"
            ));
        }
        error
    }

    /// Returns the child with this name.
    pub(crate) fn child_info(&self, name: &Name) -> Option<KnownChild> {
        KnownChild::of(self.names(), name.clone(), self.names().table().claim(name)?)
    }

    pub(crate) fn children_where(
        &self,
        prefix: &[u8],
        limit: usize,
        wanted: impl Fn(&Specification) -> bool,
    ) -> Vec<KnownChild> {
        let wanted =
            |_: &Name, standing: &NameEntry| standing.child().is_some_and(|child| wanted(&child.spec));
        let found = self.names().table().select(prefix, limit, wanted);
        found.into_iter().filter_map(|(name, claim)| KnownChild::of(self.names(), name, claim)).collect()
    }

    pub(crate) fn children_of(&self, owner: impl AsRef<[u8]>) -> Vec<Name> {
        let Ok(owner) = Name::new(owner) else { return Vec::new() };
        let table = self.names().table();
        table.forest(|forest| forest.children_of(&owner).iter().map(|it| it.record.name.clone()).collect())
    }

    pub(crate) fn call<M: Message>(
        &self,
        name: &Name,
        message: M,
        options: CallOptions,
    ) -> impl Future<Output = Result<M::Reply>> + Send {
        let options = self.partitions.declared(M::CALL_DEADLINE, options);
        let prepared = self.prepare(name.as_bytes(), &message);
        drop(message);
        self.call_prepared(name.into(), prepared, options).map(read_reply::<M::Reply>)
    }

    /// Encodes a call to the actor with this name, and counts it against the budget for queues.
    pub(crate) fn prepare(&self, receiver: &[u8], message: &dyn AnyMessage) -> PreparedCall {
        let mut encoded = EncodedMessage::new(&self.sender, message)?;
        self.sender
            .outgoing()
            .charge_body(&mut encoded.body, || stable_hash(receiver))
            .map_err(Error::from)?;
        Ok(encoded)
    }

    pub(crate) async fn call_prepared(
        &self,
        to: Recipient<'_>,
        prepared: PreparedCall,
        options: CallOptions,
    ) -> Result<ReplyBody> {
        let encoded = prepared.map_err(|error| *error)?;
        let mut options = encoded.options(options);
        self.partitions.inherit(&mut options)?;
        let encoding = encoded.encoding();
        let MessageType { name, only_reads, .. } = encoded.message_type;

        #[cfg(feature = "testing")]
        if self.names().explorer_sheds(to.name, encoded.id) {
            return Err(PublicCallError::Overloaded.into());
        }

        let reply = self.call_encoded(to, encoded.id, encoded.body, options).await?;
        if only_reads && reply.is_ok() {
            changes::withdraw_call(options.is_repeatable());
        }
        ReplyBody::new(reply, encoding, name)
    }

    pub(crate) fn call_encoded<'a>(
        &'a self,
        to: Recipient<'a>,
        id: MessageId,
        body: Bytes,
        mut options: CallOptions,
    ) -> BoxFuture<'a, Result<Reply>> {
        let call = move || async move {
            let deadline = Deadline::after(options.within);
            self.partitions.check_not_restoring()?;
            if options.idempotency_key.is_some() {
                return Err(Error::runtime_rejection(
                    "a child stores no idempotency keys, so the message was not sent; send it without a key",
                ));
            }

            let shard = match to.shard {
                Some(target) => self.shards.find_for_call(to.name, target, &mut options.within).await?,
                None => None,
            };
            let callers = callers_of(shard.as_ref().unwrap_or(to.name))?;
            changes::add_call(options.is_repeatable());
            let result = self.explain_result(to, self.names().call_for(callers, to, id, body, options).await);
            note_result(shard.as_ref().unwrap_or(to.name), &result, options.is_repeatable());
            self.partitions.runtime().router().durations().record_ended(outcome(&result), deadline);
            result
        };

        if !trace::is_enabled() {
            return boxed_in_place(call);
        }
        call_chain::traced(Step::Call, &child_label(to.name), None, call(), outcome)
    }

    #[inline]
    fn explain_result(&self, to: Recipient<'_>, result: Result<Reply, NameFailure>) -> Result<Reply> {
        match result {
            Ok(Ok(body)) => Ok(Ok(body)),
            Ok(Err(failure)) => self.explain(to, failure),
            Err(NameFailure::Call(failure)) => self.explain(to, failure.into()),
            Err(failure) => Err(call_error(failure)),
        }
    }

    /// Adds the state and the cause to the failure of a call whose child doesn't run.
    #[cold]
    fn explain(&self, Recipient { name, shard }: Recipient<'_>, failure: CallError) -> Result<Reply> {
        if let Some(target) = shard
            && matches!(failure, CallError::NotReady | CallError::NoPartition(_))
        {
            let reason = match self.shards.find(name, target)? {
                Some(shard) => self
                    .reason_not_running(&shard)
                    .unwrap_or_else(|| format!("the shard {shard} does not answer")),
                None => format!("the set of shards {name} is starting or resizing"),
            };
            return Err(self.shards.not_running(name, &reason));
        }

        self.check_cause(name, &failure)?;
        match failure {
            CallError::NoPartition(reason) => Err(Error::NotFound(match self.problem_of(name) {
                Some((Trouble::GivenUp, detail)) => format!("{reason}; the child is given up: {detail}"),
                _ => reason,
            })),
            CallError::NotReady => match self.reason_not_running(name) {
                Some(reason) => {
                    Err(Error::NotRunning(format!("{reason}; nothing changed; retry later").into()))
                }
                None => Ok(Err(failure)),
            },
            _ => Ok(Err(failure)),
        }
    }

    /// Returns the error of a message that has failed because of this node, and not because of its receiver.
    #[cold]
    fn check_cause(&self, name: &Name, failure: &CallError) -> Result<()> {
        if !matches!(failure, CallError::NoPartition(_)) {
            return unavailability::caused_by_arbiter(self.runtime(), failure.code()).map_or(Ok(()), Err);
        }
        if self.runtime().is_ending() || self.names().has_stopped() {
            return Err(Error::Stopped);
        }
        unavailability::check_name(self.runtime(), name)
    }

    /// Returns why a child has no instance that takes messages, as a sentence for people.
    pub(crate) fn reason_not_running(&self, name: &Name) -> Option<String> {
        let child = self.child_info(name)?;
        let stage = match &child.stage {
            ChildStatus::Running { .. } => return None,
            ChildStatus::Waiting => "waits for its next start".to_owned(),
            ChildStatus::Starting { node } => format!("is still starting on {}", node.node),
            ChildStatus::Stopping { node, .. } => format!("is still stopping on {}", node.node),
        };
        // A report names only some of the children that wait.
        if child.stage == ChildStatus::Waiting
            && let Some(reason) = self.names().missing_labels(&child.spec)
        {
            return Some(format!("{} {}: {reason}", actor_name(name, &child.spec), Trouble::WaitsForNode));
        }
        let state = self.problem_of(name).map_or(stage, |(problem, detail)| format!("{problem}: {detail}"));
        Some(format!("{} {state}", actor_name(name, &child.spec)))
    }

    /// Returns the problem that health reports for a child, with its details.
    pub(crate) fn problem_of(&self, name: &Name) -> Option<(Trouble, String)> {
        let name = name.to_string();
        let reports = self.partitions.runtime().health().actor_reports();
        let is_meant = |case: &&Case| {
            matches!(case.actor.role, Role::Child | Role::Singleton) && case.actor.name == name
        };
        let problems = reports.values().flat_map(|report| &report.kinds).filter(|it| !it.trouble.is_notice());
        let cases = problems.filter_map(|kind| Some((kind.trouble, kind.cases().find(is_meant)?)));
        // The problems of a previous instance are reported for a while. They sort before those that prevent a start.
        let (problem, case) = cases.max_by_key(|(problem, _)| *problem)?;
        Some((problem, case.detail.clone()))
    }

    pub(crate) fn cast<M: Message>(&self, to: Recipient<'_>, message: M) -> Result<()> {
        let encoded = EncodedMessage::new(&self.sender, &message)?;
        drop(message);
        self.cast_encoded(to, encoded.id, encoded.body, encoded.message_type)
    }

    pub(crate) async fn cast_within<M: Message>(
        &self,
        to: Recipient<'_>,
        message: M,
        within: Duration,
    ) -> Result<()> {
        let encoded = EncodedMessage::new(&self.sender, &message)?;
        drop(message);
        self.cast_when_capacity(to, encoded, within).await
    }

    async fn cast_when_capacity(
        &self,
        to: Recipient<'_>,
        encoded: EncodedMessage,
        within: Duration,
    ) -> Result<()> {
        let cast = || self.cast_encoded(to, encoded.id, encoded.body.clone(), encoded.message_type);
        let begin_wait = || self.runtime().wait_for_capacity(&child_label(&self.names().name_of(to)?));
        wait_for_room(within, cast, begin_wait).await
    }

    fn cast_encoded(
        &self,
        to: Recipient<'_>,
        id: MessageId,
        body: Bytes,
        message_type: MessageType,
    ) -> Result<()> {
        self.partitions.check_not_restoring()?;
        let mut options = self.partitions.call_options();
        options.idempotent |= message_type.is_idempotent;

        let cause = call_chain::cause();
        let (id, body) =
            if cause.is_empty() { (id, body) } else { self.runtime().router().with_chain(&cause, id, body) };
        let Err(body) = self.names().cast_directly(to, id, body, &options) else {
            changes::add();
            return Ok(());
        };

        if let Some(target) = to.shard {
            self.shards.find(to.name, target)?;
        }
        let sent = self.names().cast_to(to, id, body, options);
        if let Err(NameFailure::Call(failure)) = &sent {
            self.check_cause(to.name, &failure.clone().into())?;
        }
        sent.inspect(|()| changes::add()).map_err(call_error)
    }

    #[inline]
    const fn runtime(&self) -> &Runtime {
        self.partitions.runtime()
    }

    #[inline]
    fn names(&self) -> &Names {
        self.partitions.runtime().names()
    }
}

/// Notes a failed call for the handler that has made it.
#[inline]
fn note_result(name: &Name, result: &Result<Reply>, is_repeatable: bool) {
    let (code, is_unchanged) = match result {
        Ok(Ok(_)) => return,
        Ok(Err(error)) => (error.code(), !error.maybe_changed()),
        Err(error) => (error.code(), error.changed() == Some(false)),
    };
    if is_unchanged {
        changes::withdraw_call(is_repeatable);
    }

    let is_unseen = matches!(result, Ok(Err(error)) if error.maybe_unseen());
    changes::note_failed_call(code, is_unseen, || Some(child_label(name).to_string()));
}

fn outcome(result: &Result<Reply>) -> Outcome {
    match result {
        Ok(reply) => Outcome::of(reply.as_ref().err()),
        Err(error) if error.is_safe_to_retry() => Outcome::Unavailable,
        Err(_) => Outcome::Rejected,
    }
}

/// Converts the failure of a message to a name into the error that callers receive.
fn call_error(failure: NameFailure) -> Error {
    match failure {
        NameFailure::Call(PublicCallError::NoPartition(reason)) => Error::NotFound(reason),
        NameFailure::Call(failure) => failure.into(),
        other => Error::Name(other),
    }
}

#[inline]
pub(crate) fn registration(name: Name, found: NameHolder) -> Registration {
    let NameHolder { fence, holder, kind, value, .. } = found;
    Registration { name, fence, node: holder.node, actor: holder.actor, kind, value }
}

/// Returns the chain for a call to this child, or rejects the call if the child waits for it.
fn callers_of(name: &Name) -> Result<CallChain> {
    let mut callers = call_chain::current();
    callers.check_child(name)?;
    if !callers.is_empty() && changes::has_any() == Some(true) {
        callers.set_begun();
    }
    Ok(callers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_by_name_are_told_what_callers_by_key_are() {
        let name = Name::new("a").unwrap();
        assert!(matches!(call_error(CallError::Overloaded.into()), Error::Call(PublicCallError::Overloaded)));
        assert!(matches!(call_error(CallError::NoPartition("no".into()).into()), Error::NotFound(_)));
        let full = call_error(NameFailure::QueueFull(name));
        assert_eq!((full.code(), full.changed(), full.is_safe_to_retry()), ("queue_full", Some(false), true));
    }
}
