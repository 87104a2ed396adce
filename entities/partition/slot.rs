//! The slot of an active entity, by which the partition's components refer to the entity.

/// An entity's slot in the table of active entities. Another entity may reuse the slot after this one is deactivated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ActivationSlot(pub(crate) usize);
