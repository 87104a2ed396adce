//! An in-memory copy of the voter's persisted vote, for readers that can't wait until openraft has finished a write.

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::cluster::consensus::slow_disks::SLOWEST;

use super::types::Vote;
use crate::maintenance_timer;

#[derive(Debug, Default)]
pub(super) struct StoredVote {
    /// `None` while another vote is being written, and while openraft doesn't run.
    vote: Mutex<Option<Vote>>,
    /// Start of the write for which openraft waits.
    writing_since: Mutex<Option<Instant>>,
}

impl StoredVote {
    pub(super) fn set(&self, vote: Option<Vote>) {
        *self.vote.lock() = vote;
    }

    pub(super) fn begin_write(&self) {
        *self.writing_since.lock() = Some(maintenance_timer::now());
    }

    pub(super) fn end_write(&self) {
        *self.writing_since.lock() = None;
    }

    /// Returns whether `vote` is still this voter's latest vote. Returns false while the disk is stalled, so that the
    /// other voters replace a leader with a stalled disk.
    pub(super) fn confirms(&self, vote: Vote) -> bool {
        let is_stalled =
            self.writing_since.lock().is_some_and(|since| maintenance_timer::now() >= since + SLOWEST);
        !is_stalled && *self.vote.lock() == Some(vote)
    }
}
