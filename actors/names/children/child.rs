//! Kinds of children as the runtime sees them: their factories, their policies, and the objects that the factories make.

mod actor;
mod control;
mod offers;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_core::ids::{Kind, NodeBoot};
use tumen_core::names::children::jobs::{self, JobForm};
use tumen_core::names::{FencingToken, Name, Specification};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::{ActorName, Restart, Supervision};

pub(crate) use self::actor::{Arrival, ChildActor, ChildExit, ChildInbox, ChildMsg};
pub(crate) use self::control::{ChildControl, InstanceOutcome, NodeDeadline};
use crate::calls::body::Input;
use crate::calls::kept_reply::KeptReply;
use crate::calls::worker::FunctionIndex;
use crate::supervision::jobs::JobInstance;
use crate::supervision::{Failure, StopSignal};
use crate::tasks::Tasks;

/// The default timeout for the start of a child.
pub const START_WITHIN: Duration = Supervision::new().start_limit();
/// The default time that a stopping child gets to finish its running handler. Each stop hook gets the same
/// time again.
pub const STOP_WITHIN: Duration = Supervision::new().stop_limit();

/// Name of a child in logs, metrics and health. A singleton is a child that is always restarted.
pub fn actor_name(name: &Name, spec: &Specification) -> ActorName {
    match spec.restart {
        Restart::Permanent => ActorName::singleton(&spec.kind, name),
        Restart::Transient | Restart::Temporary => ActorName::child(&spec.kind, name),
    }
}

/// Name, node and fencing token of a running child.
#[derive(Clone, Debug)]
pub struct ChildStartInfo {
    /// Name of the child.
    pub name: Name,
    /// The sequence number of this start in the child's directory.
    pub number: FencingToken,
    /// The fencing token of this start. It is set before the factory runs.
    pub fence: FencingToken,
    /// Boot of the node on which it runs.
    pub node: NodeBoot,
    /// The number of the child's actor on that boot.
    pub actor: u64,
    /// Arguments of the child.
    pub args: Bytes,
    /// Data that the last instance handed over; empty if there is none.
    pub handover_state: Bytes,
    /// Raised when the instance is to stop.
    pub stop_signal: StopSignal,
    /// The linked tasks of the instance.
    pub tasks: Tasks,
    /// Set if the instance runs a job.
    pub job: Option<JobInstance>,
}

/// The runtime's view of a running child: bytes in, bytes out.
pub trait ChildHost: Send + 'static {
    /// Handles one message completely. The runtime never runs two handlers of a child at the same time.
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply>;

    /// As [`Self::handle`], for a message that may be plain. The reply to a cast may have no body.
    fn handle_input<'a>(
        &'a mut self,
        message: MessageId,
        input: Input<'a>,
        is_cast: bool,
    ) -> BoxFuture<'a, Reply> {
        let _ = is_cast;
        self.handle(message, input.into_bytes())
    }

    /// Returns the handler of a message if it never waits, and so can run without a future.
    fn function_of(&self, message: MessageId) -> Option<FunctionIndex> {
        let _ = message;
        None
    }

    /// Runs a handler that [`Self::function_of`] has returned.
    fn call_function(&mut self, function: FunctionIndex, input: Input<'_>, is_cast: bool) -> Reply {
        let _ = (function, input, is_cast);
        Err(CallError::NotReady)
    }

    /// Returns the reply that the last handler has kept for later. If there is one, the handler's error is ignored.
    fn take_kept_reply(&mut self) -> Option<Arc<KeptReply>> {
        None
    }

    /// Returns the work that the last handler still has to do after its reply. The next message waits for that work.
    fn remaining_work(&mut self) -> Option<BoxFuture<'_, ()>> {
        None
    }

    /// Returns `Some` if the child wants to exit after the last message: `Ok` for a normal exit, or `Err` with the
    /// reason for a failure.
    fn exit_request(&mut self) -> Option<Result<(), Failure>> {
        None
    }

    /// Called once the start has succeeded. `waker` makes the actor read [`Self::next_timer`] again.
    fn handle_started(&mut self, waker: Waker) {
        drop(waker);
    }

    /// Time at which the child's first timer is due.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// The concurrency limit that is declared for the first timer's method.
    fn limit_of_next_timer(&self) -> Option<&'static str> {
        None
    }

    /// Name of the first timer. `None` for the run of a schedule, which its driver counts.
    fn name_of_next_timer(&self) -> Option<Arc<str>> {
        None
    }

    /// Runs the handler of the first timer.
    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        Box::pin(async { Ok(Bytes::new()) })
    }

    /// Returns whether [`Self::exit_request`] would return a request now. Only a child with functions needs this.
    fn has_exit_request(&self) -> bool {
        false
    }

    /// Returns whether the last handler has requested a normal exit. [`Self::stop`] then runs before the handler's
    /// reply is sent.
    fn wants_to_stop(&self) -> bool {
        false
    }

    /// Called when the child moves. The next instance receives the returned data.
    fn hand_over(&mut self) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async { None })
    }

    /// Called when the child stops gracefully.
    fn stop(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

/// Reason why a factory made no child.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FactoryError {
    /// The child should not run. Nothing is recorded.
    Ignored,
    /// The factory failed, for this reason.
    Failed(String),
    /// The factory has passed on a rejection by tumen, which may not recur on a later attempt.
    Rejected(String),
}

