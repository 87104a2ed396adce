//! The points at which an exploring test may inject a fault. The runtime consults the test's `Explorer` at each point,
//! and carries out its choice.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use tumen_core::entities::effects::EffectPolicy;
use tumen_core::supervision::ActorName;

/// Chooses what goes wrong on one simulated node.
pub trait Explorer: Send + Sync {
    /// Name of the node.
    fn node(&self) -> Arc<str>;

    /// The application's code has reached a moment. `None`: it continues.
    fn choose(&self, moment: &CodeMoment<'_>) -> Option<Choice>;

    /// Returns whether this loss hits the work now.
    fn loses(&self, loss: Loss, actor: &str, work: &str) -> bool;

    /// The first attempt of an effect with a result handler begins. Returns how the effect fails permanently, if it does.
    fn begin_effect(&self, entity: &str, effect: &str, policy: &EffectPolicy) -> Option<FinalFailure>;

    /// Runs the last step of an abandoned attempt at a later time.
    fn run_late(&self, actor: &str, work: &str, step: BoxFuture<'static, ()>);
}

/// A moment of a handler, hook, task or attempt. Its *steps* are the pieces between its `await`s.
pub struct CodeMoment<'a> {
    /// The actor.
    pub actor: &'a ActorName,
    /// A readable description of what the actor runs.
    pub work: &'a str,
    /// The number of the step that is about to run, from 1. `None`: the code has returned, and nobody has its result yet.
    pub step: Option<u32>,
    /// True if the code may be [dropped](Choice::Drop), or delayed for long.
    pub may_fail: bool,
    /// The explorer's own notes about this run of the code. They are dropped with the run.
    pub notes: &'a OnceLock<Arc<dyn Any + Send + Sync>>,
}

/// What happens to the code. Code that has returned can only be dropped.
pub enum Choice {
    /// The code is aborted here, as on a node that has lost its lease.
    Drop,
    /// Its step waits for this future, and then needs the lease as usual.
    Wait(BoxFuture<'static, ()>),
    /// The process freezes after the lease check. The step runs once this future has completed, whatever has happened
    /// in the meantime.
    Freeze(BoxFuture<'static, ()>),
}

/// Something that gets lost in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A call times out, and has not arrived.
    Request,
    /// A call is shed, because its receiver is overloaded.
    Overload,
    /// A save times out, and has not arrived.
    Save,
    /// A call or a save times out, although it has succeeded.
    Reply,
    /// An attempt of an effect or a projection, or a scheduled run, runs again although it has succeeded.
    Success,
    /// An attempt of an effect or a projection is abandoned while its next request is still in flight.
    Attempt,
}

/// The ways in which an effect can fail permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalFailure {
    /// The other system rejects the first attempt.
    Rejected,
    /// All attempts time out, and none has arrived.
    NotArrived,
    /// All attempts time out, although the other system has acted.
    Unanswered,
}
