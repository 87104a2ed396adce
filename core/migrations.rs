//! Reads what versions before 0.2.0 have stored, and recognises their nodes. No other module of this crate knows about
//! those versions.

mod formats;
mod kind_ids;
mod lease;
mod message_forms;
mod replies;
mod set_guards;
mod unraised;

pub use self::kind_ids::UnknownKindIds;
pub(crate) use self::replies::is_former_rejection;
pub(crate) use self::set_guards::guard_removal;
pub use self::set_guards::is_guard;
pub(crate) use self::unraised::unraised_node;
pub use self::unraised::{outdated_node, upgrade_advice};