/// Factory for the children of one kind.
pub type ChildFactory =
    Arc<dyn Fn(ChildStartInfo) -> BoxFuture<'static, Result<Box<dyn ChildHost>, FactoryError>> + Send + Sync>;

/// The factories of a node, by kind of child.
#[derive(Clone, Default)]
pub struct ChildKinds {
    kinds: Arc<BTreeMap<Kind, ChildFactory>>,
    policies: Arc<BTreeMap<Kind, Supervision>>,
    jobs: Arc<BTreeMap<Kind, JobKind>>,
}

/// What the runtime has to know about a kind whose children run a job.
#[derive(Clone, Copy, Debug)]
pub struct JobKind {
    /// The form in which this node declares the job.
    pub form: JobForm,
    /// Time for the function to return after the stop signal.
    pub stop_within: Duration,
}

/// A kind of child is registered twice. The node doesn't start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("child kind {0} is registered twice: rename one of them")]
pub struct ChildTwice(pub Kind);

impl ChildKinds {
    /// Creates the list of these kinds.
    ///
    /// # Errors
    /// A kind is registered twice.
    pub fn new(kinds: Vec<(Kind, ChildFactory)>) -> Result<Self, ChildTwice> {
        let mut by_kind = BTreeMap::new();
        for (kind, factory) in kinds {
            if by_kind.insert(kind.clone(), factory).is_some() {
                return Err(ChildTwice(kind));
            }
        }
        Ok(Self { kinds: Arc::new(by_kind), policies: Arc::default(), jobs: Arc::default() })
    }

    /// Sets the policies of kinds. The others have the default.
    #[must_use]
    pub fn with_policies(self, policies: BTreeMap<Kind, Supervision>) -> Self {
        Self { policies: Arc::new(policies), ..self }
    }

    /// Sets the kinds that run jobs.
    #[must_use]
    pub fn with_jobs(self, jobs: BTreeMap<Kind, JobKind>) -> Self {
        Self { jobs: Arc::new(jobs), ..self }
    }

    /// The policy of a kind.
    pub fn policy(&self, kind: &Kind) -> Supervision {
        self.policies.get(kind).copied().unwrap_or_default()
    }

    /// The kinds, sorted.
    pub fn iter(&self) -> impl Iterator<Item = &Kind> {
        self.kinds.keys()
    }

    pub(crate) fn job(&self, kind: &Kind) -> Option<JobKind> {
        self.jobs.get(kind).copied()
    }

    /// Returns the factory for a child. All forms of a job have the same kind, and a child of another form must not run
    /// this node's function: the four shards of a previous deploy would run a singleton four times.
    pub(crate) fn factory_of(&self, kind: &Kind, child: &Name) -> Option<ChildFactory> {
        if self.job(kind).is_some_and(|job| !jobs::is_instance(child, kind, job.form)) {
            return None;
        }
        self.kinds.get(kind).cloned()
    }
}

impl fmt::Debug for ChildKinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
