//! Control messages from a session's client to its partition's primary.

use serde::{Deserialize, Serialize};

use crate::partitions::identity::SessionId;
use crate::partitions::request::MessageId;

/// A control message of a client session. It is sent like a request: to the partition's primary, with its fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionControl {
    /// Opens a session. The reply is its [`SessionId`], once the opening is committed.
    Open {
        /// Random number that identifies this request to open a session. A retry with the same nonce returns the same
        /// session.
        nonce: u128,
    },
    /// The client is alive and has received all replies below `lowest`. The reply is empty.
    Acknowledge {
        /// The session.
        session: SessionId,
        /// Lowest number that the client still waits for.
        lowest: u64,
    },
    /// The client no longer uses the session. The reply is empty.
    End {
        /// The session.
        session: SessionId,
    },
}

impl SessionControl {
    /// Name of the message on the wire. No worker may handle a message with this name.
    pub const NAME: &str = "tumen.session";

    /// Id of the message on the wire.
    pub fn message() -> MessageId {
        MessageId::of(Self::NAME)
    }
}
