//! Whether the children of each kind and each set of shards have started in this process.
//!
//! A child that fails here soon runs on another node, and then only this node still knows of the failure.

use parking_lot::Mutex;
use tumen_core::SortedMap;
use tumen_core::ids::Kind;
use tumen_core::names::Name;
use tumen_core::names::children::shards;
use tumen_core::supervision::shortened;

/// A group of children whose starts succeed or fail alike.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// The shards of this set.
    Set(Name),
    /// The other children of this kind.
    Kind(Kind),
}

impl Family {
    /// Returns the family of a child.
    pub fn of(kind: &Kind, child: &Name) -> Self {
        shards::set_of(child).map_or_else(|| Self::Kind(kind.clone()), |(set, _)| Self::Set(set))
    }
}

/// What the starts of a family have shown.
#[derive(Clone, Debug)]
pub enum Starts {
    /// One has succeeded.
    Succeeded,
    /// All have failed, and this was the last.
    Failed {
        /// Name of the child.
        child: Name,
        /// Its error.
        reason: String,
    },
}

/// The starts on one node.
#[derive(Debug, Default)]
pub struct OwnStarts(Mutex<SortedMap<Family, Starts>>);

impl OwnStarts {
    pub(crate) fn handle_started(&self, kind: &Kind, child: &Name) {
        let family = Family::of(kind, child);
        self.0.lock().insert(family, Starts::Succeeded);
    }

    pub(crate) fn handle_failed(&self, kind: &Kind, child: &Name, reason: &str) {
        let family = Family::of(kind, child);
        let mut all = self.0.lock();
        if !matches!(all.get(&family), Some(Starts::Succeeded)) {
            all.insert(family, Starts::Failed { child: child.clone(), reason: shortened(reason) });
        }
    }

    /// Returns what is known about a family. Returns `None` if no start has completed on this node.
    pub fn of(&self, family: &Family) -> Option<Starts> {
        self.0.lock().get(family).cloned()
    }
}
