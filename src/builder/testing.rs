//! What tests change in a builder.

use std::any::Any;
use std::sync::Arc;

use tumen_core::cluster::deploys::stored_names::ProgramNames;

use super::simulation::Simulation;
use super::{Builder, Settings};
use crate::config::Config;
use crate::error::Result;
use crate::node::children::declarations;

/// # Tests
impl<C> Builder<C> {
    /// Removes a kind of entity, worker or child, so that a test can register a mock with the same `KIND`. The
    /// application's calls then reach the mock's methods with the same names. Singletons and shard sets of that kind
    /// stay declared. Requires the feature `testing`.
    ///
    /// [`Builder::start`] reports a kind that is not registered.
    ///
    /// ```
    /// # use tumen::prelude::*;
    /// # fn application(node: tumen::Builder) -> tumen::Builder { node }
    /// #[derive(Default)]
    /// struct FixedRates;
    ///
    /// #[tumen::worker("rates")]
    /// impl FixedRates {
    ///     fn cents_per_euro(&self, currency: String) -> u64 { 100 }
    /// }
    ///
    /// let setup = |node| application(node).without_kind("rates").register::<FixedRates>();
    /// ```
    #[doc(alias("mock", "stand-in"))]
    pub fn without_kind(mut self, kind: &str) -> Self {
        let count = self.count_kinds();
        self.kinds.retain(|worker| !worker.as_ref().is_ok_and(|worker| worker.name.as_str() == kind));
        self.children.kinds.retain(|child| !child.as_ref().is_ok_and(|child| child.kind.as_str() == kind));
        let was_entity = self.application.entities.remove(kind);
        if !was_entity && self.count_kinds() == count {
            let problem =
                format!("the kind {kind} can't be removed, because it is not registered; register it first");
            self.application.problems.push(problem);
        }

        self.application.types.retain(|owner| owner.name() != kind);
        let json = &mut self.application.json;
        json.routes.retain(|route| route.kind != kind);
        json.states.remove(kind);
        json.events.remove(kind);
        self.application
            .limited
            .retain(|(method, _)| method.rsplit_once('.').is_none_or(|(of, _)| of != kind));
        self
    }

    /// Hides the program's types from the cluster, for tumen's own tests of what happens to data that a version misreads.
    /// Call it after the registrations.
    #[doc(hidden)]
    pub fn without_recorded_types(mut self) -> Self {
        self.application.types.retain(|_| false);
        self
    }

    fn count_kinds(&self) -> usize {
        self.kinds.len() + self.children.kinds.len()
    }

    pub(crate) const fn running_handlers_twice(mut self, runs_twice: bool) -> Self {
        self.application.runs_handlers_twice = runs_twice;
        self
    }

    pub(crate) fn simulated(mut self, simulation: Simulation) -> Self {
        self.hooks.surroundings = Some(Box::new(|| simulation.into_surroundings()));
        self
    }

    /// Provides a resource that other nodes have too.
    pub(crate) fn sharing(mut self, resource: Arc<dyn Any + Send + Sync>) -> Self {
        self.application.providers.share(resource);
        self
    }
}

impl Builder {
    /// Makes it a caller node that declares nothing, so that no deploy has to wait for it.
    pub(crate) fn into_client(mut self) -> Self {
        self.children.declared.clear();
        self.caller(true)
    }

    /// Returns the names that its node would present to the cluster.
    pub(crate) fn into_names(mut self) -> Result<ProgramNames> {
        self.application.check()?;
        let removed = self.peek_config().map(|config| config.removed).unwrap_or_default();
        self.application.removed.extend(removed);
        let declared = declarations::checks::all(self.children.declared)?;
        Ok(self.application.types.trace(&declared, self.application.removed))
    }

    /// Returns the settings with which it would start, if they are valid.
    pub(crate) fn peek_config(&self) -> Option<Config> {
        let Settings { code, others } = &self.config;
        Config::resolve(std::iter::once(code).chain(others).cloned()).ok()
    }
}
