//! Search for one order that explains all operations on one key.
//!
//! ```text
//! placed: write 1, read 1          ┌─ write 2 ─▶ …
//! state:  1                      ──┤                       candidates: called before the first unplaced reply
//! not placed: write 2, write 3 …   └─ write 3 ─▶ …
//! ```
//!
//! The algorithm is that of Wing and Gong (1993), with the cache of Lowe (2017): two partial orders that placed the
//! same operations and left the same state have the same future. Four rules keep the search small:
//!
//! * An operation that changes nothing and is correct now is placed immediately. It does no harm here, and might not
//!   fit later.
//! * An operation without a reply is placed only if an operation with a reply needs its effect. Elsewhere its value
//!   would be overwritten unread, or the operation could as well come later.
//! * The cache stores 128 bits for each partial order, independent of its length. A collision is less likely than a
//!   hardware fault.
//! * A value that a read still needs is not overwritten if no remaining operation can restore it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{Call, Operation, Reply};
use tumen_core::random;
use tumen_core::time::MonotonicTime;

/// Reason why operations count as not explained.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding<V> {
    /// No order explains them.
    Contradiction {
        /// Largest number of operations that could be placed.
        placed: usize,
        /// The operations that could have come next, none of which fits. Or the operations that still need a value that
        /// no remaining operation can restore.
        blocked: Vec<Operation<V>>,
    },
    /// The search reached its limit, without a result.
    LimitReached {
        /// Number of partial orders that were tried.
        effort: u64,
    },
}

impl<V: fmt::Debug> fmt::Display for Finding<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Contradiction { placed, blocked } => {
                write!(
                    f,
                    "no order explains the results: after {placed} operations, none of these is possible:"
                )?;
                blocked.iter().try_for_each(|operation| write!(f, "\n  {operation}"))
            }
            Self::LimitReached { effort } => write!(f, "no result after {effort} partial orders"),
        }
    }
}

/// Searches for one order that explains the operations on a key with the value `initial`. Returns the number of partial
/// orders that were tried, at most `effort_max`.
///
/// # Errors
/// No order explains the operations, or the search reached `effort_max`.
pub fn explain<V: Ord + Clone>(
    initial: Option<&V>,
    operations: &[Operation<V>],
    effort_max: u64,
) -> Result<u64, Finding<V>> {
    let values = Values::of(operations);
    let mut search = Search::new(values.number(initial), &values, operations);
    match search.run(effort_max) {
        Outcome::Explained { effort } => Ok(effort),
        Outcome::LimitReached { effort } => Err(Finding::LimitReached { effort }),
        Outcome::Contradiction { placed, blocked } => Err(Finding::Contradiction {
            placed,
            blocked: blocked.into_iter().map(|at| operations[at].clone()).collect(),
        }),
    }
}

/// State of one key: the number of its value.
type State = u32;

/// The key has no value.
const ABSENT: State = 0;

/// The key has a value that no operation refers to. All such values are equivalent.
const UNREFERENCED: State = 1;

/// Values that some operation refers to, numbered from 2.
struct Values<'a, V>(BTreeMap<&'a V, State>);

impl<'a, V: Ord> Values<'a, V> {
    fn of(operations: &'a [Operation<V>]) -> Self {
        let mut values = BTreeMap::new();
        for operation in operations {
            let referenced = match (&operation.call, &operation.reply) {
                (Call::Swap { from, .. }, _) => from.as_ref(),
                (_, Some((_, Reply::Value(value)))) => value.as_ref(),
                _ => None,
            };
            if let Some(value) = referenced {
                let next = values.len() as State + UNREFERENCED + 1;
                values.entry(value).or_insert(next);
            }
        }
        Self(values)
    }

    fn number(&self, value: Option<&V>) -> State {
        value.map_or(ABSENT, |value| self.0.get(value).copied().unwrap_or(UNREFERENCED))
    }
}

/// Condition on the state under which an operation is correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StateRequirement {
    Anything,
    Equals(State),
    NotEquals(State),
}

impl StateRequirement {
    fn allows(self, state: State) -> bool {
        match self {
            Self::Anything => true,
            Self::Equals(wanted) => state == wanted,
            Self::NotEquals(unwanted) => state != unwanted,
        }
    }
}

/// An operation with a reply.
#[derive(Clone, Copy, Debug)]
struct CompletedOperation {
    called_at: MonotonicTime,
    replied_at: MonotonicTime,
    needs: StateRequirement,
    /// State after the operation. `None`: it changes nothing.
    sets: Option<State>,
    /// Index in the list of operations.
    at: usize,
}

