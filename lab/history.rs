//! Histories of reads and writes, and a check whether one order of operations explains them.
//!
//! ```text
//! ann    ├── write 1 ──┤                  ├─ read 2 ─┤          explained by: write 1, write 2, read 2, read 2
//! ben         ├──── write 2 ────┤
//! cem                                ├────── read 2 ──────┤
//!        ─────────────────────────────────────────────────▶ time
//! ```
//!
//! A store is linearizable if each operation can be assigned one instant between its call and its reply, such that all
//! replies are correct in the order of these instants (Herlihy and Wing, 1990). Keys are independent of each other, so
//! each key is checked on its own. Record the calls of the clients and their replies, and check them with
//! [`History::check`]:
//!
//! ```
//! use tumen_core::MonotonicTime;
//! use tumen_lab::history::{Call, History, Reply};
//!
//! let at = MonotonicTime::from_millis;
//! let mut history = History::new();
//! let write = history.record_call("key", at(1), Call::Write(7));
//! history.record_reply(&write, at(3), Reply::Done)?;
//! let read = history.record_call("key", at(5), Call::Read);
//! history.record_reply(&read, at(6), Reply::Value(None))?;
//! assert!(history.check(1_000_000).is_err(), "an acknowledged write was not there");
//! # Ok::<(), tumen_lab::history::InvalidReply>(())
//! ```
//!
//! An operation without a reply may have taken effect at any later time, or never.

use std::collections::BTreeMap;
use std::fmt;

use tumen_core::time::MonotonicTime;

pub mod order;

/// A client's call on one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call<V> {
    /// Read the value.
    Read,
    /// Set the value.
    Write(V),
    /// Set the value to `to` if it is `from`. `None`: no value.
    Swap {
        /// The expected value.
        from: Option<V>,
        /// The new value.
        to: Option<V>,
    },
    /// Remove the value.
    Delete,
}

/// Reply to a client's call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<V> {
    /// Reply to [`Call::Read`]: the value, if there is one.
    Value(Option<V>),
    /// Reply to [`Call::Write`] and [`Call::Delete`]: the operation took effect.
    Done,
    /// Reply to [`Call::Swap`]: true if the operation took effect.
    Swapped(bool),
    /// Reply to [`Call::Delete`]: true if there was a value.
    Existed(bool),
}

/// One call and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<V> {
    /// The call.
    pub call: Call<V>,
    /// Time of the call, taken immediately before it was sent.
    pub called_at: MonotonicTime,
    /// Time and content of the reply, with the time taken immediately after its arrival. `None`: the outcome is
    /// unknown.
    pub reply: Option<(MonotonicTime, Reply<V>)>,
}

/// The reply does not fit the call, or the call already has a reply or was rejected. The reply was not recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the call already has an answer, or the answer does not fit it; nothing was recorded")]
pub struct InvalidReply;

impl<V> Operation<V> {
    /// Creates a call without a reply.
    pub const fn new(called_at: MonotonicTime, call: Call<V>) -> Self {
        Self { call, called_at, reply: None }
    }

    /// The same operation with a reply.
    ///
    /// # Errors
    /// The reply does not fit the call, is earlier than the call, or is the second one.
    pub fn with_reply(mut self, at: MonotonicTime, reply: Reply<V>) -> Result<Self, InvalidReply> {
        let fits = matches!(
            (&self.call, &reply),
            (Call::Read, Reply::Value(_))
                | (Call::Write(_), Reply::Done)
                | (Call::Swap { .. }, Reply::Swapped(_))
                | (Call::Delete, Reply::Done | Reply::Existed(_))
        );
        if !fits || at < self.called_at || self.reply.is_some() {
            return Err(InvalidReply);
        }
        self.reply = Some((at, reply));
        Ok(self)
    }
}

impl<V: fmt::Debug> fmt::Display for Operation<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.called_at, self.call)?;
        match &self.reply {
            Some((at, reply)) => write!(f, " → {reply:?} {at}"),
            None => write!(f, " → never answered"),
        }
    }
}

