//! Everything that most users need: `use tumen::prelude::*;`.

pub use serde::{Deserialize, Serialize};

pub use crate::cluster::AssignmentsUpdated;
pub use crate::entity::{Entity, EntityAsyncQuery, EntityContext, EntityHandler, EntityQuery, EntityRef};
pub use crate::error::{Error, Result};
pub use crate::names::{Child, ChildContext, ChildRef, Receive};
pub use crate::node::Node;
pub use crate::worker::{Context, Handle, Merge, Message, Query, Replicated, Worker};
pub use tumen_core::cluster::placement::snapshot::Mode;
pub use tumen_core::partitions::public_error::CallError;

#[doc(hidden)]
pub use crate::old_names::Failure;
