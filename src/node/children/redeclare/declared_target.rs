//! A builder's singleton or set of shards: the version in force, its change, and whether its children start.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_actors::maintenance_timer;
use tumen_actors::names::children::child::actor_name;
use tumen_core::SortedMap;
use tumen_core::names::children::permanently_failed::{self, PermanentlyFailed};
use tumen_core::names::children::shards::{self, SetCommand};
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::{Name, Specification};

use crate::error::Result;
use crate::node::children::declarations::Singleton;
use crate::node::children::shards::sets::{FOLLOW_EVERY, SetProgress};
use crate::node::children::shards::{DeclaredSet, Sets};
use crate::node::handle::Node;

/// Interval of the looks at children with a new version. One that runs from one look to the next has started.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Number of these intervals that failing starts get. Waiting calls outlast them.
const INTERVALS_MIN: u32 = 2;
/// Number of restarts after which a child counts as failed. A single one may be a move.
const RESTARTS_MAX: u32 = 2;

/// A singleton or a set that this node declares.
#[derive(Clone)]
pub(crate) struct DeclaredTarget {
    pub(super) name: Name,
    /// Its name among the members' declarations.
    pub(super) key: Name,
    pub(super) former_names: Vec<Name>,
    pub(super) is_set: bool,
    pub(super) declared: Version,
}

/// What a deploy can change. The counts of a singleton are 1.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) spec: Arc<Specification>,
    /// The declared number of children.
    pub(super) count: u32,
    /// Their number after an operator's resize.
    pub(super) wanted: u32,
}

impl Version {
    const fn new(spec: Arc<Specification>, count: u32) -> Self {
        Self { spec, count, wanted: count }
    }

    fn matches(&self, other: &Self) -> bool {
        self.count == other.count && is_same_child(&self.spec, &other.spec)
    }
}

impl DeclaredTarget {
    pub(crate) fn all(singletons: &[Singleton], sets: &[DeclaredSet]) -> Vec<Self> {
        let singletons = singletons.iter().map(|it| Self {
            name: it.name.clone(),
            key: it.name.clone(),
            former_names: it.former_names.clone(),
            is_set: false,
            declared: Version::new(Arc::new(it.spec.clone()), 1),
        });
        let sets = sets.iter().map(|it| Self {
            name: it.name.clone(),
            key: shards::key_of(&it.name),
            former_names: Vec::new(),
            is_set: true,
            declared: Version::new(Arc::clone(&it.spec), it.count),
        });
        singletons.chain(sets).collect()
    }

    fn in_force(&self, node: &Node) -> Option<Version> {
        if self.is_set {
            return node.shard_client().sets.version_of(&self.name);
        }
        Some(Version::new(node.name_client().child_info(&self.name)?.spec, 1))
    }

    pub(super) fn is_declared_in_force(&self, node: &Node) -> bool {
        self.in_force(node).is_some_and(|version| version.matches(&self.declared))
    }

    /// Returns the version in force, if this node declares another.
    pub(super) fn outdated(&self, node: &Node) -> Option<Version> {
        // A program may have started a child of its own under the name of a terminated singleton.
        let is_declared = || self.is_set || node.names().table().declaration(&self.name).is_some();
        self.in_force(node).filter(|version| !version.matches(&self.declared) && is_declared())
    }

    /// Returns false during a restore.
    pub(super) fn may_change(&self, node: &Node) -> bool {
        !node.runtime().lease_guard().restore_pause().blocks_timers()
    }

    /// Returns why a version can't start, as far as that shows without an attempt.
    pub(super) fn obstacle(&self, node: &Node, version: &Version) -> Option<String> {
        let names = node.names();
        let present = self.in_force(node)?;

        // Without a node for either version there is nothing to lose.
        if !names.fitting_hosts(&version.spec).is_empty() || names.fitting_hosts(&present.spec).is_empty() {
            return None;
        }
        let lacks_kind = || format!("no member with a factory for {} accepts children", version.spec.kind);
        Some(names.missing_labels(&version.spec).unwrap_or_else(lacks_kind))
    }

