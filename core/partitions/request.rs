//! Calls between nodes: header, errors and limits.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

pub use crate::ids::MessageId;
use crate::ids::{Epoch, Generation, GroupId, PartitionId, Version};
use crate::partitions::failure::{self, Failure};
use crate::partitions::fence::Fence;
use crate::partitions::identity::RequestIdentity;
pub use crate::partitions::public_error::CallError as PublicCallError;
use crate::partitions::reject_reason::RejectReason;

/// Header of a call to one partition's worker. It contains the fence that the caller expects, the message type, which
/// also determines the worker's kind, and an optional id that identifies retries of the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Expected fence of the receiver.
    pub fence: Fence,
    /// Type of the message.
    pub message: MessageId,
    /// Id by which the receiver recognises a retry of the call. `None` for workers without replicated state.
    pub identity: Option<RequestIdentity>,
}

impl Header {
    /// Length of a header without the identity, in bytes.
    pub const LEN: usize = 29;

    /// Flag in the group's byte: an identity follows.
    const IDENTIFIED: u8 = 0x80;

    /// Appends the header in little-endian order, without a length. Its length is fixed, except for the identity.
    #[inline]
    pub fn encode(&self, into: &mut BytesMut) {
        let mut bytes = [0; Self::LEN];
        bytes[..8].copy_from_slice(&self.fence.generation.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.fence.epoch.0.to_le_bytes());
        bytes[16] = self.fence.partition.group as u8;
        bytes[17..21].copy_from_slice(&self.fence.partition.index.to_le_bytes());
        bytes[21..].copy_from_slice(&self.message.0.to_le_bytes());
        match &self.identity {
            None => into.extend_from_slice(&bytes),
            Some(identity) => {
                bytes[16] |= Self::IDENTIFIED;
                into.extend_from_slice(&bytes);
                identity.encode(into);
            }
        }
    }

    /// Reads a header from the beginning of `bytes` and removes it. `None`: the bytes do not begin with a header.
    #[inline]
    pub fn decode(bytes: &mut Bytes) -> Option<Self> {
        let fixed: &[u8; Self::LEN] = bytes.first_chunk()?;
        let number = |at: usize| Some(u64::from_le_bytes(fixed.get(at..at + 8)?.try_into().ok()?));
        let group = match fixed[16] & !Self::IDENTIFIED {
            0 => GroupId::Users,
            1 => GroupId::Names,
            _ => return None,
        };
        let identified = fixed[16] & Self::IDENTIFIED != 0;
        let index = u32::from_le_bytes(fixed[17..21].try_into().ok()?);
        let partition = PartitionId { group, index };
        let fence = Fence { generation: Generation(number(0)?), epoch: Epoch(number(8)?), partition };
        let message = MessageId(number(21)?);
        bytes.advance(Self::LEN);
        let identity = if identified { Some(RequestIdentity::decode(bytes).ok()?) } else { None };
        Some(Self { fence, message, identity })
    }
}

/// Maximum length of a message's body, and of a reply, in bytes.
pub const BODY_LEN_MAX: usize = 8 << 20;

/// Reason why a call has no reply. The API makes its [`PublicCallError`] from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
// With a one-byte discriminant, every `Result` that may contain this error would be copied in unaligned pieces, which
// stalls the processor.
#[repr(u64)]
pub enum CallError {
    /// The caller's snapshot is older than the receiver's. Nothing changed. Wait for `version`, then retry.
    Stale {
        /// Version of the receiver's snapshot.
        version: Version,
    },
    /// The receiver does not serve the partition yet, or its snapshot is older than the caller's. Nothing changed;
    /// retry.
    NotReady,
    /// The node has no lease, because it cannot reach the majority of the cluster. Nothing changed.
    NoQuorum,
    /// The partition moved to another node during the call.
    Fenced {
        /// True if the worker may have processed the call.
        changed: bool,
    },
    /// A queue is full, or too long for the deadline. Nothing changed; retry later, or at a lower rate.
    Overloaded,
    /// The partition does not exist or has no primary.
    NoPartition(String),
    /// No reply arrived before the deadline, or the receiving node is gone.
    Timeout {
        /// True if the worker may have processed the call, or may still do so.
        maybe_applied: bool,
    },
    /// The worker or the runtime rejected the call.
    Rejected(Box<Failure>),
    /// The worker crashed or could not be started, or its handler returned a failure.
    WorkerFailed(#[serde(deserialize_with = "Failure::deserialize_failed")] Box<Failure>),
}

/// This text is for operators. Callers get that of the [`PublicCallError`].
impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(failure) if failure.is_in_doubt() && failure.rejection().is_some() => {
                f.write_str(&failure::in_doubt(failure.reason()))
            }
            Self::WorkerFailed(failure) if failure.details.is_some() => {
                let text = PublicCallError::from(self.clone()).to_string();
                f.write_str(&failure::with_details(&text, failure.details.as_deref()))
            }
            Self::Rejected(failure) if failure.rejection() == Some(RejectReason::Unavailable) => {
                failure.fmt(f)
            }
            other => PublicCallError::from(other.clone()).fmt(f),
        }
    }
}

