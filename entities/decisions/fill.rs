//! How many messages one entity, or one lane between two partitions, may have waiting.

use tumen_core::entities::messages::Fill;

/// Number of messages for one entity, or from one partition to another, that are [`Fill::Full`].
pub(super) const FULL_COUNT: usize = 16_384;
/// Length of the messages for one entity, or from one partition to another, that counts as full, in bytes.
pub(super) const FULL_LEN: usize = 8 << 20;
/// Factor between [`Fill::Full`] and [`Fill::Overfull`].
const OVERFULL: usize = 4;

/// Returns whether one entity may use `own` of a shared `limit`, of which all entities together use `used`.
///
/// An entity gets a seventh of what stays free, and so an eighth if it is alone. Many large users thus leave capacity
/// for small ones.
pub(super) const fn is_within_share(own: usize, used: usize, limit: usize) -> bool {
    own.saturating_mul(7) <= limit.saturating_sub(used)
}

/// Returns how full a backlog of `count` messages with `len` bytes is.
pub(super) const fn fill_of(count: usize, len: usize) -> Fill {
    if count >= OVERFULL * FULL_COUNT || len >= OVERFULL * FULL_LEN {
        Fill::Overfull
    } else if count >= FULL_COUNT || len >= FULL_LEN {
        Fill::Full
    } else {
        Fill::Open
    }
}