    /// Restarts the children in good order with a version. Doesn't wait for their starts.
    pub(super) async fn apply(&self, node: &Node, version: &Version) -> Result<()> {
        let within = node.config().start_deadline;
        if self.is_set {
            return node.shard_client().sets.redeclare(&self.name, version, within).await;
        }
        Ok(node.names().respecify(&self.name, &version.spec, within).await?)
    }

    /// Waits until each child runs or keeps failing, and returns those that fail. `None`: this version is no longer in force, or
    /// its set is paused.
    pub(super) async fn failed_starts(&self, node: &Node, version: &Version) -> Option<Vec<Name>> {
        let mut first_restarts = SortedMap::new();
        let mut last_instances = SortedMap::new();
        let mut intervals = 0;
        loop {
            let present = self.in_force(node).filter(|it| it.matches(version) && it.wanted > 0)?;
            let mut failed = Vec::new();
            let mut is_known = intervals >= INTERVALS_MIN;
            for index in 0..present.wanted {
                let name = if self.is_set { shards::name_of(&self.name, index) } else { self.name.clone() };
                let has_failed = match node.name_client().child_info(&name) {
                    None => abandoned(node, &name).is_some(),
                    Some(child) if !is_same_child(&child.spec, &version.spec) => false,
                    Some(child) => {
                        let first = *first_restarts.entry(index).or_insert(child.restarts);
                        let runs = child.stage.holder().is_some();
                        if runs && last_instances.insert(index, child.fence) == Some(child.fence) {
                            continue;
                        }
                        // Moves count as restarts too, but a child that moves is absent for only one look.
                        let stays_absent = !runs && last_instances.remove(&index).is_none();
                        stays_absent && child.restarts.abs_diff(first) >= RESTARTS_MAX
                    }
                };
                is_known &= has_failed;
                failed.push(name);
            }

            if is_known {
                return Some(failed);
            }
            maintenance_timer::sleep(LOOK_EVERY).await;
            intervals += 1;
        }
    }

    /// Returns the last error of a child with the declared version, for people.
    pub(super) fn last_error(&self, node: &Node, child: &Name) -> String {
        let past =
            node.runtime().lease_guard().actor_tracker().past_of(&actor_name(child, &self.declared.spec));
        (past.last_error)
            .or_else(|| Some(abandoned(node, child)?.why))
            .or_else(|| node.name_client().reason_not_running(child))
            .unwrap_or_else(|| "see the nodes' logs".to_owned())
    }
}

fn abandoned(node: &Node, child: &Name) -> Option<PermanentlyFailed> {
    let key = permanently_failed::key_of(child);
    PermanentlyFailed::decode(&key, &node.names().table().meta(&key)?.value)
}

impl Sets {
    fn version_of(&self, set: &Name) -> Option<Version> {
        let known = self.get(set)?;
        let record = &known.record;
        Some(Version { spec: Arc::clone(&record.spec), count: record.declared, wanted: record.wanted })
    }

    /// Gives an existing set another version, and takes its steps for up to `within`. The keepers would notice them later.
    async fn redeclare(&self, set: &Name, version: &Version, within: Duration) -> Result<()> {
        let begun = Instant::now();
        let count = version.count;
        let changes_count = self.get(set).is_some_and(|known| known.record.declared != count);
        self.send(set, SetCommand::Declare { spec: Arc::clone(&version.spec), count, is_agreed: true })
            .await?;
        if changes_count && version.wanted != count {
            self.send(set, SetCommand::Resize(version.wanted)).await?;
        }

        while begun.elapsed() < within {
            match self.get(set).map(|known| self.progress(&known)) {
                None | Some(SetProgress::Complete) => break,
                Some(SetProgress::Due) => self.send(set, SetCommand::Advance).await?,
                Some(SetProgress::Ending) => {}
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
        }
        Ok(())
    }
}
