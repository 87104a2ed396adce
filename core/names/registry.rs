//! The registry: which actor has each name. It is divided into 16 replicated name directories.
//!
//! A registration takes these steps:
//!
//! 1. A node sends a [`request`] to the primary of the name's directory.
//! 2. The [`directory`] checks the request, and logs a [`claim`]. Cluster-wide [`meta`]data is written in the same way.
//! 3. The claim's number becomes the actor's fencing token. [`fences`] keeps the tokens rising even if a directory is lost and a
//!    new [`era`] begins.
//!
//! [`conflict`] picks the winner if two sides of a split cluster have registered the same name.

mod blameless;
pub mod claim;
pub mod conflict;
pub mod directory;
pub mod era;
pub mod fences;
pub mod meta;
pub mod request;
