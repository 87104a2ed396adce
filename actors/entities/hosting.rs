//! State that all entities of one node share.

pub(crate) mod backlogs;
pub(crate) mod in_place;
pub(crate) mod message_budget;
