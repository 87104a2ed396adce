//! Reads what versions before 0.1.14 have stored, and recognises their nodes. No other module of this crate knows about
//! those versions.

mod formats;
mod kind_ids;
mod lease;
mod message_forms;
mod replies;

pub use self::formats::obstacle_to_joining;
pub use self::kind_ids::UnknownKindIds;
pub(crate) use self::replies::is_former_rejection;
