//! The methods of [`Node`](super::Node) that send hand-written messages.

pub(crate) mod calls;
pub(super) mod casts;
mod names;
