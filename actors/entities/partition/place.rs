//! The place of an active entity, by which its partition's parts refer to it.

/// The place of an entity while it is active. Another one may get it afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ActivationPlace(pub(crate) usize);
