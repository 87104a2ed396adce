//! The moments at which a test that explores may strike. The runtime asks at each, and carries out the answer.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tumen_core::supervision::ActorName;

/// Chooses what goes wrong on one simulated node.
pub trait Explorer: Send + Sync {
    /// Name of the node.
    fn node(&self) -> Arc<str>;

    /// The application's code has reached a moment. `None`: it continues.
    fn choose(&self, moment: &CodeMoment<'_>) -> Option<Choice>;

    /// Returns whether this loss hits the work now.
    fn loses(&self, loss: Loss, actor: &str, work: &str) -> bool;

    /// Runs the last step of an attempt that was given up, at a later time.
    fn run_late(&self, actor: &str, work: &str, step: BoxFuture<'static, ()>);
}

/// A moment of a handler, hook, task or attempt. Its *steps* are the pieces between its `await`s.
pub struct CodeMoment<'a> {
    /// The actor.
    pub actor: &'a ActorName,
    /// What the actor runs, for people.
    pub work: &'a str,
    /// The number of the step that is about to run, from 1. `None`: the code has returned, and nobody has its result yet.
    pub step: Option<u32>,
    /// True if the code may be [dropped](Choice::Drop), or delayed for long.
    pub may_fail: bool,
}

/// What happens to the code. Code that has returned can only be dropped.
pub enum Choice {
    /// It ends here, as on a node that has lost its lease.
    Drop,
    /// Its step waits for this future, and then needs the lease as usual.
    Wait(BoxFuture<'static, ()>),
    /// The process freezes after the check of the lease. The step runs when this future has ended, whatever has happened meanwhile.
    Freeze(BoxFuture<'static, ()>),
}

/// Something that gets lost on its way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A call or a save times out, and has not arrived.
    Request,
    /// A call or a save times out, although it has succeeded.
    Reply,
    /// An attempt of an effect or a projection, or a scheduled run, is repeated, although it has succeeded.
    Success,
    /// An attempt of an effect or a projection is given up, while its next request is still on its way.
    Attempt,
}
