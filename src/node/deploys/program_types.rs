//! The types that a builder's kinds store and receive. The start traces their names for the
//! [check against the cluster's record](tumen_core::cluster::deploys::stored_names).

use std::collections::{BTreeMap, BTreeSet};

use tumen_core::cluster::deploys::stored_names::{Owner, ProgramNames, Root, Usage};
use tumen_core::names::children::declared::{DeclaredWork, Shape};
use tumen_core::partitions::message_names::short_name;
use tumen_core::partitions::request::MessageId;

use crate::message::table::MessageEntry;
use crate::schema::names::{ParameterType, Trace, TypeProbe};

/// The registered types.
pub(crate) struct ProgramTypes(Vec<(Root, TypeForm)>);

/// What a root consists of.
pub(crate) enum TypeForm {
    /// A type whose values are stored, or sent between versions.
    Stored(TypeProbe),
    /// The parameters of a child's `start`.
    Parameters(Vec<ParameterType>),
}

impl ProgramTypes {
    pub(crate) const NONE: Self = Self(Vec::new());

    /// Adds a type. `name` tells it from the kind's other types, and is empty for its state.
    pub(crate) fn add(&mut self, owner: &Owner, name: &str, usage: Usage, form: TypeForm) {
        let kind = owner.name();
        let label = match name.strip_prefix(kind) {
            Some(rest) if rest.starts_with('.') => name.to_owned(),
            _ if name.is_empty() => kind.to_owned(),
            _ => format!("{kind}.{}", short_name(name)),
        };
        self.0.push((Root { label, owner: owner.clone(), usage }, form));
    }

    pub(crate) fn add_messages(&mut self, owner: &Owner, entries: &[MessageEntry]) {
        for entry in entries.iter().filter(|entry| entry.id == MessageId::of(entry.name)) {
            if let Some(probe) = entry.probe {
                self.add(owner, entry.name, Usage::Message, TypeForm::Stored(probe));
            }
        }
    }

    /// Removes the types of the kinds for which the function returns false.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&Owner) -> bool) {
        self.0.retain(|(root, _)| is_kept(&root.owner));
    }

    /// Returns the names of the program that has these types and declarations.
    pub(crate) fn trace(&self, declared: &[DeclaredWork], removed: BTreeSet<String>) -> ProgramNames {
        let mut types = BTreeMap::new();
        for (root, form) in &self.0 {
            // The builder replaces the stored arguments of the children that it declares.
            let is_declared = |work: &DeclaredWork| work.spec.kind.as_str() == root.owner.name();
            let is_stored = root.usage != Usage::Arguments || !declared.iter().any(is_declared);
            let trace = match form {
                TypeForm::Stored(probe) => probe.trace(is_stored),
                TypeForm::Parameters(parameters) => Trace::of_parameters(parameters, is_stored),
            };

            if matches!(root.usage, Usage::State(_)) {
                for (path, names) in trace.items() {
                    let label = format!("{}{path}", root.label);
                    types.insert(Root { label, owner: root.owner.clone(), usage: Usage::Items }, names);
                }
            }
            types.insert(root.clone(), trace.into_names());
        }

        let mut work = BTreeMap::new();
        for DeclaredWork { name, shape, .. } in declared {
            let former = match shape {
                Shape::Singleton { former_names } => former_names.iter().map(ToString::to_string).collect(),
                Shape::Set { .. } => Vec::new(),
            };
            work.insert(name.to_string(), former);
        }
        ProgramNames { types: types.into_iter().collect(), work, removed }
    }
}
