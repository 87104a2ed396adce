//! Errors inside the child processes of the benchmarks. The parent receives their text.

use std::{fmt, io};

use tokio::task::JoinError;
use tumen_actors::transport::LaneError;

/// Reason why a child process cannot start or carry out an order.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderError {
    /// A node returned an error. The box keeps the result of each measured call small.
    #[error(transparent)]
    Tumen(Box<tumen::Error>),
    /// A transfer to another node failed.
    #[error(transparent)]
    Lane(#[from] LaneError),
    /// An actor of ractor did not start.
    #[error(transparent)]
    Spawn(#[from] ractor::SpawnErr),
    /// A task panicked.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// A system call failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A reply does not match its call.
    #[error("unexpected reply")]
    UnexpectedReply,
    /// Another step or check of the benchmark failed.
    #[error("{0}")]
    Failed(String),
}

impl OrderError {
    pub(super) fn failed(reason: impl fmt::Display) -> Self {
        Self::Failed(reason.to_string())
    }
}

impl From<tumen::Error> for OrderError {
    #[cold]
    fn from(err: tumen::Error) -> Self {
        Self::Tumen(Box::new(err))
    }
}
