//! Shared state of a builder's registrations: the node that will run them, the kinds of entity, and the routes for JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Weak};

use tokio::sync::SetOnce;
use tumen_actors::opaque::Opaque;
use tumen_core::cluster::deploys::release::Release;
use tumen_core::partitions::request::MessageId;

use super::deploys::program_types::ProgramTypes;
use super::handle::{Inner, Node};
use super::resources::Providers;
use crate::entity_kinds::RegisteredKinds;
use crate::error::{Error, Result};
use crate::json::JsonInterface;
use crate::limits::Limit;
use crate::message::table::MessageEntry;
use crate::stored_state::replay_memory::ReplayMemory;

pub(crate) struct Application {
    /// Created on first use, because a builder can be a constant.
    node: Option<NodeCell>,
    pub(crate) entities: RegisteredKinds,
    pub(crate) types: ProgramTypes,
    /// See [`Builder::removed`](crate::Builder::removed).
    pub(crate) removed: BTreeSet<String>,
    pub(crate) json: JsonInterface,
    /// Names of the messages that each kind of entity and of child must tell apart.
    pub(crate) message_names: Vec<Vec<&'static str>>,
    /// The messages that end with their callers.
    pub(crate) ending_methods: Vec<MessageId>,
    /// The declared limits with their names.
    pub(crate) limits: Vec<(String, Limit)>,
    /// The name of each handled message and of each effect, with that of its limit.
    pub(crate) limited: Vec<(&'static str, Option<&'static str>)>,
    /// The limits that a method names, and not only effects.
    pub(crate) limits_of_methods: Vec<&'static str>,
    /// The release that the node announces.
    pub(crate) release: Release,
    pub(crate) providers: Providers,
    /// Created on first use, like `node`.
    pub(crate) replay_memory: Option<ReplayMemory>,
    /// See [`RegisteredKinds::finish`].
    pub(crate) runs_handlers_twice: bool,
    /// Mistakes in the registrations, which the start reports.
    pub(crate) problems: Vec<String>,
}

/// The node of a registration. Actors wait for it, because the runtime starts before the node's handle exists.
#[derive(Clone, Default)]
pub(crate) struct NodeCell(Arc<SetOnce<Weak<Opaque<Inner>>>>);

/// The node in an actor's context. Only unit tests run an actor without one.
#[derive(Clone, Default)]
pub(crate) struct OwnNode(Option<Node>);

impl Application {
    pub(crate) const fn new() -> Self {
        let json = JsonInterface { routes: Vec::new(), states: BTreeMap::new(), events: BTreeMap::new() };
        Self {
            node: None,
            entities: RegisteredKinds::NONE,
            types: ProgramTypes::NONE,
            removed: BTreeSet::new(),
            json,
            message_names: Vec::new(),
            ending_methods: Vec::new(),
            limits: Vec::new(),
            limited: Vec::new(),
            limits_of_methods: Vec::new(),
            release: Release::CURRENT,
            providers: Providers::new(),
            replay_memory: None,
            runs_handlers_twice: false,
            problems: Vec::new(),
        }
    }

    /// For actors that run without a node.
    #[cfg(test)]
    pub(crate) fn without_node() -> Self {
        let no_node: Weak<Opaque<Inner>> = Weak::<Inner>::new();
        Self { node: Some(NodeCell(Arc::new(SetOnce::from(no_node)))), ..Self::new() }
    }

    pub(crate) fn node(&mut self) -> NodeCell {
        self.node.get_or_insert_default().clone()
    }

    /// Notes what the methods of one kind have chosen.
    pub(crate) fn add_methods(&mut self, entries: &[MessageEntry]) {
        for entry in entries {
            self.ending_methods.extend(entry.ends_with_caller.then_some(entry.id));
            if entry.id == MessageId::of(entry.name) {
                self.limited.push((entry.name, entry.limit));
                self.limits_of_methods.extend(entry.limit);
            }
        }
    }

    pub(crate) fn check(&self) -> Result<()> {
        if !self.problems.is_empty() {
            return Err(Error::Registration(self.problems.join("; ")));
        }
        self.check_limits().map_err(Error::Registration)?;
        self.json.check()
    }

    fn check_limits(&self) -> Result<(), String> {
        for (name, limit) in &self.limits {
            limit.check(name)?;
        }
        for &(method, limit) in &self.limited {
            if let Some(limit) = limit
                && !self.limits.iter().any(|(name, _)| name == limit)
            {
                return Err(format!(
                    "{method} names the limit {limit:?}, which is not declared; add `.limit({limit:?}, Limit::concurrent(..))` to the builder"
                ));
            }
        }
        Ok(())
    }
}

impl NodeCell {
    pub(super) fn set(&self, node: &Node) {
        // A builder starts one node.
        drop(self.0.set(Arc::downgrade(&node.inner)));
    }

    pub(crate) async fn wait(&self) -> OwnNode {
        OwnNode(self.0.wait().await.upgrade().map(|inner| Node { inner }))
    }
}

// A context can be used inside `catch_unwind`. A panic of an actor leaves no state of the node half changed.
impl UnwindSafe for OwnNode {}
impl RefUnwindSafe for OwnNode {}

impl OwnNode {
    pub(crate) fn is_simulated(&self) -> bool {
        self.0.as_ref().is_some_and(|node| node.inner.is_simulated)
    }

    pub(crate) const fn get(&self) -> &Node {
        self.0.as_ref().expect("a node outlives the start of its actors")
    }
}
