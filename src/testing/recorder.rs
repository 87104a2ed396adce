//! Records the calls of a test's clients, and checks that one order explains all replies.

use std::fmt::Debug;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::MonotonicTime;
use tumen_lab::history::{Call, History, HistorySummary, Reply, Violation};

use crate::error::Result;

/// Number of partial orders that the check tries for one key. They take about 250 MB.
const EFFORT_MAX: u64 = 5_000_000;

/// A history of reads and writes of values `V` by key. Each key starts without a value. Clients share it by reference.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> tumen::Result<()> {
/// let recorder = tumen::testing::Recorder::new();
/// recorder.write("ann", 7, async { Ok(()) }).await?; // pass the call that writes
/// recorder.read("ann", async { Ok(None) }).await?;
/// assert!(recorder.check().is_err(), "an acknowledged write is missing");
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Recorder<V> {
    origin: Instant,
    /// The history, and the time of its last event.
    state: Mutex<(History<String, V>, MonotonicTime)>,
}

// Users' programs may rely on these, which the locks of parking_lot don't imply.
impl<V> std::panic::UnwindSafe for Recorder<V> {}
impl<V> std::panic::RefUnwindSafe for Recorder<V> {}

impl<V: Ord + Clone + Debug> Default for Recorder<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: Ord + Clone + Debug> Recorder<V> {
    /// Creates an empty history.
    ///
    /// ```
    /// let recorder = tumen::testing::Recorder::<u64>::new();
    /// ```
    pub fn new() -> Self {
        Self { origin: Instant::now(), state: Mutex::new((History::new(), MonotonicTime::ZERO)) }
    }

    /// Runs and records a call that reads a key.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn price_of(item: &str) -> Result<Option<u64>> { Ok(None) }
    /// # async fn f(recorder: tumen::testing::Recorder<u64>) -> Result<()> {
    /// let _ = recorder.read("tea", price_of("tea")).await; // it may fail during a fault
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The error of the call.
    pub async fn read(&self, key: &str, call: impl Future<Output = Result<Option<V>>>) -> Result<Option<V>> {
        self.record(key, Call::Read, call, |value| Reply::Value(value.clone())).await
    }

    /// Runs and records a call that sets a key to `value`.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn set_price(item: &str, cents: u64) -> Result<()> { Ok(()) }
    /// # async fn f(recorder: tumen::testing::Recorder<u64>) -> Result<()> {
    /// let _ = recorder.write("tea", 250, set_price("tea", 250)).await; // it may fail during a fault
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The error of the call.
    pub async fn write<T>(&self, key: &str, value: V, call: impl Future<Output = Result<T>>) -> Result<T> {
        self.record(key, Call::Write(value), call, |_| Reply::Done).await
    }

    /// Runs and records any operation. A failed call counts as not executed if its error says that nothing
    /// changed. Any other failed call, and any cancelled call, may take effect at any later time.
    ///
    /// # Errors
    /// The error of the call.
    ///
    /// # Panics
    /// `as_reply` returns a reply that doesn't belong to this kind of operation.
    pub async fn record<T>(
        &self,
        key: &str,
        operation: Call<V>,
        call: impl Future<Output = Result<T>>,
        as_reply: impl FnOnce(&T) -> Reply<V>,
    ) -> Result<T> {
        let id = self.add_event(|history, now| history.record_call(key.to_owned(), now, operation));
        let result = call.await;
        self.add_event(|history, now| match &result {
            Ok(value) => {
                history.record_reply(&id, now, as_reply(value)).expect("the reply fits the operation");
            }
            Err(err) if err.changed() == Some(false) => history.record_rejection(&id),
            Err(_) => {}
        });
        result
    }

    /// Checks that the history is linearizable.
    ///
    /// # Errors
    /// The error identifies the first key whose replies can't be explained by any order of the operations, or
    /// for which the search took too long.
    pub fn check(&self) -> Result<HistorySummary, Violation<String, V>> {
        self.state.lock().0.check(EFFORT_MAX)
    }

    /// Like [`Self::check`], but panics instead of returning an error.
    ///
    /// ```no_run
    /// # use {tumen::prelude::*, tumen::testing::TestCluster};
    /// # async fn f(recorder: tumen::testing::Recorder<u64>, cluster: TestCluster, client: impl Future) -> Result<()> {
    /// tokio::join!(client, cluster.random_fault());
    /// recorder.assert_linearizable();
    /// # Ok(()) }
    /// ```
    ///
    /// # Panics
    /// The check fails. The message lists the operations that contradict each other.
    #[track_caller]
    pub fn assert_linearizable(&self) -> HistorySummary {
        match self.check() {
            Ok(summary) => summary,
            Err(violation) => panic!("the history is not linearizable: {violation}"),
        }
    }

    /// Virtual time stands still between events, so each gets a nanosecond of its own.
    fn add_event<T>(&self, add: impl FnOnce(&mut History<String, V>, MonotonicTime) -> T) -> T {
        let (history, last) = &mut *self.state.lock();
        *last = (MonotonicTime::ZERO + self.origin.elapsed()).max(*last + Duration::from_nanos(1));
        add(history, *last)
    }
}
