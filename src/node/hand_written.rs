//! The methods of [`Node`](super::Node) that send hand-written messages.

pub(super) mod calls;
mod casts;
mod names;