/// The call that a reply belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallId<K> {
    key: K,
    at: usize,
}

/// Calls of several clients on several keys, and their replies. All times are from one clock.
#[derive(Clone, Debug)]
pub struct History<K, V> {
    /// Operations on each key. `None`: the call certainly had no effect.
    keys: BTreeMap<K, Vec<Option<Operation<V>>>>,
}

impl<K, V> Default for History<K, V> {
    fn default() -> Self {
        Self { keys: BTreeMap::new() }
    }
}

/// A summary of a history that passed the check: one order of the operations explains all replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistorySummary {
    /// Number of keys.
    pub keys: usize,
    /// Number of operations.
    pub operations: usize,
    /// Number of operations without a reply.
    pub unanswered: usize,
    /// The effort of the search, as the number of partial orders that it examined.
    pub effort: u64,
}

/// Why a history failed the check: no order of the operations was found that explains the replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation<K, V> {
    /// The key.
    pub key: K,
    /// Result of the search for this key.
    pub finding: order::Finding<V>,
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Display for Violation<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {:?}: {}", self.key, self.finding)
    }
}

impl<K: fmt::Debug, V: fmt::Debug> std::error::Error for Violation<K, V> {}

impl<K: Ord + Clone, V: Ord + Clone> History<K, V> {
    /// Creates an empty history, in which no key has a value.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records a call that is about to be sent. Its outcome is unknown until [`Self::record_reply`] or
    /// [`Self::record_rejection`].
    pub fn record_call(&mut self, key: K, at: MonotonicTime, call: Call<V>) -> CallId<K> {
        let operations = self.keys.entry(key.clone()).or_default();
        operations.push(Some(Operation::new(at, call)));
        CallId { key, at: operations.len() - 1 }
    }

    /// Records the reply to a call.
    pub fn record_reply(
        &mut self,
        id: &CallId<K>,
        at: MonotonicTime,
        reply: Reply<V>,
    ) -> Result<(), InvalidReply> {
        let slot = self.keys.get_mut(&id.key).and_then(|operations| operations.get_mut(id.at));
        let operation = slot.and_then(Option::as_mut).ok_or(InvalidReply)?;
        *operation = operation.clone().with_reply(at, reply)?;
        Ok(())
    }

    /// Records that the call had no effect, and never will.
    pub fn record_rejection(&mut self, id: &CallId<K>) {
        let slot = self.keys.get_mut(&id.key).and_then(|operations| operations.get_mut(id.at));
        if let Some(slot) = slot.filter(|slot| slot.as_ref().is_some_and(|o| o.reply.is_none())) {
            *slot = None;
        }
    }

    /// Adds the operations of another recorder with the same clock.
    pub fn merge(&mut self, other: Self) {
        for (key, operations) in other.keys {
            self.keys.entry(key).or_default().extend(operations);
        }
    }

    /// Number of operations.
    pub fn len(&self) -> usize {
        self.keys.values().flatten().flatten().count()
    }

    /// True if the history has no operations.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Operations on one key.
    pub fn operations(&self, key: &K) -> impl Iterator<Item = &Operation<V>> {
        self.keys.get(key).into_iter().flatten().flatten()
    }

    /// Checks for each key that one order explains all operations.
    ///
    /// `effort_max` limits the number of partial orders per key. Each takes about 50 bytes of memory. A million is
    /// ample for thousands of operations of a dozen clients. A search that exceeds the limit returns an error.
    pub fn check(&self, effort_max: u64) -> Result<HistorySummary, Violation<K, V>> {
        let mut summary = HistorySummary::default();
        for (key, operations) in &self.keys {
            let operations: Vec<_> = operations.iter().flatten().cloned().collect();
            let effort = order::explain(None, &operations, effort_max)
                .map_err(|finding| Violation { key: key.clone(), finding })?;
            summary.keys += 1;
            summary.operations += operations.len();
            summary.unanswered += operations.iter().filter(|o| o.reply.is_none()).count();
            summary.effort += effort;
        }
        Ok(summary)
    }
}

#[cfg(test)]
mod tests;
