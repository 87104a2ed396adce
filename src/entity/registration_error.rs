//! Mistakes in the registration of a kind of entity.

use tumen_core::Kind;
use tumen_core::ids::NameError;

use super::indexes::DeclarationError;

/// Why a kind of entity can't be registered. The node does not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistrationError {
    #[error("the entity {entity} has an invalid KIND: {reason}")]
    InvalidKind { entity: &'static str, reason: NameError },
    #[error("the kind of entity {0} is registered twice: give one of them another KIND")]
    SameKind(Kind),
    #[error(
        "{kind} handles {first} and {second}, which have the same name {name:?}: give one of them another Message::name"
    )]
    SameName { kind: Kind, name: &'static str, first: &'static str, second: &'static str },
    #[error("the name {0:?} of an effect is invalid or occurs twice: check #[was]")]
    EffectName(&'static str),
    #[error("the effect {0} needs `within`, `attempts`, `first_pause` and `concurrency` above zero")]
    EffectPolicy(&'static str),
    #[error("{0} needs a `batch` from 1 to 10,000, and `max_unread` above zero")]
    ProjectionOptions(&'static str),
    #[error(transparent)]
    Index(#[from] DeclarationError),
}
