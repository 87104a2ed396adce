//! Decides whether a failed call is sent again, and after which wait.

use std::time::Duration;

use tokio::time::Instant;
use tumen_core::backoff::Backoff;
use tumen_core::ids::{PartitionId, Version};
use tumen_core::partitions::request::CallError;

use crate::calls::worker::DuplicateHandling;
use crate::cluster::lease_guard::LeaseGuard;
use crate::transport::Deadline;
use crate::watch;

/// Delays between the attempts of a call.
const RETRY_WAITS: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// The retry policy of one call, including what its attempts so far may have done.
pub(super) struct RetryPolicy {
    /// The effect of handling the message twice. If the partition recognises duplicates, every failure with an unknown
    /// outcome is retried, and an error always states whether an earlier attempt may have been applied.
    duplicates: DuplicateHandling,
    /// True if the caller declared that handling the message twice does no harm.
    is_idempotent: bool,
    /// True if an earlier attempt may have been handled, and may have changed something.
    pub(super) maybe_applied: bool,
    backoff: RetryBackoff,
}

impl RetryPolicy {
    pub(super) const fn new(duplicates: DuplicateHandling, is_idempotent: bool, deadline: Instant) -> Self {
        Self { duplicates, is_idempotent, maybe_applied: false, backoff: RetryBackoff::new(deadline) }
    }

    pub(super) const fn set_deadline(&mut self, deadline: Instant) {
        self.backoff.deadline = deadline;
    }

    /// Handles the failure of an attempt that used this version of the routing table. Returns the failure if the call
    /// may be retried after [`Self::wait`].
    ///
    /// # Errors
    /// The call's final error.
    pub(super) fn check(
        &mut self,
        lease_guard: &LeaseGuard,
        version: Version,
        failure: CallError,
    ) -> Result<CallError, CallError> {
        self.maybe_applied |= failure.maybe_changed() && self.duplicates != DuplicateHandling::ReadOnly;
        let is_recognised = self.duplicates == DuplicateHandling::AppliedOnce;
        let should_retry = self.should_retry(lease_guard, &failure);
        if !should_retry && !is_recognised {
            return Err(failure);
        }
        if is_isolated(lease_guard, version) {
            return Err(final_error(CallError::NoQuorum, self.maybe_applied));
        }
        if should_retry { Ok(failure) } else { Err(final_error(failure, self.maybe_applied)) }
    }

    fn should_retry(&self, lease_guard: &LeaseGuard, failure: &CallError) -> bool {
        let is_recognised = self.duplicates == DuplicateHandling::AppliedOnce;
        match failure {
            CallError::Stale { .. } | CallError::NotReady | CallError::Fenced { changed: false } => true,
            CallError::Fenced { changed: true } | CallError::Timeout { maybe_applied: true } => {
                self.is_idempotent || self.duplicates != DuplicateHandling::AppliedTwice
            }
            // A primary whose lease expires before it replies also returns this, long before the deadline.
            CallError::Timeout { maybe_applied: false } => {
                is_recognised || self.duplicates == DuplicateHandling::ReadOnly
            }
            // The other node is partitioned and this node is not, so another node is about to become the primary.
            CallError::NoQuorum => lease_guard.is_open(),
            // The worker didn't read this attempt. If an earlier attempt may have been applied, its reply is worth
            // waiting for.
            CallError::Overloaded => is_recognised && self.maybe_applied,
            CallError::NoPartition(_) | CallError::Rejected(_) | CallError::WorkerFailed(_) => false,
        }
    }

    /// Waits before the next attempt, and returns the time that remains for it.
    ///
    /// # Errors
    /// The deadline has passed. This is the call's final error.
    pub(super) async fn wait(
        &mut self,
        versions: watch::Receiver<Version>,
        partition: Option<PartitionId>,
        version: Version,
        failure: CallError,
    ) -> Result<Deadline, CallError> {
        let remaining = self.backoff.wait(versions, partition, version, &failure).await;
        remaining.ok_or_else(|| final_error(failure, self.maybe_applied))
    }
}

/// Returns whether this node has been without a lease for so long that callers receive `NoQuorum`. The lease guard
/// tolerates a short interruption, such as an election.
fn is_isolated(lease_guard: &LeaseGuard, version: Version) -> bool {
    !lease_guard.is_open() && lease_guard.rejection() == CallError::NoQuorum && version > Version::ZERO
}

/// Returns a call's final error, given the failure of its last attempt.
pub(super) fn final_error(last_error: CallError, maybe_applied: bool) -> CallError {
    match last_error {
        // The reason why the call wasn't handled is more informative than a timeout.
        failure if !maybe_applied => match failure {
            CallError::Fenced { .. } | CallError::Stale { .. } => CallError::NotReady,
            // The call only reads, so nothing was changed.
            CallError::Timeout { .. } => CallError::Timeout { maybe_applied: false },
            other => other,
        },
        _ => CallError::Timeout { maybe_applied: true },
    }
}

