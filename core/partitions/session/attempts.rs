//! Checks that the retry of a handler repeats the calls of its failed attempts.
//!
//! # Problem
//! A retry gets the stored replies to its [nested calls](super::nested). That is right only if the handler does the same again.
//!
//! ```text
//!  attempt 1   reserve() ─▶ runs           the next step fails   release() ─▶ runs   Err
//!  attempt 2   reserve() ─▶ stored reply   the next step works                       Ok, and nothing is reserved
//! ```
//!
//! # Rule
//! A failed attempt stores its calls that may have taken effect, as [`FailedAttempts`]. A retry has *diverged* if it changes the
//! content of one, or is about to finish without one. tumen can't know whether the handler has undone them, so such a retry
//! commits nothing. A handler that has undone its calls says so, and its next attempt derives other keys.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::keys::{KeyConflict, derived_key};
use super::nested::{NestedCalls, OuterRequest};
use crate::partitions::failure::{Cause, Failure};
use crate::partitions::identity::KeyDigest;
use crate::partitions::reject_reason::RejectReason;
use crate::partitions::request::{CallError, MessageId, Reply};
use crate::table::attempts::{DerivedCall, FailedAttempts};

/// Number of calls that are stored for one request. The oldest make way, because a handler undoes its calls at its end.
const CALLS_MAX: usize = 1024;
/// Number of calls that an error lists.
const LISTED_MAX: usize = 8;

/// One run of a handler, with its calls.
#[derive(Debug)]
pub struct Attempt {
    /// The request for which it runs.
    pub request: OuterRequest,
    /// Numbers its calls.
    pub numbers: NestedCalls,
    /// True if the handler's error declares that it has undone its calls.
    pub is_undone: bool,
    /// False while the cluster's version doesn't allow storing attempts.
    is_checked: bool,
    past: FailedAttempts,
    calls: Vec<(DerivedCall, CallOutcome)>,
    /// True if a call's outcome is unknown, and the handler has begun no call since.
    ends_in_doubt: bool,
    has_diverged: bool,
    allows_retry: bool,
}

/// What a handler knows about one of its calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallOutcome {
    /// The call may have run, or may still run.
    Unknown,
    /// The receiver has replied, and may have changed something.
    Answered,
    /// The receiver has replied, and has changed nothing.
    Unchanged,
    /// The call has not run. That says nothing about an earlier attempt's call with the same key.
    NotHandled,
    /// An earlier attempt has made the call with other content.
    Conflict,
    /// The receiver's own retry has diverged.
    Diverged,
}

impl Attempt {
    /// Begins the attempt that follows these.
    pub fn new(request: OuterRequest, past: FailedAttempts) -> Self {
        Self {
            request,
            numbers: NestedCalls::default(),
            is_undone: false,
            is_checked: !past.is_empty(),
            past,
            calls: Vec::new(),
            ends_in_doubt: false,
            has_diverged: false,
            allows_retry: false,
        }
    }

    /// Records that a call begins. Returns its index for [`Self::end_call`], unless the request stores no attempts.
    pub fn begin_call(&mut self, call: DerivedCall, may_store: bool) -> Option<usize> {
        self.request.id()?;
        self.is_checked |= may_store;
        self.ends_in_doubt = false;
        self.calls.push((call, CallOutcome::Unknown));
        Some(self.calls.len() - 1)
    }

    /// Records the reply to a call. `has_lost_runs` is true if the receiver's handler may have run without responding.
    pub fn end_call(&mut self, index: usize, key: KeyDigest, reply: &Reply, has_lost_runs: bool) {
        // A handler may have kept the future of a call for a later handler.
        let Some((_, outcome)) = self.calls.get_mut(index).filter(|(call, _)| call.key == key.0) else {
            return;
        };
        self.ends_in_doubt |= reply.as_ref().is_err_and(is_from_unknown_outcome);
        *outcome = match reply {
            Ok(_) => CallOutcome::Answered,
            Err(_) if KeyConflict::of(reply).is_some() => CallOutcome::Conflict,
            Err(err) if RejectReason::of(err) == Some(RejectReason::Diverged) => CallOutcome::Diverged,
            Err(err) if has_lost_runs || (err.maybe_changed() && err.failure().is_none()) => {
                CallOutcome::Unknown
            }
            Err(err) if err.maybe_changed() => CallOutcome::Answered,
            Err(CallError::Rejected(failure)) if failure.rejection().is_none() => CallOutcome::Unchanged,
            Err(_) => CallOutcome::NotHandled,
        };
    }

