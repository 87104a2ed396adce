//! What the members' builders declare.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::NodeBoot;
use crate::names::children::jobs::JobForm;
use crate::names::children::shards::{Mapping, SetCommand};
use crate::names::{Name, Specification};

/// One name that a builder declares.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeclaredWork {
    /// The name.
    pub name: Name,
    /// Specification of the singleton, or of each shard.
    pub spec: Arc<Specification>,
    /// Whether it is a singleton or a set.
    pub shape: Shape,
    /// Set if its children run a job.
    pub job: Option<DeclaredJob>,
}

/// The children that run under a declared name.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Shape {
    /// One child.
    Singleton {
        /// Its names in earlier versions of the program.
        former_names: Vec<Name>,
    },
    /// A set of shards.
    Set {
        /// Number of shards.
        count: u32,
        /// The rule for keys.
        mapping: Mapping,
    },
}

/// How a job is declared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeclaredJob {
    /// Its form.
    pub form: JobForm,
    /// The times of a scheduled job, for people.
    pub times: Option<String>,
}

/// The declarations of one boot. They never change.
#[derive(Clone, Debug)]
pub struct Program {
    /// The boot.
    pub boot: NodeBoot,
    /// Identifies the build and the setting `release`.
    pub release: u64,
    /// The declarations, by name.
    pub work: BTreeMap<Name, DeclaredWork>,
}

/// The programs of the members that serve.
#[derive(Clone, Debug, Default)]
pub struct Programs {
    /// The programs that are known, that of the oldest boot first.
    pub known: Vec<Arc<Program>>,
    /// True if a member has not stated its program yet.
    pub awaits_member: bool,
}

impl DeclaredWork {
    /// Returns whether this is a set of shards.
    pub const fn is_set(&self) -> bool {
        matches!(self.shape, Shape::Set { .. })
    }

    /// The number of children.
    pub const fn count(&self) -> u32 {
        match self.shape {
            Shape::Singleton { .. } => 1,
            Shape::Set { count, .. } => count,
        }
    }

    /// The mapping of a set.
    pub fn mapping(&self) -> Mapping {
        match self.shape {
            Shape::Singleton { .. } => Mapping::default(),
            Shape::Set { mapping, .. } => mapping,
        }
    }

    /// The previous names of a singleton.
    pub fn former_names(&self) -> &[Name] {
        match &self.shape {
            Shape::Singleton { former_names } => former_names,
            Shape::Set { .. } => &[],
        }
    }

    /// Returns the command that creates a set, and leaves an existing one as it is.
    pub fn set_creation(&self) -> SetCommand {
        let spec = Arc::clone(&self.spec);
        if self.mapping() == Mapping::Ranges {
            return SetCommand::Declare { spec, count: self.count(), is_agreed: false };
        }
        SetCommand::Create { spec, count: self.count(), mapping: self.mapping() }
    }
}

impl Programs {
    /// Returns whether the programs of all members are known.
    pub const fn are_complete(&self) -> bool {
        !self.awaits_member
    }

    /// Returns the known declarations of a name, that of the oldest boot first.
    pub fn declarers<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Program, &'a DeclaredWork)> {
        self.known.iter().filter_map(move |program| Some((&**program, program.work.get(name)?)))
    }

    /// Like [`Self::declarers`], but returns only the sets or only the singletons.
    pub fn declarers_of_shape<'a>(
        &'a self,
        name: &'a Name,
        is_set: bool,
    ) -> impl Iterator<Item = (&'a Program, &'a DeclaredWork)> {
        self.declarers(name).filter(move |(_, work)| work.is_set() == is_set)
    }

    /// Returns whether it is certain that no member declares a set, or a singleton, with this name.
    pub fn none_declares(&self, name: &Name, is_set: bool) -> bool {
        self.are_complete() && self.declarers_of_shape(name, is_set).next().is_none()
    }
}
