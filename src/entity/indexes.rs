//! The indexes of a kind of entity, without the types of their values.

use tumen_core::Kind;
use tumen_core::entities::indexes::{INDEXES_MAX, IndexInfo};
use tumen_core::ids::NameError;
use tumen_entities as entities;

/// An index without the type of its values.
pub(crate) struct Declared<E> {
    pub(crate) info: IndexInfo,
    pub(crate) values_of: ValuesOf<E>,
}

/// Takes a state and its key.
type ValuesOf<E> = Box<dyn Fn(&E, &str) -> entities::IndexValues + Send + Sync>;

/// A mistake in the indexes of a kind. The node does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeclarationError {
    #[error("{kind} has {count} indexes, and at most {INDEXES_MAX} are allowed")]
    TooMany { kind: &'static str, count: usize },
    #[error("the index {name:?} of {kind} has an invalid name: {reason}")]
    InvalidName { kind: &'static str, name: &'static str, reason: NameError },
    #[error("{kind} has two indexes with the name {name:?}: rename one of them")]
    SameName { kind: &'static str, name: &'static str },
    #[error(
        "the indexes {first:?} and {name:?} of {kind} are the same one by their `was`: remove one of them"
    )]
    SameIndex { kind: &'static str, first: &'static str, name: &'static str },
}

/// Returns the mistake in the indexes of a kind.
pub(crate) fn check_declarations(kind: &'static str, indexes: &[IndexInfo]) -> Result<(), DeclarationError> {
    if indexes.len() > INDEXES_MAX {
        return Err(DeclarationError::TooMany { kind, count: indexes.len() });
    }
    for (at, &IndexInfo { name, fingerprint, .. }) in indexes.iter().enumerate() {
        Kind::new(name).map_err(|reason| DeclarationError::InvalidName { kind, name, reason })?;
        if indexes[..at].iter().any(|other| other.name == name) {
            return Err(DeclarationError::SameName { kind, name });
        }
        if let Some(other) = indexes[..at].iter().find(|other| other.fingerprint == fingerprint) {
            return Err(DeclarationError::SameIndex { kind, first: other.name, name });
        }
    }
    Ok(())
}
