//! Shares the [`Crowd`] of each slow method between all actors of its kind on a node. A call of a quick method only reads a number here.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::admission::{Crowd, Handled, Work};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::wire::stable_hash;
use tumen_core::{Moment, SortedMap};

/// A quick method takes the lock only if it shares one of these with a slow one.
const BUCKETS: usize = 1024;

/// The running handlers of one node's slow methods.
#[derive(Debug)]
pub(crate) struct Crowds {
    origin: Instant,
    /// Number of crowds that count their handlers, by the id of their method.
    counting: [AtomicU16; BUCKETS],
    /// Only registered methods get an entry, which bounds the map.
    by_method: Mutex<SortedMap<KindMethod, Crowd>>,
}

/// Several kinds can handle the same message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KindMethod {
    kind: u64,
    method: MessageId,
}

/// One handler in a crowd. Dropping it takes the handler out.
#[derive(Debug)]
pub(crate) struct Permit {
    crowds: Arc<Crowds>,
    key: KindMethod,
    since: Instant,
    within: Duration,
    /// See [`Handled::is_cut_short`].
    pub(crate) is_cut_short: bool,
}

impl Crowds {
    pub(crate) fn new() -> Self {
        let counting = [const { AtomicU16::new(0) }; BUCKETS];
        Self { origin: Instant::now(), counting, by_method: Mutex::default() }
    }

    /// Returns whether a call of this method has to [enter](Self::enter).
    #[inline]
    pub(crate) fn may_count(&self, method: MessageId) -> bool {
        self.bucket(method).load(Ordering::Relaxed) > 0
    }

    /// Admits a call whose handler is next. `None`: its method is quick.
    #[cold]
    pub(crate) fn enter(
        self: &Arc<Self>,
        kind: &str,
        method: MessageId,
        deadline: Instant,
        work: Work,
    ) -> Result<Option<Box<Permit>>, CallError> {
        let key = KindMethod::new(kind, method);
        let mut by_method = self.by_method.lock();
        let Some(crowd) = by_method.get_mut(&key).filter(|crowd| crowd.is_needed()) else { return Ok(None) };

        let since = Instant::now();
        let within = deadline.saturating_duration_since(since);
        if !crowd.handle_turn(Moment::ZERO + (since - self.origin), within, work) {
            return Err(CallError::Overloaded);
        }
        Ok(Some(Box::new(Permit { crowds: Arc::clone(self), key, since, within, is_cut_short: false })))
    }

    /// Records a slow handler that has just ended, and had no permit.
    pub(crate) fn record(&self, kind: &str, method: MessageId, took: Duration, deadline: Instant) {
        let within = (deadline + took).saturating_duration_since(Instant::now());
        self.add_sample(KindMethod::new(kind, method), Handled { took, within, is_cut_short: false });
    }

    fn add_sample(&self, key: KindMethod, handled: Handled) {
        let mut by_method = self.by_method.lock();
        let crowd = by_method.entry(key).or_default();
        let was_needed = crowd.is_needed();
        crowd.handle_measured(Moment::ZERO + self.origin.elapsed(), handled);

        if crowd.is_needed() && !was_needed {
            self.bucket(key.method).fetch_add(1, Ordering::Relaxed);
        } else if was_needed && !crowd.is_needed() {
            self.bucket(key.method).fetch_sub(1, Ordering::Relaxed);
        }
    }

    #[inline]
    const fn bucket(&self, method: MessageId) -> &AtomicU16 {
        &self.counting[method.0 as usize % BUCKETS]
    }
}

impl KindMethod {
    fn new(kind: &str, method: MessageId) -> Self {
        Self { kind: stable_hash(kind.as_bytes()), method }
    }
}

impl Permit {
    /// Its handler has returned.
    pub(crate) fn record(&self) {
        let handled =
            Handled { took: self.since.elapsed(), within: self.within, is_cut_short: self.is_cut_short };
        self.crowds.add_sample(self.key, handled);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(crowd) = self.crowds.by_method.lock().get_mut(&self.key) {
            crowd.handle_left();
        }
    }
}
