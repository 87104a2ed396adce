//! The copy of a reply that a session keeps. It may outlive its log entry by an hour, so it shares no memory with it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::partitions::failure::stored::StoredError;
use crate::partitions::request::Reply;

/// Maximum length of a reply without an allocation, in bytes.
const INLINE_LEN_MAX: usize = 24;

/// A reply as state snapshots contain it.
type Stored = Result<Bytes, StoredError>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(super) enum StoredReply {
    Short(SmallVec<u8, INLINE_LEN_MAX>),
    Other(Stored),
}

impl StoredReply {
    #[inline]
    pub(super) fn copy_of(reply: &Reply) -> Self {
        match reply {
            Ok(bytes) if bytes.len() <= INLINE_LEN_MAX => Self::Short(SmallVec::from(&bytes[..])),
            Ok(bytes) => Self::Other(Ok(Bytes::copy_from_slice(bytes))),
            Err(error) => Self::Other(Err(error.to_stored())),
        }
    }

    /// Length of its bytes or of its error's text.
    pub(super) fn len(&self) -> usize {
        use StoredError::{NoPartition, Rejected, WorkerFailed};
        match self {
            Self::Short(bytes) => bytes.len(),
            Self::Other(Ok(bytes)) => bytes.len(),
            Self::Other(Err(Rejected(text) | WorkerFailed(text) | NoPartition(text))) => text.len(),
            Self::Other(Err(_)) => 0,
        }
    }
}

impl From<Stored> for StoredReply {
    fn from(reply: Stored) -> Self {
        Self::copy_of(&reply.map_err(Into::into))
    }
}

impl From<StoredReply> for Reply {
    fn from(stored: StoredReply) -> Self {
        Stored::from(stored).map_err(Into::into)
    }
}

impl From<StoredReply> for Stored {
    fn from(stored: StoredReply) -> Self {
        match stored {
            StoredReply::Short(bytes) => Ok(Bytes::copy_from_slice(&bytes)),
            StoredReply::Other(reply) => reply,
        }
    }
}
