//! What a handler knows before it runs: the condition of its call, and the origin of its work.

pub mod condition;
pub mod origin;
