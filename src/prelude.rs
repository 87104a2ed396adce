//! Everything that most users need: `use tumen::prelude::*;`.

pub use serde::{Deserialize, Serialize};

pub use crate::cluster::AssignmentsUpdated;
#[cfg(feature = "entities")]
pub use crate::entity::context::EntityContext;
#[cfg(feature = "entities")]
pub use crate::entity::entity_ref::EntityRef;
#[cfg(feature = "entities")]
pub use crate::entity::traits::Entity;
#[cfg(feature = "entities")]
pub use crate::entity::{EntityAsyncQuery, EntityHandler, EntityQuery};
pub use crate::error::variants::{Error, Result};
pub use crate::message::Message;
pub use crate::names::child::Child;
pub use crate::names::context::ChildContext;
pub use crate::names::{ChildRef, Receive};
pub use crate::node::handle::Node;
pub use crate::worker::context::Context;
pub use crate::worker::handle::Worker;
pub use crate::worker::{Handle, Merge, Query, Replicated};
pub use tumen_core::cluster::placement::snapshot::Mode;
pub use tumen_core::partitions::public_error::CallError;
