//! What the rest of the node knows about the program's kinds of entity. Without the feature `entities`, there are none.

#[cfg(not(feature = "entities"))]
mod absent;
#[cfg(feature = "entities")]
mod present;

#[cfg(not(feature = "entities"))]
pub(crate) use self::absent::{OwnKinds, RegisteredKinds};
#[cfg(feature = "entities")]
pub(crate) use self::present::{OwnKinds, RegisteredKinds};
