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
//! days. Its keys are *lasting*, and its primary [releases](crate::backup::KeyOrder::Release) them once it has succeeded. After a
//! failure, the keys of the calls that have taken effect are [kept](crate::backup::KeyOrder::Keep) without a time limit. A retry
//! has to get further than the failed attempt, so the calls that have failed or changed nothing run again.
//!
//! [`attempts`](super::attempts) checks that a retry makes the same calls.

use std::time::Duration;

use twox_hash::XxHash3_128;

use super::keys::derived_key;
use crate::ids::ClusterId;
use crate::partitions::identity::{KeyDigest, NumberedRequest};
use crate::{SortedMap, UnixMillis};

/// Time for which a key outlives the deadline of its request. A handler that began in time may make its call later.
const MARGIN: Duration = Duration::from_secs(60);
/// A key with this lifetime is lasting.
const LASTING_FROM: Duration = Duration::from_mins(10);
/// Lifetime of the keys of stored work, unless they are released or kept. It covers a crash, which does neither.
const STORED_LIFETIME: Duration = Duration::from_hours(7 * 24);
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
    /// An HTTP request to a route of the application, with a hash of its idempotency key.
    Route([u8; 16]),
}

impl OuterRequest {
    /// A sent message with this id.
    pub fn of_message(id: u128, is_returned: bool, retried_for: Duration) -> Self {
        let id = if is_returned { !id } else { id };
        Self::Stored(id.to_le_bytes(), retried_for.saturating_add(STORED_MARGIN).max(STORED_LIFETIME))
    }

    /// A run of a reminder.
    pub fn of_reminder(name: &str, run_time: UnixMillis) -> Self {
        let id = XxHash3_128::oneshot_with_seed(run_time.0, name.as_bytes());
        Self::Stored(id.to_le_bytes(), STORED_LIFETIME)
    }

    /// An HTTP request with this idempotency key.
    pub fn of_route(key: KeyDigest, method: &str, path: &str) -> Self {
        Self::Route(derived_key(key, format!("{method} {path}").as_bytes()).0.to_le_bytes())
    }

    /// Its id, if its [failed attempts](super::attempts) can be stored.
    pub const fn id(self) -> Option<u128> {
        match self {
            Self::Keyed(id, _) | Self::Stored(id, _) => Some(u128::from_le_bytes(id)),
            Self::Numbered(_) | Self::Route(_) => None,
        }
    }

    /// Replaces that id.
    pub const fn set_id(&mut self, new: u128) {
        if let Self::Keyed(id, _) | Self::Stored(id, _) = self {
            *id = new.to_le_bytes();
        }
    }

    /// Returns whether the keys of its calls are lasting.
    pub fn has_lasting_keys(self) -> bool {
        self.id().is_some() && is_lasting(self.key_lifetime(Duration::ZERO))
    }

    /// Returns how long the keys of its calls must be kept, if it has this much time left. `None`: as long as a client's key.
    pub const fn key_lifetime(self, remaining: Duration) -> Option<Duration> {
        match self {
            Self::Numbered(_) => Some(remaining.saturating_add(MARGIN)),
            Self::Keyed(_, lifetime) => lifetime,
            Self::Stored(_, lifetime) => Some(lifetime),
            Self::Route(_) => None,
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
            OuterRequest::Keyed(key, _) | OuterRequest::Route(key) => bytes.extend(key),
            OuterRequest::Stored(id, _) => bytes.extend(id.iter().chain(actor.as_bytes())),
        }
        KeyDigest(XxHash3_128::oneshot_with_seed(u64::from_le_bytes(*b"  nested"), &bytes))
    }
}