    /// Judges the handler's result. `is_final` is true if no attempt would follow it. `change_count` is the number of the
    /// handler's possible changes to other actors, with or without a derived key.
    pub fn handle_ended(&mut self, reply: &Reply, is_final: bool, change_count: u32) {
        if !self.is_checked {
            return;
        }
        let has_conflict = self
            .calls
            .iter()
            .any(|(_, outcome)| matches!(outcome, CallOutcome::Conflict | CallOutcome::Diverged));
        self.has_diverged = has_conflict || (is_final && !self.omitted().is_empty());

        let has_only_derived_keys = self.with_effect().count() == change_count as usize;
        let is_in_doubt = self.ends_in_doubt && reply.as_ref().is_err_and(is_from_unknown_outcome);
        self.allows_retry = self.has_diverged || (is_in_doubt && has_only_derived_keys);
    }

    /// True if the handler's result must be replaced with [`Self::error`].
    pub const fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// True if the failure must not be stored as the reply to an idempotency key, because a retry can complete the work.
    pub const fn allows_retry(&self) -> bool {
        self.allows_retry
    }

    /// True if the next attempt derives other keys. A handler can't have undone a call that only an earlier attempt has made.
    pub fn starts_afresh(&self) -> bool {
        self.is_undone && self.is_checked && !self.has_diverged && self.omitted().is_empty()
    }

    /// All calls of this attempt and of the earlier ones.
    pub fn all_calls(&self) -> impl Iterator<Item = &DerivedCall> {
        self.calls.iter().map(|(call, _)| call).chain(&self.past.calls)
    }

    /// The calls whose keys have to be kept after this attempt has failed.
    pub fn calls_to_keep(&self) -> Vec<DerivedCall> {
        if !self.is_checked || self.starts_afresh() {
            return Vec::new();
        }
        // An earlier call may have run only after its own attempt had ended, and no further attempt would keep its key.
        let earlier = if self.has_diverged { self.omitted() } else { Vec::new() };
        self.with_effect().chain(earlier).cloned().collect()
    }

    /// A partition has been `asked` about these keys, and has `found` some to have had an effect, each with the failed attempts
    /// of its receiver. Returns the calls of those attempts.
    pub fn handle_kept(&mut self, asked: &[u128], found: &[(u128, Bytes)]) -> Vec<DerivedCall> {
        let mut unchanged: BTreeSet<u128> = asked.iter().copied().collect();
        let mut indirect = Vec::new();
        for (key, attempts) in found {
            unchanged.remove(key);
            let calls = FailedAttempts::decode(attempts).calls;
            indirect.extend(calls.into_iter().map(|call| DerivedCall { is_indirect: true, ..call }));
        }

        for (call, outcome) in &mut self.calls {
            if *outcome == CallOutcome::Answered && unchanged.contains(&call.key) {
                *outcome = CallOutcome::Unchanged;
            }
        }
        self.past.calls.extend(indirect.iter().cloned());
        indirect
    }

    /// Returns what the next attempt has to know, if this one has failed.
    pub fn to_stored(&self) -> FailedAttempts {
        let Some(id) = self.request.id().filter(|_| self.is_checked) else {
            return FailedAttempts::default();
        };
        if self.starts_afresh() {
            return FailedAttempts::afresh(derived_key(KeyDigest(id), b"afresh").0);
        }

        // A key that is in this set adds no call.
        let mut seen: BTreeSet<u128> =
            self.calls_with(|outcome| outcome == CallOutcome::Unchanged).map(|call| call.key).collect();
        let all = self.past.calls.iter().chain(self.with_effect());
        let mut calls: Vec<DerivedCall> = all.filter(|call| seen.insert(call.key)).cloned().collect();
        calls.drain(..calls.len().saturating_sub(CALLS_MAX));

        let id = if calls.is_empty() { self.past.id } else { Some(id) };
        FailedAttempts { id, calls, has_diverged: self.has_diverged }
    }

