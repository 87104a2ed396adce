//! Queries that wait on a [line](super::wait_channels) until their reply is not `None`, without knowing their types.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use tumen_core::backoff::Backoff;
use tumen_core::encoding;
use tumen_core::entities::watches::waits::Question;
use tumen_core::partitions::request::{CallError, Reply};

use super::wait_channels::{WaitChannels, WaitProgress};
use crate::error::{Error, Result};
use crate::node::workers::partition_client::{PartitionClient, is_transient};

/// Pauses after requests that failed.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(1));

/// The part of a node that runs queries with `#[waits]`.
pub(crate) struct WaitingQueries {
    partitions: PartitionClient,
    lines: Arc<WaitChannels>,
}

impl WaitingQueries {
    pub(crate) const fn new(partitions: PartitionClient, lines: Arc<WaitChannels>) -> Self {
        Self { partitions, lines }
    }

    /// Returns the first reply to an envelope that is not [`encoding::NONE`], or that at the deadline.
    pub(crate) async fn wait(&self, key: &[u8], envelope: Bytes, within: Duration) -> Result<Reply> {
        let partition = || self.partitions.partition_of(key);
        self.partitions.check_served(partition)?;

        let question = Question::Query(envelope);
        let mut progress = WaitProgress::default();
        let reply = tokio::select! {
            biased;
            _ = self.partitions.runtime().ended() => return Err(Error::Stopped),
            reply = self.ask_until_answered(&question, &mut progress) => reply?,
            () = sleep(within) => match progress.failure {
                Some(failure) => Err(failure),
                None if progress.was_parked => Ok(Bytes::from_static(encoding::NONE)),
                // No primary has said that there is no answer yet.
                None => Err(CallError::Timeout { maybe_applied: false }),
            },
        };
        self.partitions.check_cause(&reply, partition)?;
        Ok(reply)
    }

    async fn ask_until_answered(&self, question: &Question, progress: &mut WaitProgress) -> Result<Reply> {
        let mut delay = RETRY_BACKOFF.first;
        loop {
            match self.lines.ask(question, progress).await {
                Ok(Some(reply)) => return Ok(Ok(reply)),
                Ok(None) => delay = RETRY_BACKOFF.first,
                // As for any call, these errors are returned immediately. But a wait that has already begun outlasts
                // them.
                Err(rejection @ (CallError::Overloaded | CallError::NoQuorum)) if !progress.was_parked => {
                    return Ok(Err(rejection));
                }
                Err(failure) if is_transient(&failure) => {
                    progress.failure = Some(failure);
                    sleep(delay).await;
                    delay = RETRY_BACKOFF.next(delay);
                }
                Err(failure) => return Ok(Err(failure)),
            }
        }
    }
}
