//! Timeouts for the replies of other voters. They grow with the measured round-trip times.
//!
//! Waiting longer for a reply is safe: Raft's safety doesn't rely on timeouts, and a lease is counted from just before
//! its request was sent.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioRuntime};
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::ids::NodeName;

use super::absent_voters;
use crate::maintenance_timer;

/// A timeout grows to at most this multiple of its configured value.
pub(super) const GROWTH_MAX: u32 = 10;
/// Time for which a measurement counts.
const VALID_FOR: Duration = Duration::from_secs(3);
/// The most requests whose late replies are still measured.
const OVERDUE_MAX: usize = 256;

/// The last round trip to each voter.
#[derive(Debug, Default)]
pub(super) struct RoundTrips {
    /// Each voter's round-trip time, and when the reply arrived.
    last: SortedMap<NodeName, (Duration, Instant)>,
    /// Requests whose deadline has passed, each with its id and the time at which it was sent.
    overdue: VecDeque<(u64, Instant)>,
}

impl RoundTrips {
    pub(super) fn handle_reply(&mut self, from: &NodeName, sent_at: Instant) {
        self.last.retain(|_, (_, at)| at.elapsed() < VALID_FOR);
        self.last.insert(from.clone(), (sent_at.elapsed(), Instant::now()));
    }

    pub(super) fn handle_overdue(&mut self, id: u64, sent_at: Instant) {
        if self.overdue.len() >= OVERDUE_MAX {
            self.overdue.pop_front();
        }
        self.overdue.push_back((id, sent_at));
    }

    pub(super) fn handle_late_reply(&mut self, from: &NodeName, id: u64) {
        if let Some((_, sent_at)) = self.overdue.iter().find(|(overdue, _)| *overdue == id).copied() {
            self.handle_reply(from, sent_at);
        }
    }

    /// Returns the timeout for a reply from `node`: twice its last round-trip time, and at least the configured
    /// timeout.
    pub(super) fn deadline(&self, node: &NodeName, configured: Duration) -> Duration {
        self.of(node).map_or(configured, |last| (last * 2).clamp(configured, configured * GROWTH_MAX))
    }

    /// Returns the time that a majority of the voters needs to respond. This node is one of the voters, and counts as
    /// zero.
    pub(super) fn of_majority<'a>(
        &self,
        voters: impl ExactSizeIterator<Item = &'a NodeName>,
    ) -> Option<Duration> {
        let others_needed = voters.len() / 2;
        let mut measured: Vec<Duration> = voters.filter_map(|node| self.of(node)).collect();
        measured.sort_unstable();
        measured.get(others_needed.checked_sub(1)?).copied()
    }

    fn of(&self, node: &NodeName) -> Option<Duration> {
        self.last.get(node).filter(|(_, at)| at.elapsed() < VALID_FOR).map(|(last, _)| *last)
    }
}

/// The tokio runtime for openraft, with timeouts that are extended to cover the adaptive reply timeouts. openraft's own
/// timeouts are fixed at startup, and configuring longer ones would also slow down every election.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PatientRuntime;

impl AsyncRuntime for PatientRuntime {
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = Pin<Box<dyn Future<Output = ()> + Send + Sync>>;
    type Instant = Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: OptionalSend> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiver<T: OptionalSend> = tokio::sync::oneshot::Receiver<T>;
    type OneshotReceiverError = tokio::sync::oneshot::error::RecvError;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(absent_voters::scope(future))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        // Skip a sleep of zero. If an event arrives at the very end of a sleep, openraft randomly either finishes the
        // sleep or sleeps again for the remaining zero time.
        let pause = (!duration.is_zero()).then(|| maintenance_timer::sleep(duration));
        Box::pin(async move {
            if let Some(pause) = pause {
                pause.await;
            }
            absent_voters::wait_for_session().await;
        })
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        Box::pin(maintenance_timer::sleep(deadline.saturating_duration_since(Instant::now())))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.saturating_mul(GROWTH_MAX), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T: OptionalSend>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>) {
        TokioRuntime::oneshot()
    }
}
