//! Registry.

pub mod claim;
pub mod conflict;
pub mod directory;
pub mod era;
pub mod fences;
pub mod meta;
pub mod request;
