//! Detects deadlocks among entities that wait for each other, in cases where no single call chain contains a cycle.
//!
//! ```text
//!  client 1 ─▶ A ─▶ queue of B        The call in B's queue asks who waits for A, and finds B.
//!  client 2 ─▶ B ─▶ queue of A
//! ```
//!
//! A cycle forms when a call enters a queue, so one search for each queued call finds every cycle. The search follows
//! only queued calls, because their callers are certainly still waiting. That isn't true of a call whose reply is in
//! flight.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tumen_actors::codec;
use tumen_actors::partitions::Router;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::call_chain::{ActorLabel, CallChain, cycle_error};
use tumen_core::entities::requests::WAITERS;
use tumen_core::entities::split_id;
use tumen_core::partitions::request::CallError;

/// Maximum number of entities that one search queries, with one request each. A larger cycle is broken by a timeout.
const ASKED_MAX: usize = 256;
/// Time that a call waits in a queue before the search begins. Most calls have left the queue by then.
const SEARCH_AFTER: Duration = Duration::from_millis(10);

/// Returns the delay of the search for a queued call. Two entities that call each other get different delays, so that
/// usually only one of the calls fails.
pub(crate) fn delay(target: &ActorLabel, callers: &CallChain) -> Duration {
    if callers.actors().last() < Some(target) { SEARCH_AFTER } else { 3 * SEARCH_AFTER }
}

/// Returns the error for a call in the queue of `target`, if `target` waits for one of its `callers`.
pub(super) async fn search(router: &Router, target: &ActorLabel, callers: &CallChain) -> Option<CallError> {
    // In each path every actor waits for the next, and the last one waits for the target.
    let callers = callers.actors();
    let mut paths: VecDeque<Vec<ActorLabel>> = (0..callers.len()).map(|at| callers[at..].to_vec()).collect();
    let mut seen = BTreeSet::new();
    seen.extend(callers.iter().cloned());
    while let Some(path) = paths.pop_front() {
        for chain in waiters(router, &path[0]).await.unwrap_or_default() {
            for (at, waiter) in chain.iter().enumerate() {
                if waiter == target {
                    return Some(cycle_error(&[&chain[at..], &path].concat()));
                }
                if seen.len() < ASKED_MAX && seen.insert(waiter.clone()) {
                    paths.push_back([&chain[at..], &path].concat());
                }
            }
        }
    }
    None
}

/// Fetches the call chains of the calls in an entity's queue. Returns `None` if the actor is not an entity, or its
/// primary did not respond.
async fn waiters(router: &Router, actor: &str) -> Option<Vec<Vec<ActorLabel>>> {
    let (_, key) = split_id(actor)?;
    let id = Bytes::copy_from_slice(actor.as_bytes());
    codec::decode_body(&router.call(key.as_bytes(), WAITERS, id, CallOptions::default()).await.ok()?).ok()
}
