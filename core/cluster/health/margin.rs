//! The margin: what stops without a set of nodes, and how many nodes or zones may fail before anything does.
//!
//! ```text
//!  Facts ─▶ needs: "3 of these voters", "2 of these replicas", "1 node with this kind" ─┬▶ without(nodes) ─▶ StopCheck
//!    │                                                                                  └▶ tolerance ──┐
//!    └────▶ the best placement on these nodes, now and before a loss ──────────────────────────────────┴▶ Margin
//! ```
//!
//! [`Exit`] applies the needs of the partitions to a node that stops.
//!
//! All results judge the placement as it is, whatever made it. They assume that the nodes fail at the same moment and
//! without a handover. Prior art: Ceph's `ok-to-stop`, Consul's failure tolerance, CockroachDB's critical localities.

mod facts;
mod needs;
mod report;
mod watch;

pub use self::facts::Facts;
pub use self::needs::{Exit, Needs};
pub use self::report::{Consequence, ConsequenceKind, Margin, Shortfall, StopCheck, Tolerance};
pub use self::watch::Watch;
