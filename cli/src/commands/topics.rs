//! Topics.

pub(crate) mod publishing;