/// An operation without a reply that may have an effect.
#[derive(Clone, Copy, Debug)]
struct PendingOperation {
    called_at: MonotonicTime,
    needs: StateRequirement,
    sets: State,
}

/// A possible next step: an operation with a reply, preceded by operations without a reply, each of which the following
/// one needs.
struct Choice {
    pending: Vec<usize>,
    completed: usize,
}

/// A partial order, and the choices that remain after it.
struct Frame {
    choices: Vec<Choice>,
    next: usize,
    /// Values to restore when the search returns to this frame.
    placed: usize,
    used: usize,
    front: usize,
    state: State,
    key: u128,
}

/// Result of the next choice.
enum StepResult {
    Placed,
    /// Other operations need this state, and no remaining operation can restore it.
    LostState(State),
    /// No choices remain.
    Exhausted,
}

enum Outcome {
    Explained { effort: u64 },
    LimitReached { effort: u64 },
    Contradiction { placed: usize, blocked: Vec<usize> },
}

struct Search {
    /// Operations with a reply, sorted by the time of the call.
    completed: Vec<CompletedOperation>,
    /// Operations without a reply, sorted by the time of the call.
    pending: Vec<PendingOperation>,
    is_placed: Vec<bool>,
    is_used: Vec<bool>,
    /// Indexes in the order in which the operations were placed.
    placed: Vec<usize>,
    used: Vec<usize>,
    /// Index of the first operation that is not placed.
    front: usize,
    state: State,
    /// Hash of the set of placed operations.
    key: u128,
    /// Cache of tried partial orders. The key combines the set of placed operations and the state after them. The value
    /// lists the sets of operations without a reply that were used.
    visited: BTreeMap<u128, Vec<Box<[usize]>>>,
    /// For each state, the number of unplaced operations with a reply that need exactly this state.
    need_counts: Vec<usize>,
    /// For each state, the number of remaining operations that can produce it.
    source_counts: Vec<usize>,
}

impl Search {
    fn new<V: Ord>(initial: State, values: &Values<'_, V>, operations: &[Operation<V>]) -> Self {
        let mut completed = Vec::new();
        let mut pending = Vec::new();
        let number = |value: &Option<V>| values.number(value.as_ref());
        for (at, Operation { call, called_at, reply }) in operations.iter().enumerate() {
            let (needs, sets) = match (call, reply.as_ref().map(|(_, reply)| reply)) {
                (Call::Read, Some(Reply::Value(value))) => (StateRequirement::Equals(number(value)), None),
                (Call::Read, _) => continue,
                (Call::Write(value), _) => (StateRequirement::Anything, Some(values.number(Some(value)))),
                (Call::Swap { from, .. }, Some(Reply::Swapped(false))) => {
                    (StateRequirement::NotEquals(number(from)), None)
                }
                (Call::Swap { from, to }, _) => {
                    let from = number(from);
                    let to = number(to);
                    (StateRequirement::Equals(from), Some(to).filter(|to| *to != from))
                }
                (Call::Delete, Some(Reply::Existed(true))) => {
                    (StateRequirement::NotEquals(ABSENT), Some(ABSENT))
                }
                (Call::Delete, Some(Reply::Existed(false))) => (StateRequirement::Equals(ABSENT), None),
                (Call::Delete, _) => (StateRequirement::Anything, Some(ABSENT)),
            };

            match (reply, sets) {
                (Some((replied_at, _)), _) => {
                    completed.push(CompletedOperation {
                        called_at: *called_at,
                        replied_at: *replied_at,
                        needs,
                        sets,
                        at,
                    });
                }
                (None, Some(sets)) => pending.push(PendingOperation { called_at: *called_at, needs, sets }),
                (None, None) => {}
            }
        }

        let states = values.0.len() + 2;
        let mut need_counts = vec![0; states];
        let mut source_counts = vec![0; states];
        for operation in &completed {
            if let StateRequirement::Equals(state) = operation.needs {
                need_counts[state as usize] += 1;
            }
            if let Some(state) = operation.sets {
                source_counts[state as usize] += 1;
            }
        }
        pending.iter().for_each(|operation: &PendingOperation| source_counts[operation.sets as usize] += 1);

        completed.sort_by_key(|operation| (operation.called_at, operation.replied_at, operation.at));
        pending.sort_by_key(|operation| operation.called_at);
        Self {
            is_placed: vec![false; completed.len()],
            is_used: vec![false; pending.len()],
            completed,
            pending,
            placed: Vec::new(),
            used: Vec::new(),
            front: 0,
            state: initial,
            key: 0,
            visited: BTreeMap::new(),
            need_counts,
            source_counts,
        }
    }

