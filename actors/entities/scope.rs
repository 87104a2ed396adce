//! What a running handler can read and change besides its entity's state.

pub(crate) mod effects;
pub(crate) mod outgoing;
