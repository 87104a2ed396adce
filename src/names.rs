//! Names, children and singletons. A child is a supervised actor: the cluster runs one instance of it, and you reach it
//! by name.
//!
//! ```text
//!  spawn_child::<Billing>("billing", args) ─▶ the name is claimed ─▶ a node is chosen ─▶ Billing::start, there
//!  call(Charge { .. }) ─▶ name ─▶ the node that runs it ─▶ ChildHandlers<Billing> ─▶ Receive<Charge>::receive
//!       Result<Receipt> ◀── bytes ◀───────────────────────────────┘ one message at a time
//! ```
//!
//! A child has one name, and at most one instance that can respond. The cluster claims the name before it starts the
//! child. It starts the child on another node only when the previous instance has certainly stopped. A node that is
//! isolated from the majority pauses, and its children respond to no messages. A *singleton* is a child that is always
//! restarted.
//!
//! # Order of messages
//! Messages from one sender to one name arrive in order, and are never delivered twice. The exception is an
//! `#[idempotent]` message, which may be redelivered, even after newer messages.
//!
//! Three errors guarantee that the child did not handle the message: `NotFound`, `QueueFull` and `Overtaken`. `Overtaken`
//! means that tumen had to resend the message, but had already delivered a newer message.
//!
//! # Without the macro
//! 1. Implement `Child`, and `Receive<M>` for each message type.
//! 2. Register the messages with `.child::<C>(|c| c.receives::<M>())`, or with `receives_http`.
//! 3. Send them through a `ChildRef`, or with `node.call_name` and `node.cast_name`.
//!
//! # A single node that joins an older cluster
//! A single node joins an older cluster with the same name only if none of its partitions has responded to a request, and
//! if it stores no metadata, saved state or configuration. The actors of the older cluster keep their names. On the
//! joining node:
//!
//! - A conflicting singleton exits with `Reason::Dropped`, and other conflicting actors receive `Reason::Conflict`.
//! - Children without a conflict restart with new fencing tokens, except for `Temporary` children, which exit.

pub(crate) mod arguments;
mod balance;
pub(crate) mod child;
mod child_handlers;
mod child_ref;
pub mod echo;
mod on_demand;
pub(crate) mod ractor_child;
pub(crate) mod spec;
pub(crate) mod task_child;
pub(crate) mod task_context;

// rustdoc lists methods in the order of these modules.
pub(crate) mod child_client;
pub(crate) mod context;
mod saved;

mod replies;
mod spawning;
mod starting;

mod children;
mod tree;

pub(crate) mod schedules;
mod shards;

mod hosted;

pub use balance::ChildBalance;
pub(crate) use child::Child;
pub use child::Receive;
pub(crate) use child_client::ChildClient;
pub use child_handlers::ChildHandlers;
pub(crate) use child_handlers::child_kind;
pub use child_ref::ChildRef;
pub(crate) use context::ChildContext;
pub use hosted::{HostedActor, RemoteRef};
pub use saved::SavedState;
pub(crate) use schedules::{Schedule, ScheduledRun};
pub(crate) use spec::ChildSpec;
#[cfg(feature = "http")]
pub(crate) use tree::tree_error;
/// The reason why a name could not be claimed, or a child could not be started. Used in
/// [`Error::Name`](crate::Error::Name).
pub use tumen_actors::names::NameFailure;
/// Maximum time that a child may take to start, and to run its final methods when it stops.
pub use tumen_actors::names::children::child::{START_WITHIN, STOP_WITHIN};
#[doc(inline)]
pub use tumen_actors::names::registry::conflicts::NameLost;
#[doc(inline)]
pub use tumen_actors::names::{WAITING_ON_NODE_BYTES_MAX, WAITING_ON_NODE_MAX};
pub use tumen_core::cluster::membership::labels::NodeTraits;
pub use tumen_core::names::children::handover::HANDOVER_LEN_MAX;
pub use tumen_core::names::children::needs::Needs;
pub use tumen_core::names::children::placement::{Candidate, Placement, PlacementRequest, PlacementStrategy};
pub use tumen_core::names::children::specification::Spec;
pub use tumen_core::names::children::tree::DEPTH_MAX;
pub use tumen_core::names::name::NAME_LEN_MAX;
pub use tumen_core::names::queue::{WAITING_BYTES_MAX, WAITING_MAX};
pub use tumen_core::names::registry::conflict::{Claimant, Conflict, ConflictPolicy, Resolution};
pub use tumen_core::names::registry::directory::{Refused, VALUE_LEN_MAX};
pub use tumen_core::names::{ActorAddress, ChildStatus, FencingToken, Name, NameLenError, Reason};
pub use tumen_core::supervision::Restart;

#[doc(inline)]
pub use crate::node::api::name_events::NameEvent;
#[doc(inline)]
pub use crate::node::api::names::ChildCounts;
#[doc(inline)]
pub use crate::node::children::child_states::ChildState;
#[doc(inline)]
pub use crate::node::children::name_client::{ChildInfo, Registration};

#[cfg(test)]
mod tests;
