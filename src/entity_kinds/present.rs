//! The kinds of entity of a program with the feature `entities`.

use std::sync::Arc;

use tumen_actors::crashes::build_id;
use tumen_actors::extension::Extension;
#[cfg(feature = "http")]
use tumen_core::entities::EntityRecord;
use tumen_core::entities::messages::requests::Backlog;
use tumen_core::wire::stable_hash;
use tumen_entities::{EntityKind, EntityKinds, PerNode};

use crate::timers::times::read_cron;

/// The kinds that a builder has registered.
pub(crate) struct RegisteredKinds(Vec<Arc<EntityKind>>);

impl RegisteredKinds {
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(crate) fn push(&mut self, kind: Arc<EntityKind>) {
        self.0.push(kind);
    }

    /// Returns whether the kind was registered.
    #[cfg(feature = "testing")]
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        self.0.extract_if(.., |kind| kind.name == name).count() > 0
    }

    /// See [`PerNode::runs_twice`]. `release` tells deploys of one executable apart.
    pub(crate) fn finish(self, runs_twice: bool, release: Option<&str>) -> OwnKinds {
        let build = build_id() ^ stable_hash(release.unwrap_or_default().as_bytes());
        let per_node =
            Arc::new(PerNode { runs_twice, build, read_cron: Some(read_cron), ..PerNode::default() });
        OwnKinds(EntityKinds { all: self.0.into(), per_node })
    }
}

/// The kinds that a node runs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct OwnKinds(EntityKinds);

impl OwnKinds {
    pub(crate) const fn kinds(&self) -> &EntityKinds {
        &self.0
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.0.all.iter().map(|kind| kind.name)
    }

    /// A node without any kinds has the extension too, so that its health shows the problems of other nodes' entities.
    pub(crate) fn extension(&self) -> Option<Arc<dyn Extension>> {
        Some(Arc::new(self.0.clone()))
    }

    /// Counts the sent messages in the partitions that this node leads.
    pub(crate) fn backlog(&self) -> Backlog {
        self.0.per_node.backlogs.total()
    }

    /// Reads the state of an entity, if the program has its kind. The application's code may panic.
    #[cfg(feature = "http")]
    pub(crate) fn check(&self, record: &EntityRecord) -> Result<(), String> {
        let Ok(kind) = self.0.get(record.kind_and_key().0) else { return Ok(()) };
        kind.code.check(record).map_err(|err| err.to_string())
    }
}
