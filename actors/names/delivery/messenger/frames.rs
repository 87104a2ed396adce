//! The requests of a [link](super::links), and their answers.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::partitions::request::Reply;

/// Takes the place of an actor's number in the header of these requests. Actors are numbered from 1.
pub(super) const LINK_ACTOR: u64 = 0;
/// Longest time for which a receiver holds [`Step::Collect`].
pub(super) const HOLD_MAX: Duration = Duration::from_secs(2);
/// A sender repeats a request for this long. A receiver remembers its answers for much longer.
pub(super) const REPEAT_FOR: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
pub(super) struct LinkRequest<B = Bytes> {
    /// Number of the link, which rises within the sender's boot.
    pub(super) link: u64,
    /// Number of the request among those of its step, from 1. A repetition receives the same answer, and has no effect.
    pub(super) round: u64,
    pub(super) step: Step<B>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Step<B = Bytes> {
    /// Put these into their mailboxes. Answered at once, with the numbers of the refused ones.
    Offer(Vec<Offered<B>>),
    /// Answered with a list of [`Ended`], as soon as there is one.
    Collect,
    /// The same, with a list of [`EndedRange`]. Needs `Feature::CastRuns`.
    CollectRanges,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Offered<B = Bytes> {
    pub(super) number: u64,
    pub(super) actor: u64,
    pub(super) message: u64,
    /// The sender only borrows it.
    pub(super) body: B,
    /// Remaining time of a call. `None`: a cast.
    pub(super) within: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Ended {
    pub(super) number: u64,
    pub(super) reply: Reply,
}

/// A result, and the successes of the casts with the next numbers. So a stream of casts needs no answer for each.
#[derive(Serialize, Deserialize)]
pub(super) struct EndedRange {
    pub(super) first: Ended,
    pub(super) followers: u32,
}
