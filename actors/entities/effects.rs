//! Effects.

pub(crate) mod attempt;
pub(crate) mod detachable;
pub(crate) mod detached;
pub(crate) mod outcome;
pub(crate) mod queue;
pub(crate) mod runner;
