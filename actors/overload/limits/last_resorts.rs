//! Shares the [`LastResort`] of each method whose calls time out between all actors of its kind on a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tumen_core::call_chain::CallChain;
use tumen_core::overload::{LastResort, Request, Sort, Tenant, Work};
use tumen_core::partitions::request::{CallError, MessageId};
use tumen_core::{MonotonicTime, SortedMap};

use super::permits::{ConcurrencyLimit, Permit};
use super::{BUCKETS, bucket_of};

/// The methods on one node whose handlers have recently finished far too late.
pub(crate) struct LastResorts {
    origin: Instant,
    /// Number of entries, by the bucket of their method.
    supervised: [AtomicU16; BUCKETS],
    /// By method and kind. Only registered methods get an entry, and [`Self::end_round`] removes it.
    entries: Mutex<SortedMap<(MessageId, String), Entry>>,
}

#[derive(Default)]
struct Entry {
    state: LastResort,
    limit: Option<Arc<ConcurrencyLimit>>,
}

/// A call whose completion has to be reported, however fast it is.
#[derive(Debug)]
pub(crate) struct Watch {
    permit: Option<Permit>,
}

impl Default for LastResorts {
    fn default() -> Self {
        Self {
            origin: Instant::now(),
            supervised: [const { AtomicU16::new(0) }; BUCKETS],
            entries: Mutex::default(),
        }
    }
}

impl LastResorts {
    /// Returns whether a call of this method has to [enter](Self::enter).
    #[inline]
    pub(crate) fn may_watch(&self, method: MessageId) -> bool {
        self.supervised[bucket_of(method)].load(Ordering::Relaxed) > 0
    }

    /// Admits a call that is next in its actor's queue, or sheds it immediately. Calls from work that has already begun
    /// are never shed.
    #[cold]
    pub(crate) fn enter(
        &self,
        kind: &str,
        method: MessageId,
        callers: &CallChain,
    ) -> Result<Watch, CallError> {
        let limit = self.entries.lock().get(&(method, kind.to_owned())).and_then(|entry| entry.limit.clone());
        let Some(limit) = limit.filter(|_| callers.work() == Work::New) else {
            return Ok(Watch { permit: None });
        };

        let tenant = callers.identity().cloned().map_or(Tenant::Anonymous, Tenant::Named);
        let permit = limit.request(Request { tenant, depth: 0, work: Work::New, sort: Sort::Handler });
        if !permit.is_granted() {
            limit.count_rejection();
            return Err(CallError::Overloaded);
        }
        Ok(Watch { permit: Some(permit) })
    }

    /// Records a handler that took `took`, and finished `late_by` after its deadline.
    #[cold]
    pub(crate) fn record(
        &self,
        kind: &str,
        method: MessageId,
        watch: Option<&Watch>,
        took: Duration,
        late_by: Duration,
    ) {
        let key = (method, kind.to_owned());
        let mut entries = self.entries.lock();
        if !entries.contains_key(&key) {
            if !LastResort::is_far_too_late(took, late_by) {
                return;
            }
            self.supervised[bucket_of(method)].fetch_add(1, Ordering::Relaxed);
        }

        let entry = entries.entry(key).or_default();
        entry.state.handle_ended(
            self.now(),
            took,
            late_by,
            watch.is_some_and(|watch| watch.permit.is_some()),
        );
        if let Some(size) = entry.state.size() {
            entry.limit.get_or_insert_with(|| ConcurrencyLimit::new(size)).resize(size);
        }
    }

    pub(super) fn end_round(&self) {
        let now = self.now();
        self.entries.lock().retain(|(method, _), entry| {
            if let Some(limit) = &entry.limit {
                limit.end_round();
            }
            let is_over = entry.state.is_over(now);
            self.supervised[bucket_of(*method)].fetch_sub(is_over.into(), Ordering::Relaxed);
            !is_over
        });
    }

    pub(super) fn limits(&self) -> Vec<(String, MessageId, Arc<ConcurrencyLimit>)> {
        let entries = self.entries.lock();
        entries
            .iter()
            .filter_map(|((method, kind), entry)| Some((kind.clone(), *method, entry.limit.clone()?)))
            .collect()
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime::ZERO + self.origin.elapsed()
    }
}
