//! The application's strategies and placements. They run inside the node's own actors, whose crashes would shut the
//! node down.

use std::panic::resume_unwind;
use std::sync::{Arc, OnceLock};

use tumen_actors::supervision::{ActorTracker, Panic, catch_panic};
use tumen_core::assignment::{AssignError, Layout, Problem, Strategy};
use tumen_core::cluster::membership::labels::NodeTraits;
use tumen_core::names::children::placement::{Placement, PlacementRequest};
use tumen_core::supervision::{ActorName, Role};

/// Wraps the functions of a node that has not started yet. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct CallbackGuard(Arc<OnceLock<ActorTracker>>);

struct Guarded<T: ?Sized> {
    guard: CallbackGuard,
    actor: ActorName,
    callback: Arc<T>,
}

impl CallbackGuard {
    pub(crate) fn strategy(&self, callback: Arc<dyn Strategy>) -> Arc<dyn Strategy> {
        let actor = ActorName::new(Role::Callback, "strategy", callback.name());
        Arc::new(Guarded { guard: self.clone(), actor, callback })
    }

    pub(crate) fn placement(&self, name: &str, callback: Arc<dyn Placement>) -> Arc<dyn Placement> {
        let actor = ActorName::new(Role::Callback, "placement", name);
        Arc::new(Guarded { guard: self.clone(), actor, callback })
    }

    /// From now on, health names the functions that panic or block.
    pub(crate) fn report_to(&self, actor_tracker: &ActorTracker) {
        self.0.get_or_init(|| actor_tracker.clone());
    }

    fn call<T>(&self, actor: &ActorName, function: impl FnOnce() -> T) -> Result<T, Panic> {
        match self.0.get() {
            Some(actor_tracker) => actor_tracker.call(actor, function),
            None => catch_panic(function),
        }
    }
}

impl Strategy for Guarded<dyn Strategy> {
    fn name(&self) -> &str {
        &self.actor.name
    }

    fn assign(&self, problem: &Problem<'_>) -> Result<Layout, AssignError> {
        let assigned = self.guard.call(&self.actor, || self.callback.assign(problem));
        assigned.map_err(|err| AssignError::Refused(format!("it panicked: {err}")))?
    }
}

impl Placement for Guarded<dyn Placement> {
    fn pick_by_traits(&self, request: &PlacementRequest<'_>, traits: &[&NodeTraits]) -> Option<usize> {
        // The registry of placements turns the panic into the error of the child's start.
        self.guard
            .call(&self.actor, || self.callback.pick_by_traits(request, traits))
            .unwrap_or_else(|Panic(reason)| resume_unwind(Box::new(reason)))
    }
}
