//! Sessions for casts, which outlast the silence of their client.
//!
//! A sender that returns must learn which casts of its batch have run, or it has to drop them all. So an idle session
//! for casts doesn't expire, but *rests*: it loses its replies, and keeps the number after the last request that ran.
//! That suffices because the casts of one session run in the order of their numbers.

use super::Sessions;
use crate::partitions::identity::SessionId;

/// The highest 48 bits of the nonce of such a session. The value must never change.
const FOR_CASTS: u128 = 0x6361_7374_696e;
const RANDOM_BITS: u32 = 80;

/// One in this many of a partition's sessions may rest.
pub(super) const RESTING_SHARE: usize = 16;

/// Turns a random number into the seed of a [client](super::client::SessionClient) whose sessions are for casts.
pub const fn seed_for_casts(random: u128) -> u128 {
    // A client counts up from its seed, and must not overflow into the bits that mark a session for casts.
    let low = random % (1 << (RANDOM_BITS - 1));
    (FOR_CASTS << RANDOM_BITS) | low
}

impl Sessions {
    pub(super) fn is_for_casts(&self, id: SessionId) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.nonce >> RANDOM_BITS == FOR_CASTS)
    }

    /// The highest number whose result the session keeps.
    pub(super) fn last_recorded(&self, id: SessionId) -> Option<u64> {
        self.sessions.get(&id)?.results.iter().map(|(number, _)| *number).max()
    }
}
