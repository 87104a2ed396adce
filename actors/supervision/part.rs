//! The tasks and actors that are linked below an instance.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ractor::ActorCell;

use super::supervised_instance::Instance;

/// Code that runs alongside an actor's handlers, and stops with the actor.
#[derive(Clone, Debug)]
pub enum Part {
    /// A linked task.
    Task {
        /// Its name.
        name: Arc<str>,
        /// Id of the entity that has spawned it, if the actor runs entities.
        entity: Option<Arc<str>>,
    },
    /// A ractor actor, with those that are linked below it.
    Linked(NamedCell),
}

/// A linked ractor actor.
#[derive(Clone, Debug)]
pub struct NamedCell {
    pub(crate) name: Arc<str>,
    pub(crate) cell: ActorCell,
}

/// The place of a part in the tree.
pub(super) struct Link {
    pub(super) parent: Arc<Instance>,
    pub(super) part: Part,
    /// True if it outlives its parent.
    pub(super) is_detached: AtomicBool,
}
