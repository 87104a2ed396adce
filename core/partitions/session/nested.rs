//! Gives the calls of a handler the same idempotency keys each time that it runs for one request.
//!
//! # Problem
//! A failover undoes a handler's own changes, and the request runs again. It doesn't undo the calls that the handler has made.
//!
//! # Example
//! ```text
//!  pay(10), first run    deposit(10), the first call to account/bob ─▶ key ─▶ runs            the payer's node fails
//!  pay(10), second run   deposit(10), the first call to account/bob ─▶ key ─▶ stored reply    the payment is stored
//! ```
//!
//! # Rule
//! A key follows from the request, the receiver, and the number of earlier calls to that receiver. It doesn't follow from the
//! content, so that a second run with other content is rejected instead of taking effect too.
//!
//! # Lifetime
//! A call is retried until its deadline, and its keys expire soon after that. A sent message or a schedule may be retried for
//! days. Its keys are *lasting*, and its primary [releases](crate::backup::KeyOrder::Release) them once it has succeeded. A retry
//! after a failure has to get further than the failed attempt, so it repeats the calls that have failed or changed nothing.

use std::time::Duration;

use twox_hash::XxHash3_128;

use crate::ids::ClusterId;
use crate::partitions::identity::{KeyDigest, NumberedRequest};
use crate::{SortedMap, UnixMillis};

/// Time for which a key outlives the deadline of its request. A handler that began in time may make its call later.
const MARGIN: Duration = Duration::from_secs(60);
/// A key with this lifetime is lasting.
const LASTING_FROM: Duration = Duration::from_mins(10);
/// Lifetime of the keys of stored work that is retried until it succeeds, or until an operator acts.
const UNLIMITED_RETRIES: Duration = Duration::from_hours(7 * 24);
/// Time for which a key outlives the retries of stored work, whose partition may have been down.
const STORED_MARGIN: Duration = Duration::from_hours(1);

/// Returns whether a key with this lifetime is lasting.
pub fn is_lasting(lifetime: Option<Duration>) -> bool {
    lifetime >= Some(LASTING_FROM)
}

/// The request for which a handler runs.
#[derive(Clone, Copy, Debug)]
pub enum OuterRequest {
    /// tumen retries it until its deadline.
    Numbered(NumberedRequest),
    /// A request with the [key of its owner](super::keys::KeyNote::own_key), and its lifetime if it is nested itself.
    Keyed([u8; 16], Option<Duration>),
    /// A sent message or the run of a reminder, and the lifetime of its keys.
    Stored([u8; 16], Duration),
}

impl OuterRequest {
    /// A sent message with this id.
    pub fn of_message(id: u128, is_returned: bool, retried_for: Duration) -> Self {
        let id = if is_returned { !id } else { id };
        Self::Stored(id.to_le_bytes(), retried_for.saturating_add(STORED_MARGIN).max(UNLIMITED_RETRIES))
    }

    /// A run of a reminder. `next_in` is the time until its next run, if it repeats.
    pub fn of_reminder(name: &str, run_time: UnixMillis, next_in: Option<Duration>) -> Self {
        let id = XxHash3_128::oneshot_with_seed(run_time.0, name.as_bytes());
        Self::Stored(
            id.to_le_bytes(),
            next_in.map_or(UNLIMITED_RETRIES, |it| it.saturating_add(STORED_MARGIN)),
        )
    }

    /// Returns how long the keys of its calls must be kept, if it has this much time left. `None`: as long as a client's key.
    pub const fn key_lifetime(self, remaining: Duration) -> Option<Duration> {
        match self {
            Self::Numbered(_) => Some(remaining.saturating_add(MARGIN)),
            Self::Keyed(_, lifetime) => lifetime,
            Self::Stored(_, lifetime) => Some(lifetime),
        }
    }
}

/// The calls that one run of a handler has made so far.
#[derive(Debug, Default)]
pub struct NestedCalls(SortedMap<u128, u32>);

impl NestedCalls {
    /// Returns the key of the next call that `actor` makes to the receiver with this hash. Nodes of different versions must
    /// agree on it.
    pub fn next_key(
        &mut self,
        outer: OuterRequest,
        cluster: ClusterId,
        actor: &str,
        receiver: u128,
    ) -> KeyDigest {
        let count = self.0.entry(receiver).or_default();
        *count += 1;

        let mut bytes = [&receiver.to_le_bytes()[..], &count.to_le_bytes()].concat();
        match outer {
            // A restore brings keys into a cluster whose sessions have the same ids.
            OuterRequest::Numbered(NumberedRequest { session, number, .. }) => {
                let numbers = [cluster.0, session.0.epoch.0, session.0.sequence, number];
                bytes.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
                bytes.extend(actor.as_bytes());
            }
            OuterRequest::Keyed(key, _) => bytes.extend(key),
            OuterRequest::Stored(id, _) => bytes.extend(id.iter().chain(actor.as_bytes())),
        }
        KeyDigest(XxHash3_128::oneshot_with_seed(u64::from_le_bytes(*b"  nested"), &bytes))
    }
}
