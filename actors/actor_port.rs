//! A stable address for one of tumen's own actors. An `ActorRef` becomes useless when its actor restarts, but a port
//! always points to the current instance.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use ractor::{ActorRef, Message};

/// The address of an actor that may be restarted. It belongs to the node, not to the actor. Cheap to clone.
pub struct ActorPort<M: Message> {
    current: Arc<ArcSwapOption<ActorRef<M>>>,
}

impl<M: Message> ActorPort<M> {
    /// Sends all further messages to this instance of the actor.
    pub fn attach(&self, actor: ActorRef<M>) {
        self.current.store(Some(Arc::new(actor)));
    }

    /// Returns the current instance of the actor, if one runs.
    pub fn current(&self) -> Option<ActorRef<M>> {
        self.current.load().as_ref().map(|actor| ActorRef::clone(actor))
    }

    /// Sends a message. Returns false, and drops the message, while no instance of the actor runs. The code that restarts
    /// the actor passes it the current state.
    pub fn cast(&self, message: M) -> bool {
        self.current.load().as_ref().is_some_and(|actor| actor.cast(message).is_ok())
    }
}

impl<M: Message> Clone for ActorPort<M> {
    fn clone(&self) -> Self {
        Self { current: Arc::clone(&self.current) }
    }
}

impl<M: Message> Default for ActorPort<M> {
    fn default() -> Self {
        Self { current: Arc::new(ArcSwapOption::empty()) }
    }
}

impl<M: Message> fmt::Debug for ActorPort<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActorPort").field("reachable", &self.current.load().is_some()).finish()
    }
}