    fn run(&mut self, effort_max: u64) -> Outcome {
        if let Some(lost) = (0..).zip(&self.need_counts).find_map(|(state, _)| self.lost_state(state)) {
            return Outcome::Contradiction { placed: 0, blocked: self.operations_that_need(lost) };
        }

        let mut frames: Vec<Frame> = Vec::new();
        let mut effort = 0;
        let mut furthest = None;
        loop {
            self.place_operations_without_effect();
            if self.placed.len() == self.completed.len() {
                return Outcome::Explained { effort };
            }

            if self.is_new() {
                if effort == effort_max {
                    return Outcome::LimitReached { effort };
                }
                effort += 1;
                let choices = self.choices();
                if choices.is_empty() {
                    self.record_dead_end(
                        &mut furthest,
                        self.candidates().map(|at| self.completed[at].at).collect(),
                    );
                }
                frames.push(self.frame(choices));
            }

            loop {
                match self.try_next(&mut frames) {
                    StepResult::Placed => break,
                    StepResult::LostState(state) => {
                        let blocked = self.operations_that_need(state);
                        self.record_dead_end(&mut furthest, blocked);
                    }
                    StepResult::Exhausted => {
                        let (placed, blocked) = furthest.unwrap_or_default();
                        return Outcome::Contradiction { placed, blocked };
                    }
                }
            }
        }
    }

    /// True if no equivalent partial order was tried. An equivalent one placed the same operations, left the same
    /// state, and used no more of the operations without a reply. If it failed with more of them left, this one fails
    /// too.
    fn is_new(&mut self) -> bool {
        let visited = self.visited.entry(self.key ^ mix(u64::from(self.state) | 1 << 63)).or_default();
        let mut used: Box<[usize]> = self.used.as_slice().into();
        used.sort_unstable();
        if visited.iter().any(|less| is_subset(less, &used)) {
            return false;
        }
        visited.push(used);
        true
    }

    /// Records the longest partial order after which no operation fits.
    fn record_dead_end(&self, furthest: &mut Option<(usize, Vec<usize>)>, blocked: Vec<usize>) {
        if furthest.as_ref().is_none_or(|(placed, _)| *placed < self.placed.len()) {
            *furthest = Some((self.placed.len(), blocked));
        }
    }

    fn frame(&self, choices: Vec<Choice>) -> Frame {
        let placed = self.placed.len();
        let used = self.used.len();
        Frame { choices, next: 0, placed, used, front: self.front, state: self.state, key: self.key }
    }

    /// Returns to the latest partial order with a remaining choice, and takes that choice.
    fn try_next(&mut self, frames: &mut Vec<Frame>) -> StepResult {
        while let Some(frame) = frames.last_mut() {
            self.backtrack_to(frame);
            let Some(choice) = frame.choices.get(frame.next) else {
                frames.pop();
                continue;
            };
            frame.next += 1;
            for at in &choice.pending {
                if let Some(lost) = self.change_state(self.pending[*at].sets) {
                    return StepResult::LostState(lost);
                }
                self.is_used[*at] = true;
                self.used.push(*at);
                self.source_counts[self.pending[*at].sets as usize] -= 1;
            }
            return match self.place(choice.completed) {
                Some(lost) => StepResult::LostState(lost),
                None => StepResult::Placed,
            };
        }
        StepResult::Exhausted
    }

    fn backtrack_to(&mut self, frame: &Frame) {
        for at in self.placed.drain(frame.placed..) {
            self.is_placed[at] = false;
            let CompletedOperation { needs, sets, .. } = self.completed[at];
            if let StateRequirement::Equals(state) = needs {
                self.need_counts[state as usize] += 1;
            }
            if let Some(state) = sets {
                self.source_counts[state as usize] += 1;
            }
        }
        for at in self.used.drain(frame.used..) {
            self.is_used[at] = false;
            self.source_counts[self.pending[at].sets as usize] += 1;
        }
        self.front = frame.front;
        self.state = frame.state;
        self.key = frame.key;
    }

    /// Places an operation with a reply. Returns the state that other operations still need and none can restore, if
    /// there is one.
    fn place(&mut self, at: usize) -> Option<State> {
        let CompletedOperation { needs, sets, .. } = self.completed[at];
        self.is_placed[at] = true;
        self.placed.push(at);
        self.key ^= mix(at as u64);
        while self.is_placed.get(self.front) == Some(&true) {
            self.front += 1;
        }
        if let StateRequirement::Equals(state) = needs {
            self.need_counts[state as usize] -= 1;
        }
        let sets = sets?;
        self.source_counts[sets as usize] -= 1;
        self.change_state(sets)
    }

