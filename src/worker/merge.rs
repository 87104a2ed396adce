//! Workers whose state can diverge in two clusters that cannot reach each other, and be merged when they meet.
//!
//! ```text
//!  one side    {milk, tea} ─┐                     ┌─ merge(&self, other) ─▶ missing data, as changes ─▶ every replica
//!  other side  {milk, rye} ─┴─ they meet again ───┘
//! ```

use bytes::Bytes;
use tumen_actors::calls::MergeError;

use super::replicated::Replicated;
use crate::message::store;

/// A replicated worker whose diverged states can be merged without loss. Enable merging in the registration:
/// `.replicated::<Carts>(|w| w.handles::<Add>().merges())`.
///
/// During a network partition, both sides of a cluster may continue. When they meet again, the nodes of one side join the
/// other side. Each of them keeps the last state of its replicas and sends it to the partitions' primaries on the other
/// side, which merge it.
///
/// # Requirements
/// A primary may receive the same state from several nodes, more than once and in any order. It may also receive a part of
/// it, because a primary can fail during the merge. Nevertheless all replicas must reach the same state, and a late state
/// must not undo anything. The merge must therefore be the *join of a semilattice*. Write `a ∪ b` for the result of applying
/// the changes of `a.merge(b)` to `a`, in order. The following must hold for all states that handlers and merges can
/// produce:
///
/// - Commutative: `a ∪ b` equals `b ∪ a`. Neither side is preferred.
/// - Associative: `(a ∪ b) ∪ c` equals `a ∪ (b ∪ c)`. The order in which states arrive does not matter.
/// - Idempotent: `(a ∪ b) ∪ b` equals `a ∪ b`. Data that exists already is not changed, and the merge should return no
///   changes for it.
/// - Divisible: each single change results in a state that may be served, and after any number of changes the rest can still
///   be merged. Many changes are logged in several parts. No handler runs between them, but queries can see an intermediate
///   state, and so can the next primary if this one fails.
/// - [`Default`] adds nothing. A state that equals a new one is not sent.
///
/// Handlers must follow the same order: a change must result in a greater state, or an older state that arrives later undoes
/// it. This has three consequences. Store a removal as an added entry (a *tombstone*). Store with each write the information
/// that decides which of two writes is newer. Resolve ties by data that is the same on both sides, never by which state is
/// `self`. [`Replicated::snapshot`] should write equal states in the same way.
///
/// Sets that only grow, counters with one number per node, and last-write-wins maps meet these requirements. A plain counter
/// does not. If both sides have counted to 1, the merge cannot know whether they counted the same event.
///
/// # Examples
/// A last-write-wins map with removals:
///
/// ```
/// # use std::collections::BTreeMap;
/// # use tumen::prelude::*;
/// /// The writer's timestamp and the value. The greater pair wins, so all nodes break ties in the same way.
/// type Written = (u64, Option<String>);
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Settings(BTreeMap<String, Written>);
///
/// impl Worker for Settings {
///     const KIND: &'static str = "settings";
/// }
///
/// impl Replicated for Settings {
///     type Change = (String, Written);
///
///     fn apply(&mut self, (key, written): Self::Change) {
///         self.0.insert(key, written);
///     }
/// }
///
/// impl Merge for Settings {
///     fn merge(&self, other: Self) -> Vec<Self::Change> {
///         // The other state's entries that are newer than ours, or that we don't have.
///         other.0.into_iter().filter(|(key, theirs)| self.0.get(key).is_none_or(|ours| ours < theirs)).collect()
///     }
/// }
///
/// #[derive(Serialize, Deserialize)]
/// struct Put { key: String, value: Option<String>, at: u64 }
/// impl Message for Put { type Reply = bool; }
///
/// impl Handle<Put> for Settings {
///     async fn handle(&mut self, put: Put, cx: &mut Context<Self>) -> Result<bool> {
///         let written = (put.at, put.value);
///         // An older write changes nothing here either.
///         let wins = self.0.get(&put.key).is_none_or(|ours| *ours < written);
///         if wins {
///             cx.commit(self, (put.key, written))?;
///         }
///         Ok(wins)
///     }
/// }
///
/// Node::builder("shop", "node-1").replicated::<Settings>(|w| w.handles::<Put>().merges());
///
/// // The requirements above:
/// fn join(mut one: Settings, other: &Settings) -> Settings {
///     one.merge(other.clone()).into_iter().for_each(|change| one.apply(change));
///     one
/// }
/// let of = |key: &str, at, value: Option<&str>| Settings([(key.into(), (at, value.map(Into::into)))].into());
/// let (a, b, c) = (of("color", 1, Some("red")), of("color", 2, None), of("size", 1, Some("XL")));
/// assert_eq!(join(a.clone(), &b), join(b.clone(), &a));
/// assert_eq!(join(join(a.clone(), &b), &c), join(a.clone(), &join(b.clone(), &c)));
/// assert_eq!(join(a.clone(), &b).merge(b), []);
/// ```
///
/// A set that only grows returns the missing elements: `other.0.difference(&self.0).cloned().collect()`.
pub trait Merge: Replicated {
    /// Returns the changes that add the other state's data to this state. The method itself changes nothing.
    /// The worker commits the changes afterwards, as if a handler had made them. Each change is limited to 8
    /// MiB.
    ///
    /// The primary calls this method between two handlers. Other messages to this kind of worker in the
    /// partition wait in the meantime. A large state is merged on a separate thread, so that it doesn't delay
    /// other work.
    ///
    /// If the method panics, or the other state can't be decoded, the node logs an error and discards the
    /// other state. The worker then continues unchanged.
    fn merge(&self, other: Self) -> Vec<Self::Change>;
}

/// The function [`Merge::merge`] of a worker with encoded arguments and results.
pub(super) type MergeFunction<W> = fn(&W, &[u8]) -> Result<Vec<Bytes>, MergeError>;

pub(super) fn merge_changes<W: Merge>(worker: &W, state: &[u8]) -> Result<Vec<Bytes>, MergeError> {
    let other = W::restore(state).map_err(|err| MergeError::UnreadableState(err.to_string()))?;
    let changes = worker.merge(other);
    changes
        .iter()
        .map(|change| store(change).map_err(|err| MergeError::Rejected(format!("a change {err}"))))
        .collect()
}