impl std::error::Error for CallError {}

impl CallError {
    /// True if the same call may be sent again immediately without the risk that it takes effect twice.
    pub const fn is_safe_to_retry(&self) -> bool {
        matches!(self, Self::Stale { .. } | Self::NotReady | Self::Fenced { changed: false })
    }

    /// True if the call may have changed something that tumen can see.
    pub const fn maybe_changed(&self) -> bool {
        match self {
            Self::Rejected(failure) => failure.maybe_changed,
            Self::Fenced { changed: true }
            | Self::Timeout { maybe_applied: true }
            | Self::WorkerFailed(_) => true,
            _ => false,
        }
    }

    /// True if the runtime's rejection has aborted a handler that may already have had external effects, which tumen
    /// can't see.
    pub const fn maybe_unseen(&self) -> bool {
        matches!(self, Self::Rejected(failure) if failure.maybe_unseen)
    }

    /// The details of a rejection or of a worker's failure.
    pub const fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Rejected(failure) | Self::WorkerFailed(failure) => Some(failure),
            _ => None,
        }
    }

    /// Returns this error for a request whose handler may have changed something that no failure undoes.
    #[cold]
    #[must_use]
    pub fn after_change(self) -> Self {
        match self {
            Self::Rejected(mut failure) => {
                failure.maybe_changed = true;
                Self::Rejected(failure)
            }
            Self::WorkerFailed(_) => self,
            Self::Stale { .. } | Self::NotReady | Self::Fenced { .. } => Self::Fenced { changed: true },
            Self::NoQuorum | Self::Timeout { .. } => Self::Timeout { maybe_applied: true },
            Self::Overloaded | Self::NoPartition(_) => {
                RejectReason::Unavailable.error(self.to_string()).after_change()
            }
        }
    }

    /// Returns this error for a request whose handler may have had external effects, which tumen can't see. A handler's
    /// own rejection is unchanged, because with it the handler declares that it has had no effects.
    #[cold]
    #[must_use]
    pub fn after_unseen(mut self) -> Self {
        if let Self::Rejected(failure) = &mut self
            && failure.rejection().is_some_and(|rejection| !rejection.is_about_request())
        {
            failure.maybe_unseen = true;
        }
        self
    }

    /// Name of the error for programs, as in the HTTP API.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Stale { .. } => "stale",
            Self::NotReady => "not_ready",
            Self::NoQuorum => "no_quorum",
            Self::Fenced { .. } => "fenced",
            Self::Overloaded => "overloaded",
            Self::NoPartition(_) => "no_partition",
            Self::Timeout { .. } => "timeout",
            Self::Rejected(failure) if failure.has_failed_halfway() => "worker_failed",
            Self::Rejected(_) => "rejected",
            Self::WorkerFailed(_) => "worker_failed",
        }
    }
}

/// Returns the error of a call whose last attempt failed with `last`, after an earlier one may have been carried out.
pub fn after_doubt(last: CallError) -> CallError {
    match last {
        _ if last.maybe_changed() => last,
        CallError::Rejected(reason) => CallError::WorkerFailed(
            format!(
                "an earlier attempt got no answer, and the last one was rejected with \"{}\"",
                reason.reason()
            )
            .into(),
        ),
        _ => CallError::Timeout { maybe_applied: true },
    }
}

/// Result of a call.
pub type Reply = Result<Bytes, CallError>;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partitions::identity::{Keyed, LogPosition, NumberedRequest, SessionId};

    fn identity(number: u64, lowest: u64) -> [Option<RequestIdentity>; 3] {
        let session = SessionId(LogPosition::new(Epoch(number ^ lowest), number));
        let (number, lowest) = (number.max(lowest), number.min(lowest));
        let keyed = Keyed::new(&number.to_be_bytes(), MessageId(lowest), b"body").unwrap();
        [
            None,
            Some(RequestIdentity::Numbered(NumberedRequest { session, number, lowest })),
            Some(RequestIdentity::Keyed(keyed)),
        ]
    }

    proptest! {
        #[test]
        fn a_header_reads_back(generation: u64, epoch: u64, index: u32, names: bool, message: u64, a: u64, b: u64) {
            let group = if names { GroupId::Names } else { GroupId::Users };
            let partition = PartitionId { group, index };
            let fence = Fence { generation: Generation(generation), epoch: Epoch(epoch), partition };
            for identity in identity(a, b) {
                let header = Header { fence, message: MessageId(message), identity };
                let mut bytes = BytesMut::new();
                header.encode(&mut bytes);
                prop_assert_eq!(bytes.len() == Header::LEN, identity.is_none());
                bytes.extend_from_slice(b"body");
                let mut bytes = bytes.freeze();
                prop_assert_eq!(Header::decode(&mut bytes), Some(header));
                prop_assert_eq!(&bytes[..], b"body");
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            let whole = bytes.len() >= Header::LEN && bytes[16] < 2;
            let read = Header::decode(&mut Bytes::from(bytes)).is_some_and(|header| header.identity.is_none());
            prop_assert_eq!(read, whole);
        }
    }
}
