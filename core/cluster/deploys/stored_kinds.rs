//! The kinds whose data a cluster stores, and the check that a deploy doesn't hide that data by renaming a kind.
//!
//! ```text
//!  a stored kind is missing from the program ─┬─ the cluster has had all kinds of the program ─▶ it starts
//!                                             ├─ the program declares the kind as removed ─────▶ it starts
//!                                             └─ otherwise ────────────────────────────────────▶ HiddenData
//! ```

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::programs::PartitionKind;
use crate::cluster::membership::member::{NodeInfo, workers_of};
use crate::cluster::placement::snapshot::Snapshot;
use crate::table::entities::WORKER_KIND;

/// A kind that can have stored data. An entity and a worker of the same name don't share their data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataKind {
    /// A kind of entity.
    Entity(String),
    /// A kind of replicated worker.
    Worker(String),
}

/// Several such kinds.
pub type DataKinds = BTreeSet<DataKind>;

impl DataKind {
    /// The kind's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Entity(name) | Self::Worker(name) => name,
        }
    }

    /// Returns whether any member that can host partitions has this kind.
    pub fn is_declared_in(&self, snapshot: &Snapshot) -> bool {
        snapshot.runs(match self {
            Self::Entity(name) => PartitionKind::Entity(name),
            Self::Worker(name) => PartitionKind::Worker(name),
        })
    }

    /// The kinds that a node announces. An announcement doesn't show which of its workers are replicated, so all are
    /// included. A node that hosts no partitions has none.
    pub fn announced_by(node: &NodeInfo) -> DataKinds {
        if node.weight == 0 {
            return DataKinds::new();
        }
        let workers = workers_of(node).filter(|name| *name != WORKER_KIND);
        let entities = node.listed_entities().into_iter().flatten();
        let workers = workers.map(|name| Self::Worker(name.to_owned()));
        workers.chain(entities.map(|name| Self::Entity(name.to_owned()))).collect()
    }

    /// The kinds that the members of a snapshot announce.
    pub fn announced_in(snapshot: &Snapshot) -> DataKinds {
        snapshot.members.iter().flat_map(|member| Self::announced_by(&member.info)).collect()
    }
}

impl fmt::Display for DataKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entity(name) => write!(f, "the entity `{name}`"),
            Self::Worker(name) => write!(f, "the worker `{name}`"),
        }
    }
}

impl NodeInfo {
    /// Returns whether the node has kinds of entities that its announcement doesn't list.
    pub fn has_unlisted_entities(&self) -> bool {
        self.hosts_worker(WORKER_KIND) && self.listed_entities().is_none()
    }
}

/// Returns whether both nodes announce the hash of their [names](super::stored_names), and the hashes differ.
pub fn have_different_names(one: &NodeInfo, other: &NodeInfo) -> bool {
    let names_of = |node: &NodeInfo| node.facts()?.names;
    names_of(one).zip(names_of(other)).is_some_and(|(one, other)| one != other)
}

/// Returns whether a node that wants to join has to hear from a peer first, because it may have a kind or a name that the
/// peer doesn't have. Both nodes reach the same result.
pub fn must_consult(joining: &NodeInfo, peer: &NodeInfo) -> bool {
    if have_different_names(joining, peer) {
        return true;
    }
    if joining.weight == 0 || peer.weight == 0 {
        return false;
    }
    joining.has_unlisted_entities()
        || !DataKind::announced_by(joining).is_subset(&DataKind::announced_by(peer))
}

/// What one or more nodes know about the kinds of their cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KindHistory {
    /// The kinds that any member has ever had.
    pub had: DataKinds,
    /// The kinds that have data.
    pub stored: DataKinds,
}

/// The kinds of one program.
#[derive(Clone, Debug, Default)]
pub struct DeclaredKinds {
    /// The entities and replicated workers that it registers.
    pub registered: DataKinds,
    /// The names of the kinds that it declares as removed.
    pub removed: BTreeSet<String>,
}

impl DeclaredKinds {
    /// Checks that this program may run on the cluster's data.
    ///
    /// # Errors
    /// The program looks as if it had renamed a kind.
    pub fn check(&self, history: &KindHistory) -> Result<(), HiddenData> {
        let is_new = |kind: &&DataKind| !history.had.contains(*kind) && !history.stored.contains(*kind);
        let new: Vec<DataKind> = self.registered.iter().filter(is_new).cloned().collect();

        let missing = history.stored.difference(&self.registered);
        let missing: Vec<DataKind> =
            missing.filter(|kind| !self.removed.contains(kind.name())).cloned().collect();

        if new.is_empty() || missing.is_empty() { Ok(()) } else { Err(HiddenData { missing, new }) }
    }
}

/// A program is missing kinds that have data, and has kinds that are new to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HiddenData {
    missing: Vec<DataKind>,
    new: Vec<DataKind>,
}

impl fmt::Display for HiddenData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |kinds: &[DataKind]| Vec::from_iter(kinds.iter().map(ToString::to_string)).join(" and ");
        let declarations: String =
            self.missing.iter().map(|kind| format!(".removed({:?})", kind.name())).collect();
        write!(
            f,
            "the cluster stores data of {}, which this program doesn't register, and has never had {}, which would \
             start empty; no data was changed. If you renamed a kind, keep its old name: the Rust type can have any \
             name. If you meant to remove it, add `{declarations}` to the builder",
            list(&self.missing),
            list(&self.new),
        )
    }
}

impl std::error::Error for HiddenData {}

#[cfg(test)]
mod tests {
    use super::*;

    fn entities(names: &[&str]) -> DataKinds {
        names.iter().map(|name| DataKind::Entity((*name).to_owned())).collect()
    }

    fn program(names: &[&str]) -> DeclaredKinds {
        DeclaredKinds { registered: entities(names), ..DeclaredKinds::default() }
    }

    #[test]
    fn only_a_program_that_both_drops_data_and_brings_a_new_kind_is_rejected() {
        let history =
            KindHistory { had: entities(&["account", "cart", "draft"]), stored: entities(&["account"]) };
        for (names, starts) in [
            (&["account", "cart", "customer"][..], true),
            (&["account", "customer"], true),
            (&["cart"], true),
            (&["draft"], true),
            (&[], true),
            (&["cart", "customer"], false),
        ] {
            assert_eq!(program(names).check(&history).is_ok(), starts, "{names:?}");
        }
    }

    #[test]
    fn each_missing_kind_must_be_declared() {
        let history = KindHistory { had: DataKinds::new(), stored: entities(&["account", "cart"]) };
        let mut program = program(&["customer"]);
        program.removed.insert("cart".into());
        let error = program.check(&history).unwrap_err().to_string();
        assert!(error.contains(r#"add `.removed("account")` to"#), "{error}");

        program.removed.insert("account".into());
        assert_eq!(program.check(&history), Ok(()));
    }

    #[test]
    fn an_entity_does_not_continue_a_worker_of_the_same_name() {
        let stored = DataKinds::from([DataKind::Worker("account".into())]);
        assert!(program(&["account"]).check(&KindHistory { had: stored.clone(), stored }).is_err());
    }
}
