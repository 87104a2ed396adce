//! A table of counts with a limited number of rows. When it is full, it keeps only the busiest ones.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::ops::AddAssign;
use std::time::Duration;

use foldhash::fast::FixedState;
use tumen_core::sorting::SharedSort;
use tumen_core::supervision::{ActorName, HandlerKind, Role};

const ROWS_MAX: usize = 4096;
/// A full table keeps this many rows with the most messages, as many with the most rejections, and as many with the
/// most time.
const ROWS_KEPT: usize = ROWS_MAX / 4;

/// The rows by the hash of their subject, so that a lookup allocates nothing.
#[derive(Clone, Default)]
pub(super) struct Table(HashMap<u64, Box<UsageRow<Tally>>, FixedState>);

/// What a row is about.
#[derive(Clone, Copy, Hash)]
pub(super) struct UsageKey<'a> {
    pub(super) role: Role,
    pub(super) kind: &'a str,
    pub(super) name: &'a str,
    /// The bits of an [`HandlerKind`].
    pub(super) method: u64,
    pub(super) key: &'a [u8],
}

/// The figures of an actor, a key or a method.
#[derive(Clone, Debug)]
pub struct UsageRow<T> {
    /// The actor. In the row of a method its name is empty.
    pub actor: ActorName,
    /// The method, or [`HandlerKind::Other`] for all.
    pub method: HandlerKind,
    /// The key, in the row of one.
    pub key: Vec<u8>,
    /// Its figures.
    pub figures: T,
}

/// Sums over a period. All but the rejections are estimates.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Number of handlers that have finished.
    pub messages: u64,
    /// Their time, including what they have awaited.
    pub busy: Duration,
    /// Number of them whose wait is known.
    pub waits: u64,
    /// The time from the arrival of these messages to their handlers.
    pub waited: Duration,
    /// Number of messages that were shed, or expired before their turn.
    pub rejected: u64,
    /// Number of those that were shed because the node is saturated.
    pub rejected_by_node: u64,
}

/// The figures of the last 5 to 10 s.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Rates {
    /// Handled messages per second.
    pub per_second: f64,
    /// Messages per second that were shed, or expired before their turn.
    pub refused_per_second: f64,
    /// Seconds in handlers per second.
    pub busy: f64,
    /// Mean time from the arrival of a message to its handler, if that is known for any.
    pub wait: Option<Duration>,
}

impl Table {
    pub(super) fn add(&mut self, subject: UsageKey<'_>, tally: Tally) {
        let id = subject.id();
        if let Some(row) = self.0.get_mut(&id) {
            row.figures += tally;
            return;
        }

        if self.len() >= ROWS_MAX {
            self.keep_busiest();
        }
        let row = UsageRow {
            actor: ActorName::new(subject.role, subject.kind, subject.name),
            method: HandlerKind::from_bits(subject.method),
            key: subject.key.to_vec(),
            figures: tally,
        };
        self.0.insert(id, Box::new(row));
    }

    /// Adds all rows of another table, also beyond the limit.
    pub(super) fn merge(&mut self, other: &Self) {
        for (id, row) in &other.0 {
            self.0.entry(*id).and_modify(|own| own.figures += row.figures).or_insert_with(|| row.clone());
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, subject: UsageKey<'_>) -> bool {
        self.0.contains_key(&subject.id())
    }

    /// Returns the number of rows that match.
    pub(super) fn count(&self, matches: &dyn Fn(&UsageRow<Tally>) -> bool) -> usize {
        self.0.values().filter(|row| matches(row)).count()
    }

    pub(super) fn into_sorted(self) -> Vec<UsageRow<Tally>> {
        let mut rows: Vec<_> = self.0.into_values().map(|row| *row).collect();
        rows.shared_sort_by(|one, other| one.order().cmp(&other.order()));
        rows
    }

    /// Frees at least a quarter of the rows, so that its cost is shared by many new ones.
    fn keep_busiest(&mut self) {
        let least_kept = [0, 1, 2].map(|at| {
            let mut ranks: Vec<_> = self.0.iter().map(|(id, row)| row.ranks(*id)[at]).collect();
            *ranks.select_nth_unstable(self.0.len() - ROWS_KEPT).1
        });
        self.0.retain(|id, row| row.ranks(*id).iter().zip(&least_kept).any(|(rank, least)| rank >= least));
    }
}

impl<'a> UsageKey<'a> {
    pub(super) const fn new(role: Role, kind: &'a str, name: &'a str) -> Self {
        Self { role, kind, name, method: HandlerKind::Other.to_bits(), key: &[] }
    }

    pub(super) fn of(actor: &'a ActorName) -> Self {
        Self::new(actor.role, &actor.kind, &actor.name)
    }

    fn id(self) -> u64 {
        FixedState::default().hash_one(self)
    }
}

impl UsageRow<Tally> {
    /// Returns the rates, if the sums cover this time.
    pub(super) fn over(self, span: Duration) -> UsageRow<Rates> {
        let Tally { messages, busy, waits, waited, rejected, .. } = self.figures;
        let figures = Rates {
            per_second: messages as f64 / span.as_secs_f64(),
            refused_per_second: rejected as f64 / span.as_secs_f64(),
            busy: busy.div_duration_f64(span),
            wait: (waits > 0).then(|| waited.div_f64(waits as f64)),
        };
        UsageRow { actor: self.actor, method: self.method, key: self.key, figures }
    }

    fn order(&self) -> (&ActorName, u64, &[u8]) {
        (&self.actor, self.method.to_bits(), &self.key)
    }

    /// The id breaks ties, so that the order of the map decides nothing.
    const fn ranks(&self, id: u64) -> [(u64, u64); 3] {
        let Tally { messages, busy, rejected, .. } = self.figures;
        [(messages, id), (rejected, id), (busy.as_nanos() as u64, id)]
    }
}

impl Tally {
    /// Returns `number` as a share of the row's handled and shed messages.
    pub(super) fn share_of(&self, number: u64) -> f64 {
        number as f64 / (self.messages + self.rejected).max(1) as f64
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.busy += other.busy;
        self.waits += other.waits;
        self.waited += other.waited;
        self.rejected += other.rejected;
        self.rejected_by_node += other.rejected_by_node;
    }
}