    /// Returns the error of an attempt that has diverged. `name_of` returns the name of a method.
    pub fn error(&self, name_of: &dyn Fn(MessageId) -> String) -> CallError {
        let changed: Vec<_> = self.calls_with(|outcome| outcome == CallOutcome::Conflict).collect();
        let diverged: Vec<_> = self.calls_with(|outcome| outcome == CallOutcome::Diverged).collect();
        let mistake = if !changed.is_empty() {
            format!("has made {} with other content", list(&changed, name_of))
        } else if !diverged.is_empty() {
            format!("has made {}, whose own retry has changed or omitted a call", list(&diverged, name_of))
        } else {
            format!("has omitted {}", list(&self.omitted(), name_of))
        };

        let effective = list(&self.to_stored().calls.iter().collect::<Vec<_>>(), name_of);
        let remedy = if matches!(self.request, OuterRequest::Stored(..)) {
            "once the handler or you have undone them, run `tumen messages retry --afresh`; once the retry can repeat them, run \
             `tumen messages retry`; or finish the work yourself and run `tumen messages drop`"
        } else {
            "undo them and use another idempotency key, or finish the work yourself"
        };

        let text = format!(
            "these calls may have taken effect: {effective}; {remedy}; the handler has stopped because its retry {mistake}; \
             a retry must repeat the calls of a failed attempt, unless that has returned `Error::undone`"
        );
        CallError::WorkerFailed(Failure::new(Cause::RuntimeRejection(RejectReason::Diverged), text))
    }

    /// The calls of earlier attempts that this one hasn't repeated.
    fn omitted(&self) -> Vec<&DerivedCall> {
        if self.past.calls.is_empty() {
            return Vec::new();
        }
        let repeated: BTreeSet<u128> =
            self.calls_with(|outcome| outcome != CallOutcome::NotHandled).map(|call| call.key).collect();
        self.past.calls.iter().filter(|call| !call.is_indirect && !repeated.contains(&call.key)).collect()
    }

    fn with_effect(&self) -> impl Iterator<Item = &DerivedCall> {
        self.calls_with(|outcome| !matches!(outcome, CallOutcome::Unchanged | CallOutcome::NotHandled))
    }

    fn calls_with(&self, is_wanted: fn(CallOutcome) -> bool) -> impl Iterator<Item = &DerivedCall> {
        self.calls.iter().filter(move |(_, outcome)| is_wanted(*outcome)).map(|(call, _)| call)
    }
}

/// Describes a half-done run whose schedule was cancelled. `name_of` returns the name of a method.
pub fn describe_cancelled(run: &FailedAttempts, name_of: &dyn Fn(MessageId) -> String) -> String {
    format!(
        "these calls may have taken effect: {}; their schedule was cancelled before its run had finished; undo them or \
         finish the work yourself, and run `tumen messages drop`",
        list(&run.calls.iter().collect::<Vec<_>>(), name_of)
    )
}

/// Returns whether a call's outcome is unknown, or a handler has passed on the error of such a call.
fn is_from_unknown_outcome(error: &CallError) -> bool {
    let CallError::WorkerFailed(failure) = error else {
        return matches!(
            error,
            CallError::Timeout { maybe_applied: true } | CallError::Fenced { changed: true }
        );
    };
    failure.source.as_ref().is_some_and(|source| matches!(&*source.code, "timeout" | "fenced"))
}

fn list(calls: &[&DerivedCall], name_of: &dyn Fn(MessageId) -> String) -> String {
    let describe = |call: &&DerivedCall| {
        format!("{} to {:?}", name_of(call.method), String::from_utf8_lossy(&call.receiver))
    };
    let mut parts: Vec<String> = calls.iter().take(LISTED_MAX).map(describe).collect();
    if calls.len() > LISTED_MAX {
        parts.push(format!("and {} more", calls.len() - LISTED_MAX));
    }
    parts.join(", ")
}
