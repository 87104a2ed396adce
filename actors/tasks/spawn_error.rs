//! Why a task or a linked actor was not started.

use crate::supervision::Failure;

/// The text continues a sentence about the task or the actor.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpawnError {
    /// The name is empty, or longer than this.
    #[error("its name must have 1 to {0} bytes")]
    NameLength(usize),
    /// The owner has this many tasks, which is the limit.
    #[error("an actor has at most {0} tasks; cancel one, or retry when one has ended")]
    TooMany(usize),
    /// The owner no longer runs.
    #[error("its owner has ended")]
    OwnerEnded,
    /// The holder of this name has not exited in time.
    #[error("another actor has the name {0:?} in ractor's registry; stop it, or choose another name")]
    NameTaken(String),
    /// The actor's own start has failed.
    #[error("{0}")]
    Failed(Failure),
}
