//! Shares the concurrency slots and the queue capacity of one kind of effect fairly among a partition's entities.
//!
//! An attempt can't be preempted, so taking turns is not enough: attempts that hang would soon occupy all slots.
//! Therefore an entity that fails, or has an attempt in progress, competes only for a part of the slots.
//!
//! Each tenant has its own queue of entities, so that none waits behind a tenant that can get no permit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use tumen_core::SortedMap;
use tumen_core::entities::effects::EffectPolicy;
use tumen_core::entities::messages::Number;
use tumen_core::overload::Tenant;

use crate::decisions::fill::{FULL_COUNT, FULL_LEN, is_within_share};

/// Number of waiting effects that the entities share.
const COUNT_MAX: usize = 8 * FULL_COUNT;
/// Total length of the waiting effects that the entities share, in bytes.
const LEN_MAX: usize = 8 * FULL_LEN;

/// The class in which an entity's next attempt competes for its node's concurrency slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    /// The only attempt of an entity that doesn't fail.
    First,
    /// One of the next few, or the only attempt of an entity whose last one has failed.
    Few,
    /// Any further attempt.
    Many,
    /// In place of `First`, the attempt of a projection for which no write waits.
    Rebuild,
}

/// Finds the tenant of an entity.
pub(crate) trait Tenants: Debug + Send + Sync {
    /// Returns the tenant of the entity with this id.
    fn of_entity(&self, id: &str) -> Tenant;
}

impl Rank {
    /// All ranks, in the order of their indexes.
    pub(crate) const ALL: [Self; 4] = [Self::First, Self::Few, Self::Many, Self::Rebuild];

    /// Number of a node's concurrency slots that attempts of this rank may occupy together.
    pub(crate) fn places(self, policy: &EffectPolicy) -> usize {
        let all = usize::from(policy.concurrency);
        match self {
            Self::First | Self::Rebuild => all,
            Self::Few => (all / 4).max(1),
            Self::Many => all * 3 / 8,
        }
    }
}

/// The effects of one kind.
#[derive(Debug, Default)]
pub(super) struct Turns {
    shares: SortedMap<Arc<str>, Share>,
    lines: [TenantQueues; Rank::ALL.len()],
    /// `None` if all entities have the same tenant.
    pub(super) tenants: Option<Arc<dyn Tenants>>,
    last_ticket: u64,
    count: usize,
    len: usize,
}

/// The entities that may have an attempt of one rank.
#[derive(Debug, Default)]
struct TenantQueues {
    /// Each tenant's entities, by their tickets. Only [`Turns::next`] removes a tenant.
    by_tenant: BTreeMap<Tenant, BTreeMap<u64, Arc<str>>>,
    /// The tenants that were added since [`Turns::take_new_tenants`].
    new: Vec<Tenant>,
}

/// The effects of one kind and entity.
#[derive(Debug, Default)]
struct Share {
    /// Each has a ticket while it is ready.
    all: BTreeMap<Number, Option<u64>>,
    ready: BTreeMap<u64, Number>,
    running: BTreeSet<Number>,
    len: usize,
    is_failing: bool,
    is_rebuild: bool,
    /// Set once the entity has been in a queue.
    tenant: Option<Tenant>,
    /// The entity's position in the queues.
    ticket: u64,
}

/// What an effect does, as far as turns depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    None,
    Ready,
    Running,
}

impl Turns {
    pub(super) fn add(&mut self, entity: &Arc<str>, number: Number, len: usize) {
        let share = self.shares.entry(Arc::clone(entity)).or_default();
        share.all.insert(number, None);
        share.len += len;
        self.count += 1;
        self.len += len;
    }

    pub(super) fn remove(&mut self, entity: &Arc<str>, number: Number, len: usize) {
        self.set(entity, number, Demand::None);
        let Some(share) = self.shares.get_mut(entity) else { return };
        share.all.remove(&number);
        share.len -= len;
        self.count -= 1;
        self.len -= len;
        if share.all.is_empty() {
            self.shares.remove(entity);
        }
    }

    /// An effect's length has changed.
    pub(super) fn resize(&mut self, entity: &str, previous: usize, len: usize) {
        let Some(share) = self.shares.get_mut(entity) else { return };
        share.len = share.len + len - previous;
        self.len = self.len + len - previous;
    }

