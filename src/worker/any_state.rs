//! A replicated worker without its type, so that the code that keeps unknown data is compiled once for all kinds.

use bytes::Bytes;
use tumen_core::encoding::{self, Encoding, Rewrites, rewrite};

use super::replicated::{Replicated, encoding_of};
use crate::error::Result;
use crate::stored_state::with_encoding;

/// The state of a replicated worker.
pub(super) trait AnyState {
    fn kind(&self) -> &'static str;

    fn state_version(&self) -> u32;

    /// Returns the encoding of its state snapshots.
    fn state_encoding(&self) -> Encoding;

    fn rewrites(&self) -> Rewrites;

    /// Encodes it with field names, also if the worker has its own format.
    fn encode_named(&self) -> Result<Vec<u8>, encoding::Error>;

    /// Encodes a copy of it to which this change was applied.
    fn encode_changed(&self, change: &[u8]) -> Result<Vec<u8>, encoding::Error>;

    /// Calls [`Replicated::snapshot`].
    fn write_snapshot(&self) -> Result<Bytes>;

    /// Restores a state of this kind, and writes it again.
    fn rewrite_snapshot(&self, snapshot: &[u8]) -> Result<Bytes>;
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

    fn rewrites(&self) -> Rewrites {
        Rewrites { state: rewrite::<W>, change: rewrite::<W::Change> }
    }

    fn encode_named(&self) -> Result<Vec<u8>, encoding::Error> {
        encoding::encode(self)
    }

    fn encode_changed(&self, change: &[u8]) -> Result<Vec<u8>, encoding::Error> {
        let (copy, _) = with_encoding(Encoding::Named, || self.fork());
        let mut copy = copy.map_err(<encoding::Error as serde::ser::Error>::custom)?;
        copy.apply(encoding::decode(change)?);
        encoding::encode(&copy)
    }

    fn write_snapshot(&self) -> Result<Bytes> {
        self.snapshot()
    }

    fn rewrite_snapshot(&self, snapshot: &[u8]) -> Result<Bytes> {
        W::restore(snapshot)?.snapshot()
    }
}
