//! A replicated worker without its type, so that the code that keeps unknown data is compiled once for all kinds.

use bytes::Bytes;
use tumen_actors::calls::MachineError;
use tumen_actors::calls::state_machine::{StateFormat, StoredState};
use tumen_core::encoding::{self, Encoding, Rewrite, StateHash, TypedEncoding, rewrite};

use super::replicated::{Replicated, encoding_of};
use crate::error::Result;
use crate::stored_state::{self, expect_len, with_encoding};

/// Length of a state in bytes above which the test kit no longer checks it after each change.
pub(super) const CHECKED_IN_TESTS_LEN_MAX: usize = 16 << 10;

/// The state of a replicated worker.
pub(super) trait AnyState {
    fn kind(&self) -> &'static str;

    fn state_version(&self) -> u32;

    /// Returns the encoding of its state snapshots.
    fn state_encoding(&self) -> Encoding;

    fn rewrite(&self) -> Rewrite;

    /// Encodes it with field names, also if the worker has its own format.
    fn encode_with_types(&self) -> Result<TypedEncoding, encoding::Error>;

    /// Calls [`Replicated::snapshot`].
    fn write_snapshot(&self) -> Result<Bytes>;

    /// The same in [`Self::state_encoding`], unless the snapshot wouldn't read back.
    fn write_checked_state(&self) -> Result<StoredState, MachineError>;

    /// Adds the format to a snapshot in [`Self::state_encoding`].
    fn describe(&self, bytes: Bytes) -> StoredState {
        let encoding = self.state_encoding();
        let format =
            (encoding == Encoding::Named).then_some(StateFormat { version: self.state_version(), encoding });
        StoredState { format, bytes }
    }

    /// The [`Reread`](encoding::Reread) of a snapshot with field names.
    fn reread_snapshot(&self, snapshot: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Restores a state of this kind, and writes it again.
    fn rewrite_snapshot(&self, snapshot: &[u8]) -> Result<Bytes>;

    /// The hash by which replicas are compared.
    fn hash(&self) -> Result<StateHash> {
        stored_state::hash(&|| self.write_snapshot())
    }

    /// The hash of a state that was restored from this one's snapshot.
    fn hash_restored(&self) -> Result<StateHash>;
}

impl<W: Replicated> AnyState for W {
    fn kind(&self) -> &'static str {
        W::KIND
    }

    fn state_version(&self) -> u32 {
        W::STATE_VERSION
    }

    fn state_encoding(&self) -> Encoding {
        // A state without a version would be read as version 0.
        if W::STATE_VERSION > 0 { Encoding::Named } else { encoding_of::<W>() }
    }

    fn rewrite(&self) -> Rewrite {
        rewrite::<W>
    }

    fn encode_with_types(&self) -> Result<TypedEncoding, encoding::Error> {
        encoding::encode_with_types(self)
    }

    fn write_snapshot(&self) -> Result<Bytes> {
        self.snapshot()
    }

    fn write_checked_state(&self) -> Result<StoredState, MachineError> {
        let (written, _) = with_encoding(self.state_encoding(), || self.snapshot());
        let snapshot = written.map_err(MachineError::unwritable)?;
        if W::CHECKS_READ_BACK && !W::IS_BUILT_IN {
            check_snapshot(self, &snapshot)?;
        }
        Ok(self.describe(snapshot))
    }

    fn reread_snapshot(&self, snapshot: &[u8]) -> Result<Option<Vec<u8>>> {
        let (restored, reading) = with_encoding(Encoding::Named, || W::restore(snapshot));
        let restored = restored?;
        // tumen can't compare the bytes of a worker's own format.
        if reading.is_none_or(|reading| reading.has_skipped_fields) {
            return Ok(None);
        }
        expect_len(snapshot.len());
        let (rewritten, _) = with_encoding(Encoding::Named, || restored.snapshot());
        Ok(Some(rewritten?.into()))
    }

    fn rewrite_snapshot(&self, snapshot: &[u8]) -> Result<Bytes> {
        W::restore(snapshot)?.snapshot()
    }

    fn hash_restored(&self) -> Result<StateHash> {
        let (restored, _) = with_encoding(Encoding::Named, || W::restore(&self.snapshot()?));
        AnyState::hash(&restored?)
    }
}

/// Checks that a snapshot of this worker reads back as it was written.
pub(super) fn check_snapshot(worker: &dyn AnyState, snapshot: &[u8]) -> Result<(), MachineError> {
    let checked = encoding::check_read_back(snapshot, &mut |bytes| {
        let reread = worker.reread_snapshot(bytes);
        reread.map_err(|err| serde::de::Error::custom(err.rejection().unwrap_or_else(|| err.to_string())))
    });
    checked.map_err(|err| MachineError::NoReadBack(err.to_string()))
}
