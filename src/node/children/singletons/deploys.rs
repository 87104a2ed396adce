//! Gives a singleton the [name](tumen_core::names::children::declaration) that the members agree on.
//!
//! Every declaring node takes these steps. Each follows from the directories alone, so any node can continue after a crash.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tumen_actors::maintenance_timer;
use tumen_actors::names::{NameFailure, NameTable};
use tumen_core::names::children::declaration::{self, Heir};
use tumen_core::names::children::schedules;
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{Name, directory_of};

use super::REVIEW_EVERY;
use crate::node::children::declarations::{Declarations, Singleton};
use crate::node::handle::Node;

/// Interval at which an ending instance is checked.
const CHECK_END_EVERY: Duration = Duration::from_millis(10);

pub(super) struct Deploys<'a> {
    node: &'a Node,
    table: &'a NameTable,
    declarations: &'a Declarations,
    singleton: &'a Singleton,
}

impl<'a> Deploys<'a> {
    pub(super) fn new(node: &'a Node, singleton: &'a Singleton) -> Self {
        Self { node, table: node.names().table(), declarations: &node.inquiries().declarations, singleton }
    }

    /// Returns once the singleton exists under no other name. Until then, this node's messages go to that name.
    pub(super) async fn take_over(&self) {
        let name = &self.singleton.name;
        let aliases = self.node.names().aliases();
        loop {
            let others = self.other_names();
            if let Some(running) = others.iter().find(|other| self.has_child(other)) {
                aliases.set(name, Some(running));
            }

            match self.try_take_over().await {
                Ok(true) => return aliases.set(name, None),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(%name, %error, "directory of a singleton did not respond, retrying");
                }
            }
            maintenance_timer::pause(REVIEW_EVERY).await;
        }
    }

    async fn try_take_over(&self) -> Result<bool, NameFailure> {
        let Singleton { name, spec, .. } = self.singleton;
        self.node.names().catch_up(directory_of(name), self.node.config().call_deadline).await?;
        let version = self.table.meta(&declaration::key_of(name)).map(|meta| meta.number);
        let others = self.other_names();
        if !self.is_renamed() && (others.is_empty() || self.table.claim(name).is_some()) {
            return Ok(true);
        }

        for other in &others {
            self.node.names().catch_up(directory_of(other), self.node.config().call_deadline).await?;
            if !self.may_retire(other).await {
                return Ok(false);
            }
        }
        // A directory that has just answered may know a further name.
        if self.other_names() != others {
            return Ok(false);
        }
        for other in &others {
            self.retire(other, false).await?;
        }

        let heir = Heir {
            name: name.clone(),
            spec: Arc::new(spec.clone()),
            from: self.node.id().clone(),
            version,
            last_token: others
                .iter()
                .map(|it| self.table.last_token(directory_of(it)))
                .max()
                .unwrap_or_default(),
            schedules: others
                .iter()
                .find_map(|it| self.table.meta(&schedules::key_of(it)))
                .map(|meta| meta.value),
            state: others.iter().find_map(|it| self.table.saved_state(it)),
        };
        self.send(Request::Inherit(Box::new(heir))).await?;
        if !self.has_child(name) || self.is_renamed() {
            return Ok(false);
        }

        for other in &others {
            self.retire(other, true).await?;
        }
        Ok(true)
    }

    /// Reviews the singleton for as long as it exists. `is_outdated` is true if it has other arguments than this
    /// node's.
    pub(super) async fn follow(&self, is_outdated: &mut bool) -> Infallible {
        let Singleton { name, spec, .. } = self.singleton;
        loop {
            if let Some(child) = self.node.name_client().child_info(name) {
                let differs = !is_same_child(&child.spec, spec);
                if differs && !*is_outdated {
                    tracing::info!(%name, "singleton runs with other arguments than this node declares, until all nodes that declare it agree");
                }
                *is_outdated = differs;

                if let Err(error) = self.review().await {
                    tracing::debug!(%name, %error, "singleton not brought up to date, retrying");
                }
            }
            maintenance_timer::pause(REVIEW_EVERY).await;
        }
    }

    async fn review(&self) -> Result<(), NameFailure> {
        let name = &self.singleton.name;
        if self.is_restoring() {
            return Ok(());
        }
        if self.table.declaration(name).is_none() {
            self.send(Request::Declare { name: name.clone() }).await?;
        }

        for other in self.other_names() {
            // This name runs already and inherits nothing, so an operator has to choose between the two states.
            if self.has_child(&other) && self.table.saved_state(&other).is_some() {
                continue;
            }
            if !self.is_retired(&other) && self.may_retire(&other).await && !self.is_renamed() {
                self.retire(&other, true).await?;
            }
        }
        Ok(())
    }

    /// Waits for the end of an unfinished restore. Returns whether there was one.
    pub(super) async fn wait_for_restore(&self) -> bool {
        let was_restoring = self.is_restoring();
        while self.is_restoring() {
            maintenance_timer::pause(REVIEW_EVERY).await;
        }
        was_restoring
    }

    /// Returns whether another version of the program has renamed the singleton.
    pub(super) fn is_renamed(&self) -> bool {
        self.is_former_name(&self.singleton.name)
    }

    /// The names that the singleton may have instead: those of earlier versions, and after a rollback those of later ones.
    fn other_names(&self) -> Vec<Name> {
        let Singleton { name, former_names, .. } = self.singleton;
        let mut others = former_names.clone();
        for known in former_names.iter().chain([name]) {
            others.extend(self.table.later_names(known));
        }
        others.retain(|other| !self.declarations.is_own(other));
        others.dedup();
        others
    }

    async fn may_retire(&self, other: &Name) -> bool {
        !self.is_restoring()
            && self.declarations.none_declares(other).await
            && !self.node.names().trees().has_saved_state_below(other)
    }

    /// Stops the singleton under another name, and waits for that.
    async fn retire(&self, other: &Name, is_inherited: bool) -> Result<(), NameFailure> {
        let to = self.singleton.name.clone();
        if self.has_child(other) {
            tracing::info!(from = %other, %to, "singleton is renamed");
        }
        self.send(Request::Retire { name: other.clone(), to, is_inherited }).await?;

        while self.has_child(other) && self.is_former_name(other) {
            tokio::time::sleep(CHECK_END_EVERY).await;
        }
        Ok(())
    }

    fn is_retired(&self, other: &Name) -> bool {
        self.is_former_name(other) && !self.has_child(other) && !self.table.has_state(other)
    }

    fn is_former_name(&self, name: &Name) -> bool {
        self.table.declaration(name).is_some_and(|record| record.renamed_to.is_some())
    }

    fn has_child(&self, name: &Name) -> bool {
        self.node.name_client().child_info(name).is_some()
    }

    fn is_restoring(&self) -> bool {
        self.node.runtime().lease_guard().restore_pause().blocks_timers()
    }

    async fn send(&self, request: Request) -> Result<(), NameFailure> {
        self.node.names().send(request, self.node.config().call_deadline).await
    }
}
