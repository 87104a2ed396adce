//! Measures how busy a node's actors, keys and methods are, in a fixed amount of memory.
//!
//! ```text
//!  quick handlers ─▶ Sampler ─┐                   ┌ tables of the last 5 to 10 s ─▶ `tumen top`, placement by load
//!  slow handlers, refusals ───┴▶ under one lock ──┴ totals of each method ────────▶ metrics
//! ```
//!
//! A fast handler that isn't sampled only decrements a per-thread counter. It takes no lock, and reads no clock.

mod sampler;
mod table;
mod threads;
mod windows;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;
use tumen_core::partitions::request::MessageId;
use tumen_core::supervision::{ActorName, HandlerKind, Role};

use self::sampler::Sampler;
pub use self::table::{Rates, Tally, UsageRow};
use self::table::{Table, UsageKey};
pub(crate) use self::threads::ThreadMeter;
pub use self::windows::View;
use self::windows::Windows;

/// A handler that has waited this long is always counted. A few of them can keep an actor busy, and samples would miss them.
pub(crate) const COUNTED_FROM: Duration = Duration::from_millis(10);
/// Number of methods that have totals of their own. Further ones share the kind `(other)`.
const METHODS_MAX: usize = 1024;
/// Number of bytes of a worker's or shard's key that are kept.
const KEY_LEN_MAX: usize = 256;
/// No entity has a longer id, but a rejected message may name one.
const ID_LEN_MAX: usize = 2 * tumen_core::entities::KEY_LEN_MAX;
/// A node counts as saturated if it sheds this share of a method's messages.
const FULL_FROM: f64 = 0.01;
/// If this many actors of a kind shed messages, they are probably waiting for a shared resource.
const MANY_FROM: usize = 5;
/// Callers retry, so a higher utilisation would overstate the demand.
const FULLNESS_MAX: f64 = 2.0;

/// A copy of a key. A short one needs no allocation.
pub type KeyBytes = SmallVec<u8, 40>;

/// The measurements of one node.
#[derive(Default)]
pub struct Usage {
    sampler: Sampler,
    records: Mutex<Records>,
    /// The highest utilisation among the declared limits, as the bits of an `f64`.
    limits_busy: AtomicU64,
    /// The value of [`Self::threads_busy`], as the bits of an `f64`.
    threads_busy: AtomicU64,
}

#[derive(Default)]
struct Records {
    recent: Windows,
    totals: Table,
}

/// Which limit has shed a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Its actor is too busy. Further nodes wouldn't help.
    Actor,
    /// The node's threads are saturated, or a concurrency limit is reached.
    Node,
}

/// The receiver of a message.
#[derive(Clone, Copy)]
pub struct Receiver<'a> {
    /// The actor, or the worker that runs the entity. `None` for a query that a replica serves.
    pub actor: Option<&'a ActorName>,
    /// The id of the entity.
    pub entity: Option<&'a str>,
    /// The handler that receives the message.
    pub method: HandlerKind,
}

/// A running handler that is measured.
#[derive(Clone, Copy)]
pub struct Sample {
    /// Number of handlers for which it stands.
    pub(crate) weight: u16,
    pub(crate) begun_at: Instant,
}

impl Usage {
    /// Called when a handler starts. Returns a sample if this handler is to be measured.
    #[inline]
    pub fn sample(&self, method: HandlerKind) -> Option<Sample> {
        let weight = self.sampler.pick(method.to_bits())?;
        Some(Sample { weight, begun_at: Instant::now() })
    }

    /// Records a sampled handler that has finished.
    #[cold]
    pub fn record(&self, receiver: Receiver<'_>, sample: Sample, arrived_at: Option<Instant>) {
        let now = Instant::now();
        let mut tally = Tally { messages: sample.weight.into(), ..Tally::default() };
        if let Some(arrived_at) = arrived_at {
            tally.waits = tally.messages;
            tally.waited = (sample.begun_at - arrived_at) * sample.weight.into();
        }
        self.add(receiver, tally, sample, now);
    }

    /// Counts a message that was shed, or expired before its turn. For an entity, `actor` is the worker that runs it.
    #[cold]
    pub(crate) fn count_rejection(
        &self,
        actor: &ActorName,
        entity: Option<&str>,
        method: MessageId,
        limit: Limit,
    ) {
        let receiver = Receiver { actor: Some(actor), entity, method: HandlerKind::Message(method) };
        let now = Instant::now();
        let tally =
            Tally { rejected: 1, rejected_by_node: (limit == Limit::Node).into(), ..Tally::default() };
        self.add(receiver, tally, Sample { weight: 0, begun_at: now }, now);
    }

    /// Counts a message that this node sends to the worker or shard that owns a key. The sender counts it because most
    /// receivers never see the key.
    #[inline]
    pub fn count_key(&self, key: &[u8], owner: impl FnOnce() -> Option<ActorName>) {
        if let Some(weight) = self.sampler.pick(HandlerKind::Other.to_bits()) {
            self.add_key(key, owner(), weight);
        }
    }

    /// The watchdog calls this twice a second.
    pub(crate) fn end_round(&self, threads_busy: f64) {
        self.sampler.end_round();
        self.records.lock().recent.advance(Instant::now());
        self.threads_busy.store(threads_busy.to_bits(), Ordering::Relaxed);
    }

    /// Records the highest utilisation among the declared limits.
    pub(crate) fn set_limits_busy(&self, utilisation: f64) {
        self.limits_busy.store(utilisation.to_bits(), Ordering::Relaxed);
    }

