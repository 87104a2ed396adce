//! What happens when your code crashes, hangs or is slow.
//!
//! Each kind of worker, child or entity sets its own [`Supervision`].
//! [`Admin::troubled_actors`](crate::Admin::troubled_actors) lists the unhealthy actors that the health check
//! reports, and [`Admin::restart_actor`](crate::Admin::restart_actor) restarts an actor.
//!
//! ```
//! use std::time::Duration;
//! use tumen::prelude::*;
//! use tumen::supervision::Supervision;
//!
//! struct Importer;
//!
//! impl Worker for Importer {
//!     const KIND: &'static str = "importer";
//!     const SUPERVISION: Supervision = Supervision::new().restart_after(Duration::from_secs(30));
//! }
//! ```

pub use tumen_actors::supervision::{TreeEntry, TreeQuery, TreeRole};
pub use tumen_actors::tasks::Watchdog;
pub use tumen_core::supervision::{Role, Supervision, Trouble};

pub use crate::node::children::supervision::restart::ActorId;
pub use crate::node::children::supervision::tree::{ClusterTree, NodeTree};
pub use crate::node::children::supervision::unhealthy::TroubledActor;
pub use crate::reports::top::{ClusterTop, TopEntry, TopNode, TopOrder, TopQuery};