    pub(super) fn set(&mut self, entity: &Arc<str>, number: Number, demand: Demand) {
        let Some(share) = self.shares.get_mut(entity) else { return };
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let previous_ticket = share.ticket;
        // An entity keeps its place until it has had its turn.
        if share.ready.is_empty() || demand == Demand::Running {
            share.ticket = ticket;
        }

        share.running.remove(&number);
        if let Some(Some(previous)) = share.all.insert(number, (demand == Demand::Ready).then_some(ticket)) {
            share.ready.remove(&previous);
        }
        if demand == Demand::Ready {
            share.ready.insert(ticket, number);
        } else if demand == Demand::Running {
            share.running.insert(number);
        }

        if let Some(tenant) = &share.tenant {
            for line in self.lines.iter_mut().filter_map(|lines| lines.by_tenant.get_mut(tenant)) {
                line.remove(&previous_ticket);
            }
        }
        if share.ready.is_empty() {
            return;
        }

        let ranks = share.ranks();
        let find_tenant = || self.tenants.as_ref().map_or(Tenant::Background, |it| it.of_entity(entity));
        let tenant = share.tenant.get_or_insert_with(find_tenant);
        for &rank in ranks {
            let TenantQueues { by_tenant, new } = &mut self.lines[rank as usize];
            let line = by_tenant.entry(tenant.clone()).or_insert_with(|| {
                new.push(tenant.clone());
                BTreeMap::new()
            });
            line.insert(share.ticket, Arc::clone(entity));
        }
    }

    /// A call of [`Self::set`] must follow.
    pub(super) fn set_rebuild(&mut self, entity: &str, is_rebuild: bool) {
        if let Some(share) = self.shares.get_mut(entity) {
            share.is_rebuild = is_rebuild;
        }
    }

    /// A call of [`Self::set`] must follow.
    pub(super) fn set_failing(&mut self, entity: &str, is_failing: bool) {
        if let Some(share) = self.shares.get_mut(entity) {
            share.is_failing = is_failing;
        }
    }

    pub(super) fn take_new_tenants(&mut self, rank: Rank) -> impl Iterator<Item = Tenant> {
        self.lines[rank as usize].new.drain(..)
    }

    /// Returns a tenant's next effect of this rank. Entities without one leave the tenant's queue until they change.
    pub(super) fn next(&mut self, rank: Rank, tenant: &Tenant, policy: &EffectPolicy) -> Option<Number> {
        let lines = &mut self.lines[rank as usize].by_tenant;
        let line = lines.get_mut(tenant)?;
        while let Some(first) = line.first_entry() {
            if let Some(number) = self.shares.get(first.get()).and_then(|share| share.next(rank, policy)) {
                return Some(number);
            }
            first.remove();
        }
        lines.remove(tenant);
        None
    }

    pub(super) fn has_lines(&self) -> bool {
        self.lines.iter().any(|lines| !lines.by_tenant.is_empty())
    }

    pub(super) fn has_running(&self, entity: &str) -> bool {
        self.shares.get(entity).is_some_and(|share| !share.running.is_empty())
    }

    pub(super) fn first_of(&self, entity: &str) -> Option<Number> {
        self.shares.get(entity)?.all.keys().next().copied()
    }

    pub(super) const fn count(&self) -> usize {
        self.count
    }

    pub(super) fn numbers_of(&self, entity: &str) -> Vec<Number> {
        self.shares.get(entity).map(|share| share.all.keys().copied().collect()).unwrap_or_default()
    }

    /// Returns whether an entity may add `count` effects with `len` bytes.
    pub(super) fn has_capacity(&self, entity: &str, count: usize, len: usize) -> bool {
        self.fits(self.shares.get(entity).unwrap_or(&Share::default()), count, len)
    }

    /// Number of entities that have no capacity for another effect of their usual length.
    pub(super) fn full_count(&self) -> usize {
        self.shares.values().filter(|share| !self.fits(share, 1, share.len / share.all.len())).count()
    }

    fn fits(&self, share: &Share, count: usize, len: usize) -> bool {
        is_within_share(share.all.len() + count, self.count + count, COUNT_MAX)
            && is_within_share(share.len + len, self.len + len, LEN_MAX)
    }

    /// The used part of the fuller of the two limits.
    pub(super) fn used_ratio(&self) -> f64 {
        (self.count as f64 / COUNT_MAX as f64).max(self.len as f64 / LEN_MAX as f64)
    }

    pub(super) const fn byte_len(&self) -> usize {
        self.len
    }
}

impl Share {
    /// The ranks that its next attempt can have.
    fn ranks(&self) -> &'static [Rank] {
        if self.is_failing || !self.running.is_empty() {
            return &[Rank::Few, Rank::Many];
        }
        if self.is_rebuild { &[Rank::Rebuild] } else { &[Rank::First] }
    }

    fn next(&self, rank: Rank, policy: &EffectPolicy) -> Option<Number> {
        let few = if self.is_failing { 1 } else { usize::from(policy.concurrency) / 16 };
        let has_place = if rank == Rank::Few { self.running.len() < few } else { rank.places(policy) > 0 };
        if !has_place || !self.ranks().contains(&rank) {
            return None;
        }

        if policy.ordered {
            let (oldest, ticket) = self.all.first_key_value()?;
            // A retried effect can be older than the one that runs.
            return (ticket.is_some() && self.running.is_empty()).then_some(*oldest);
        }
        self.ready.values().next().copied()
    }
}
