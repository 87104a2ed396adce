//! Keeps the singletons, sets of shards and jobs running that the members' builders declare.
//!
//! Each boot states its [`Program`] once. The primary of a directory compares these declarations with the directory's
//! contents, one name at a time, and takes one [`Step`] towards them:
//!
//! ```text
//!  programs of the members ─┐
//!                           ├─▶ Reconciler::review ─▶ Step ─▶ a request to the directory ─▶ log ─┐
//!  claims and records ──────┘◀───────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Each step follows from the directory alone, so the next primary continues after any crash.
//!
//! A name is created as soon as one member declares it. Any change waits until all members have stated their programs, and
//! agree. For example, a rolling deploy that changes a singleton's arguments restarts the singleton after the last node is
//! replaced. A [`trial`] reverts a change with which no instance works, and an operator can [`pause`] any name.

mod changes;
pub mod pause;
mod programs;
mod reconciler;
mod singletons;
pub mod trial;

pub use self::programs::{DeclaredJob, DeclaredWork, Program, Programs, Shape};
pub use self::reconciler::{Facts, Problem, Reconciler, Step};
pub use self::singletons::{Rename, other_names};