    /// Changes the state. Returns the previous state if other operations still need it and none can restore it.
    fn change_state(&mut self, next: State) -> Option<State> {
        let former = std::mem::replace(&mut self.state, next);
        self.lost_state(former)
    }

    fn lost_state(&self, state: State) -> Option<State> {
        let at = state as usize;
        (state != self.state && self.need_counts[at] > 0 && self.source_counts[at] == 0).then_some(state)
    }

    fn operations_that_need(&self, state: State) -> Vec<usize> {
        let needs =
            |at: &usize| !self.is_placed[*at] && self.completed[*at].needs == StateRequirement::Equals(state);
        (self.front..self.completed.len()).filter(needs).map(|at| self.completed[at].at).collect()
    }

    /// Operations with a reply that may come next: they were called before any unplaced operation received its reply.
    fn candidates(&self) -> impl Iterator<Item = usize> {
        let mut first_reply = MonotonicTime::MAX;
        (self.front..self.completed.len()).filter(|at| !self.is_placed[*at]).take_while(move |at| {
            let comes_too_late = self.completed[*at].called_at > first_reply;
            first_reply = first_reply.min(self.completed[*at].replied_at);
            !comes_too_late
        })
    }

    /// Places all operations that are correct now and change nothing, until none remains.
    fn place_operations_without_effect(&mut self) {
        loop {
            let fits = |at: &usize| {
                self.completed[*at].sets.is_none() && self.completed[*at].needs.allows(self.state)
            };
            let Some(at) = self.candidates().find(fits) else { return };
            // The state stays the same, so no other operation loses a state that it needs.
            let lost = self.place(at);
            debug_assert_eq!(lost, None);
        }
    }

    /// The possible next steps. Steps that need no operation without a reply come first, and among those the one with
    /// the earliest reply, which is usually the right one.
    fn choices(&self) -> Vec<Choice> {
        let mut candidates: Vec<usize> = self.candidates().collect();
        candidates.sort_by_key(|at| self.completed[*at].replied_at);
        let first_reply = candidates.first().map_or(MonotonicTime::MAX, |at| self.completed[*at].replied_at);
        let callable = self.pending.partition_point(|operation| operation.called_at <= first_reply);
        let mut choices = Vec::new();
        for completed in candidates {
            let needs = self.completed[completed].needs;
            if needs.allows(self.state) {
                choices.push(Choice { pending: Vec::new(), completed });
            } else {
                let mut chain = Vec::new();
                self.find_chains(callable, needs, &mut chain, &mut |chain| {
                    let pending = chain.iter().rev().copied().collect();
                    choices.push(Choice { pending, completed });
                });
            }
        }
        choices.sort_by_key(|choice: &Choice| choice.pending.len());
        choices
    }

    /// Finds all sequences of operations without a reply that lead from the present state to a needed one. `chain`
    /// contains them from the last to the first. Only one of several equivalent operations is tried.
    fn find_chains(
        &self,
        callable: usize,
        needs: StateRequirement,
        chain: &mut Vec<usize>,
        found: &mut impl FnMut(&[usize]),
    ) {
        let mut seen = BTreeSet::new();
        for at in 0..callable {
            let pending = &self.pending[at];
            let PendingOperation { needs: first, sets, .. } = pending;
            let wanted = match first {
                StateRequirement::Equals(state) => Some(*state),
                StateRequirement::Anything | StateRequirement::NotEquals(_) => None,
            };
            let free = !self.is_used[at] && !chain.contains(&at);
            if !free || !needs.allows(*sets) || !seen.insert((*sets, wanted)) {
                continue;
            }

            chain.push(at);
            if first.allows(self.state) {
                found(chain);
            } else {
                self.find_chains(callable, *first, chain, found);
            }
            chain.pop();
        }
    }
}

/// True if the sorted `whole` contains all elements of the sorted `part`.
fn is_subset(part: &[usize], whole: &[usize]) -> bool {
    let mut rest = whole.iter();
    part.len() <= whole.len() && part.iter().all(|one| rest.any(|other| other == one))
}

/// Pseudo-random 128 bits (SplitMix64, twice), the same on every platform and in every version.
fn mix(number: u64) -> u128 {
    let half = |number: u64| random::mix(0, number.wrapping_add(1));
    let low = half(number);
    u128::from(half(low ^ 0x5851_f42d_4c95_7f2d)) << 64 | u128::from(low)
}
