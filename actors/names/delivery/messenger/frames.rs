//! The requests of a [link](super::links), and their responses.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::partitions::request::Reply;

/// Takes the place of an actor's number in the header of these requests. Actors are numbered from 1.
pub(super) const LINK_ACTOR: u64 = 0;
/// Longest time for which a receiver keeps a [`Step::Collect`] waiting.
pub(super) const HOLD_MAX: Duration = Duration::from_secs(2);
/// A sender retries a request for this long. A receiver remembers its responses for much longer.
pub(super) const REPEAT_FOR: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(super) struct LinkRequest<B = Bytes> {
    /// Number of the link, which rises within the sender's boot.
    pub(super) link: u64,
    /// Sequence number among the requests of the same step, starting at 1. A retry gets the same response, and has no
    /// further effect.
    pub(super) round: u64,
    pub(super) step: Step<B>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Step<B = Bytes> {
    /// Put these messages into their mailboxes. The immediate response lists the numbers of the rejected messages.
    Offer(Vec<Offered<B>>),
    /// No longer sent. It keeps the number of the next variant.
    Unused,
    /// Answered with a list of [`EndedRange`], as soon as there is one.
    Collect,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Offered<B = Bytes> {
    pub(super) number: u64,
    pub(super) actor: u64,
    pub(super) message: u64,
    /// Generic, so that the sender can borrow the body.
    pub(super) body: B,
    /// Remaining time of a call. `None`: a cast.
    pub(super) within: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Ended {
    pub(super) number: u64,
    pub(super) reply: Reply,
}

/// One result, plus the number of following casts that succeeded. A stream of casts therefore doesn't need a result for
/// each cast.
#[derive(Serialize, Deserialize)]
pub(super) struct EndedRange {
    pub(super) first: Ended,
    pub(super) followers: u32,
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<LinkRequest>("messenger_frames::LinkRequest");
        crate::pinned::assert_bytes::<Step>("messenger_frames::Step");
        crate::pinned::assert_bytes::<EndedRange>("messenger_frames::EndedRange");
    }
}