    /// The rates of this node's entities, sorted by name.
    pub fn entities(&self) -> Vec<(ActorName, Rates)> {
        self.rates(View::Entities, &[]).into_iter().map(|row| (row.actor, row.figures)).collect()
    }

    /// The totals of each method since the node's start.
    pub fn totals(&self) -> Vec<UsageRow<Tally>> {
        let totals = self.records.lock().totals.clone();
        totals.into_sorted()
    }

    /// How busy the node was in the last seconds, from 0 to 1. Each reading is the higher of two shares: that of the
    /// application's threads, and that of the CPUs which the process may use.
    pub fn threads_busy(&self) -> f64 {
        f64::from_bits(self.threads_busy.load(Ordering::Relaxed))
    }

    /// The node's utilisation, from 0 to 2. It equals [`Self::threads_busy`] until the node, or many of its actors,
    /// shed a method. From then on, it is the ratio of that method's messages to the admitted ones.
    pub fn fullness(&self) -> f64 {
        let now = Instant::now();
        let methods = self.records.lock().recent.read(View::Methods, now);

        let mut fullness = self.threads_busy();
        for UsageRow { actor, figures, .. } in methods.table.into_sorted() {
            let is_widespread = figures.rejected > 0 && self.rejecting_actors(&actor) >= MANY_FROM;
            let rejected =
                figures.share_of(if is_widespread { figures.rejected } else { figures.rejected_by_node });
            if rejected >= FULL_FROM {
                fullness = fullness.max(1.0 / (1.0 - rejected));
            }
        }
        // A declared limit that is fully used makes the node as full as busy threads do.
        fullness.max(f64::from_bits(self.limits_busy.load(Ordering::Relaxed))).min(FULLNESS_MAX)
    }

    /// Returns whether the node has recently shed any method, because its threads are saturated or a concurrency limit
    /// is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.records.lock().recent.count(View::Methods, &is_rejected_by_node) > 0
    }

    /// As [`Self::is_full`], for one method.
    #[cold]
    pub fn is_full_for(&self, kind: &str, method: MessageId) -> bool {
        let matches = |row: &UsageRow<Tally>| {
            row.method == HandlerKind::Message(method) && row.actor.kind == kind && is_rejected_by_node(row)
        };
        self.records.lock().recent.count(View::Methods, &matches) > 0
    }

    /// Returns the number of actors with this role and kind that shed messages.
    fn rejecting_actors(&self, like: &ActorName) -> usize {
        let view = if like.role == Role::Entity { View::Entities } else { View::Placed };
        let matches = |row: &UsageRow<Tally>| {
            // A sender also counts its rejected casts to actors on other nodes.
            let runs_here = row.figures.messages > 0;
            runs_here
                && row.figures.rejected > 0
                && row.actor.role == like.role
                && row.actor.kind == like.kind
        };
        self.records.lock().recent.count(view, &matches)
    }

    /// The rates for one view. `running` has the handlers that have not finished, with their ages.
    pub(crate) fn rates(&self, view: View, running: &[(Receiver<'_>, Duration)]) -> Vec<UsageRow<Rates>> {
        let now = Instant::now();
        let mut recent = self.records.lock().recent.read(view, now);
        for (receiver, age) in running {
            if let Some(subject) = receiver.subject(view) {
                recent.table.add(subject, Tally { busy: recent.span.min(*age), ..Tally::default() });
            }
        }
        recent.table.into_sorted().into_iter().map(|row| row.over(recent.span)).collect()
    }

    fn add(&self, receiver: Receiver<'_>, tally: Tally, sample: Sample, now: Instant) {
        let Some(mut method) = receiver.subject(View::Methods) else { return };

        let mut records = self.records.lock();
        for view in [View::Placed, View::Entities, View::Methods] {
            if let Some(subject) = receiver.subject(view) {
                records.recent.add(view, subject, tally, sample, now);
            }
        }

        if records.totals.len() >= METHODS_MAX && !records.totals.contains(method) {
            method = UsageKey::new(method.role, "(other)", "");
        }
        let busy = (now - sample.begun_at) * sample.weight.into();
        records.totals.add(method, Tally { busy, ..tally });
    }

    #[cold]
    fn add_key(&self, key: &[u8], owner: Option<ActorName>, weight: u16) {
        let Some(owner) = owner else { return };
        let subject = UsageKey { key: &key[..key.len().min(KEY_LEN_MAX)], ..UsageKey::of(&owner) };
        let tally = Tally { messages: weight.into(), ..Tally::default() };

        let now = Instant::now();
        self.records.lock().recent.add(View::Keys, subject, tally, Sample { weight, begun_at: now }, now);
    }
}

impl<'a> Receiver<'a> {
    /// Returns its row in a view. Hooks and the runtime's own workers have none.
    fn subject(self, view: View) -> Option<UsageKey<'a>> {
        if !matches!(self.method, HandlerKind::Message(_) | HandlerKind::Timer) {
            return None;
        }
        let own = match self.entity {
            Some(id) => {
                let (kind, key) = id.split_once('/').filter(|_| id.len() <= ID_LEN_MAX)?;
                UsageKey::new(Role::Entity, kind, key)
            }
            None => UsageKey::of(self.actor.filter(|actor| !actor.is_built_in())?),
        };

        match view {
            View::Placed => self.actor.map(UsageKey::of),
            View::Entities => self.entity.map(|_| own),
            View::Methods => Some(UsageKey { name: "", method: self.method.to_bits(), ..own }),
            View::Keys => None,
        }
    }
}

fn is_rejected_by_node(row: &UsageRow<Tally>) -> bool {
    row.figures.share_of(row.figures.rejected_by_node) >= FULL_FROM
}
