//! Finds the application's code that crashes the whole process, so that the runtime doesn't run it again forever.
//!
//! ```text
//!  unclean end ─▶ nodes note what they poll ─ found after a crash ─▶ suspect ─ found again ─▶ blocked
//!                                                                       └ it returns ─▶ forgotten ◀─ operator ┘
//! ```
//!
//! A *finding* records that some work was running during a crash. Each finding is a reserved key of the cluster
//! configuration, so all nodes reach the same verdicts.

mod caution;
mod finding;
#[cfg(test)]
mod tests;
mod verdicts;
mod work;

pub use caution::{Caution, Presence};
pub use finding::{Attempt, Finding};
pub use verdicts::{Suspension, Verdict, Verdicts, outdated};
pub use work::{OwnedWork, Work, fingerprint};