/// The wait before a call is tried again.
pub(super) struct RetryBackoff {
    deadline: Instant,
    next_wait: Duration,
    /// Number of tries so far, for the log.
    attempt: u32,
}

impl RetryBackoff {
    pub(super) const fn new(deadline: Instant) -> Self {
        Self { deadline, next_wait: RETRY_WAITS.first, attempt: 0 }
    }

    /// Waits before the next attempt. A snapshot newer than the last attempt's interrupts the wait. Returns `None` if
    /// the deadline has passed.
    pub(super) async fn wait(
        &mut self,
        mut versions: watch::Receiver<Version>,
        partition: Option<PartitionId>,
        version: Version,
        failure: &CallError,
    ) -> Option<Deadline> {
        // The receiver has a newer snapshot, so it will reach this node soon.
        let (newer, longest) = match failure {
            CallError::Stale { version: theirs } if *theirs > version => (*theirs, RETRY_WAITS.longest),
            _ => (version.next(), self.next_wait),
        };
        let now = Instant::now();
        let until = self.deadline.min(now + longest);

        self.attempt += 1;
        tracing::debug!(
            partition = partition.map(tracing::field::display), attempt = self.attempt,
            error = %failure, retry_in = ?until.saturating_duration_since(now), "call failed, retrying"
        );

        let waiting = tokio::time::timeout_at(until, versions.wait_for(|known| *known >= newer));
        self.next_wait = match waiting.await {
            // The new primary applies this snapshot at about the same time, so the next attempt may be slightly too
            // early.
            Ok(Ok(_)) => RETRY_WAITS.first,
            _ => RETRY_WAITS.next(self.next_wait),
        };

        let remaining = Deadline::at(self.deadline);
        (!remaining.within().is_zero()).then_some(remaining)
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::{Boot, NodeBoot, NodeName};

    use super::*;
    use crate::clock::Clock;
    use crate::cluster::serving_log::ServingLog;

    #[tokio::test(start_paused = true)]
    async fn waits_double_and_are_short_again_after_a_newer_snapshot() {
        let versions = watch::Sender::new(Version(1));
        let mut backoff = RetryBackoff::new(Instant::now() + Duration::from_secs(5));
        let mut wait_ms = async |tried| {
            let begun = Instant::now();
            backoff.wait(versions.subscribe(), None, Version(tried), &CallError::NotReady).await.unwrap();
            begun.elapsed().as_millis()
        };
        for expected in [1, 2, 4, 8, 16, 32, 50, 50] {
            assert_eq!(wait_ms(1).await, expected);
        }
        versions.send_replace(Version(2));
        assert_eq!([wait_ms(1).await, wait_ms(2).await, wait_ms(2).await], [0, 1, 2]);
    }

    #[tokio::test]
    async fn a_call_with_an_unknown_outcome_is_repeated_if_that_does_no_harm() {
        let clock = Clock::tokio();
        let me = NodeBoot::new(NodeName::new("a").unwrap(), Boot(1));
        let lease_guard = LeaseGuard::closed(clock, ServingLog::new(me, clock));
        lease_guard.set_lease_end(clock.now() + Duration::from_secs(9));
        let unknown = CallError::Timeout { maybe_applied: true };
        let no_partition = CallError::NoPartition("none".into());
        for (duplicates, is_idempotent, is_repeated, when_overloaded, without_partition) in [
            (DuplicateHandling::AppliedTwice, false, false, Some(&CallError::Overloaded), &no_partition),
            (DuplicateHandling::AppliedTwice, true, true, Some(&CallError::Overloaded), &no_partition),
            (DuplicateHandling::ReadOnly, false, true, Some(&CallError::Overloaded), &no_partition),
            // The partition has the reply of the earlier try, or never applied it.
            (DuplicateHandling::AppliedOnce, false, true, None, &unknown),
        ] {
            let mut policy = RetryPolicy::new(duplicates, is_idempotent, Instant::now());
            let mut check = |failure: &CallError| policy.check(&lease_guard, Version::ZERO, failure.clone());
            assert_eq!(check(&CallError::Overloaded), Err(CallError::Overloaded), "nothing was applied");
            assert_eq!(check(&unknown).is_ok(), is_repeated, "{duplicates:?}");
            assert_eq!(check(&CallError::Overloaded).err().as_ref(), when_overloaded, "{duplicates:?}");
            assert_eq!(check(&no_partition).as_ref(), Err(without_partition), "{duplicates:?}");
        }
    }
}
