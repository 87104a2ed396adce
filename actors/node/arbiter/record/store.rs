//! Reads and swaps the record, with time limits.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tumen_core::ClusterName;
use tumen_core::cluster::arbiter::Record;

use crate::cluster::arbiter::{Answer, Arbiter};
use crate::maintenance_timer;

/// Why the record was not read, or may not have been written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the arbiter has failed: {0}")]
    Store(String),
    #[error("the arbiter did not answer within {0:?}")]
    Timeout(Duration),
    #[error("the arbiter's code has panicked")]
    Panicked,
    #[error("this version of tumen can't read the arbiter's record; give this cluster a record of its own")]
    Unreadable,
    #[error("the arbiter's record belongs to the cluster {0}; give this cluster a record of its own")]
    Foreign(ClusterName),
}

/// The user's arbiter.
pub(crate) struct Store {
    arbiter: Arc<dyn Arbiter>,
    cluster: ClusterName,
    within: Duration,
    /// The version that the last read has found.
    version: Option<String>,
    /// True if that version was the text itself. A swap then knows the version that it writes.
    is_text_version: bool,
    /// True if `version` is that of this node's own swap, and no request has followed.
    has_written_last: bool,
}

impl Store {
    pub(super) const fn new(arbiter: Arc<dyn Arbiter>, cluster: ClusterName, within: Duration) -> Self {
        Self { arbiter, cluster, within, version: None, is_text_version: false, has_written_last: false }
    }

    /// Returns whether the next swap needs no read before it.
    pub(crate) const fn has_written_last(&self) -> bool {
        self.has_written_last
    }

    /// An empty text counts as no record, so that an administrator can create it in advance.
    pub(super) async fn read(&mut self) -> Result<Option<Record>, Failure> {
        self.has_written_last = false;
        let found = self.ask(Box::pin(async { self.arbiter.read().await })).await?;
        self.version = found.as_ref().map(|it| it.version.clone());
        self.is_text_version = found.as_ref().is_some_and(|it| it.version == it.text);
        let Some(found) = found.filter(|it| !it.text.is_empty()) else { return Ok(None) };

        let record = Record::parse(&found.text).ok_or(Failure::Unreadable)?;
        if record.name != self.cluster {
            return Err(Failure::Foreign(record.name));
        }
        Ok(Some(record))
    }

    /// Replaces the record that was read or written last. Returns false if it has changed since.
    pub(crate) async fn swap(&mut self, record: &Record) -> Result<bool, Failure> {
        let text = record.to_string();
        let expected = self.version.take();
        self.has_written_last = false;
        let outcome = self
            .ask(Box::pin(async { self.arbiter.compare_and_swap(expected.as_deref(), &text).await }))
            .await;

        // A swap whose response was lost may have succeeded.
        if outcome.is_err() && self.read().await.is_ok_and(|found| found.as_ref() == Some(record)) {
            return Ok(true);
        }
        if outcome == Ok(true) && self.is_text_version {
            self.version = Some(text);
            self.has_written_last = true;
        }
        outcome
    }

    async fn ask<T>(&self, response: Answer<'_, T>) -> Result<T, Failure> {
        match maintenance_timer::timeout(self.within, AssertUnwindSafe(response).catch_unwind()).await {
            Some(Ok(outcome)) => outcome.map_err(|err| Failure::Store(err.to_string())),
            Some(Err(_)) => Err(Failure::Panicked),
            None => Err(Failure::Timeout(self.within)),
        }
    }
}
