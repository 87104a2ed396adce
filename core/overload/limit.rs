//! A concurrency limit with fair queueing. Each tenant has a queue, and a free permit goes to:
//!
//! 1. a nested call of a permit's holder, the deepest first, and then to begun work;
//! 2. any other work before a rebuild;
//! 3. the tenant that holds the fewest permits;
//! 4. the tenant that has waited longest for its turn.
//!
//! A permit can't be preempted, so taking turns is not enough: attempts that hang would soon hold all permits.
//! Therefore effects leave some permits to calls, and rebuilds leave some to other effects. Handlers and effects wait
//! in two separate queues (*lines*), so that one can pass the other. Rules 3 and 4 apply to each queue separately,
//! because a tenant's steady calls would otherwise take all turns of its effects.
//!
//! All holders may be waiting for nested calls that need a permit too, on any node and of any limit. So a nested call also
//! gets a permit beyond the size if no call of its depth holds one. The deepest waiting call therefore never waits for ever.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Depths, Durations, Work};
use crate::time::MonotonicTime;

const HANDLERS: usize = 0;
const EFFECTS: usize = 1;

/// The permits of one limit on one node, and the requests that wait. `T` identifies a request.
#[derive(Debug)]
pub struct Limit<T> {
    size: Size,
    permits: Permits,
    /// Only tenants that hold a permit or wait for one.
    tenants: BTreeMap<Tenant, Share<T>>,
    /// For each of the two queues, the tenants that wait and may hold a further permit, the next one first.
    turns: [BTreeMap<Turn, Tenant>; 2],
    /// True if effects have to leave permits to calls.
    has_calls: bool,
    waiting: u32,
    /// Rises with each request and each turn.
    number: u64,
    totals: Totals,
    totals_at: MonotonicTime,
}

/// The number of permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// For all tenants together.
    pub concurrent: u32,
    /// For one tenant. `None`: it may hold all.
    pub per_tenant: Option<u32>,
}

/// The party for which a handler runs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenant {
    /// An identity, or what the application derives from a key.
    Named(Arc<str>),
    /// All calls without an identity or a derived tenant.
    Anonymous,
    /// All casts, timers, sent messages and effects without a tenant. They are never shed, so calls must not wait
    /// behind them.
    Background,
}

/// A request for one permit.
#[derive(Clone, Debug)]
pub struct Request {
    /// The request's tenant.
    pub tenant: Tenant,
    /// Number of handlers that hold a permit and wait for this one.
    pub depth: u8,
    /// What shedding the request would cost.
    pub work: Work,
    /// What needs the permit.
    pub sort: Sort,
}

/// What needs a permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sort {
    /// The handler of a call, a cast, a timer or a sent message.
    #[default]
    Handler,
    /// An attempt of an effect or a projection.
    Effect,
    /// An attempt of a projection that starts over with an entity which nobody has written since.
    Rebuild,
}

/// The place of a request in its tenant's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    priority: Priority,
    number: u64,
    line: usize,
}

/// What a limit has done since its creation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Number of permits that it has granted.
    pub granted: u64,
    /// Time for which their requests have waited.
    pub waited: Duration,
    /// Number of calls that it has shed.
    pub rejected: u64,
    /// The integral of its utilisation: a second in which half of the permits are held adds half a second.
    pub busy: Duration,
}

/// The present load of a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TenantLoad {
    /// The tenant.
    pub tenant: Tenant,
    /// Number of permits that it holds.
    pub running: u32,
    /// Number of its requests that wait.
    pub waiting: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    depth: Reverse<u8>,
    is_begun: Reverse<bool>,
    is_rebuild: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    priority: Priority,
    running: u32,
    number: u64,
    /// The request that it is for.
    first: Ticket,
}

/// The permits that all tenants hold, or that one tenant holds.
#[derive(Debug, Default)]
struct Permits {
    running: u32,
    /// Number of those that effects hold, rebuilds included.
    effects: u32,
    rebuilds: u32,
    depths: Depths,
    /// Time for which the last handlers have held one.
    held: Durations,
}

#[derive(Debug)]
struct Share<T> {
    permits: Permits,
    /// For each of the two queues, the requests with the times at which they were made.
    queues: [BTreeMap<Ticket, (T, MonotonicTime)>; 2],
    /// For each of the two queues, the limit's number at the tenant's last turn.
    served_at: [u64; 2],
    /// Its keys among the turns.
    turns: [Option<Turn>; 2],
}

impl<T> Limit<T> {
    /// Creates a limit whose permits are all free.
    pub fn new(size: Size) -> Self {
        Self {
            size,
            permits: Permits::default(),
            tenants: BTreeMap::new(),
            turns: Default::default(),
            has_calls: false,
            waiting: 0,
            number: 0,
            totals: Totals::default(),
            totals_at: MonotonicTime::ZERO,
        }
    }

    /// Lets effects leave a part of the permits to calls. It must precede all requests.
    pub const fn expect_calls(&mut self) {
        self.has_calls = true;
    }

    /// Changes the size. The holders of surplus permits keep them.
    pub fn resize(&mut self, now: MonotonicTime, size: Size) {
        self.advance_totals(now);
        self.size = size;
        let tenants: Vec<Tenant> = self.tenants.keys().cloned().collect();
        tenants.iter().for_each(|tenant| self.update_turn(tenant));
    }

    /// Queues a request, until [`Self::grant_next`] returns it or it is [withdrawn](Self::withdraw).
    pub fn push(&mut self, now: MonotonicTime, request: &Request, item: T) -> Ticket {
        self.number += 1;
        let priority = Priority {
            depth: Reverse(request.depth),
            is_begun: Reverse(request.work == Work::Begun),
            is_rebuild: request.sort == Sort::Rebuild,
        };
        let line = if request.sort == Sort::Handler { HANDLERS } else { EFFECTS };
        let ticket = Ticket { priority, number: self.number, line };

        let share = self.tenants.entry(request.tenant.clone()).or_insert_with(|| Share {
            permits: Permits::default(),
            queues: Default::default(),
            served_at: [ticket.number; 2],
            turns: [None; 2],
        });
        share.queues[line].insert(ticket, (item, now));
        self.waiting += 1;
        self.update_turn(&request.tenant);
        ticket
    }

    /// Removes a request that waits.
    pub fn withdraw(&mut self, tenant: &Tenant, ticket: Ticket) {
        let removed =
            self.tenants.get_mut(tenant).and_then(|share| share.queues[ticket.line].remove(&ticket));
        self.waiting -= u32::from(removed.is_some());
        self.update_turn(tenant);
    }

    /// Returns the next request that gets a permit. [`Self::release`] must follow for it.
    pub fn grant_next(&mut self, now: MonotonicTime) -> Option<T> {
        let firsts = self.turns.iter().filter_map(BTreeMap::first_key_value);
        let (turn, tenant) = firsts.filter(|(turn, _)| self.has_capacity(turn.first)).min()?;
        let ticket = turn.first;
        let tenant = tenant.clone();
        self.advance_totals(now);

        let share = self.tenants.get_mut(&tenant)?;
        let (item, asked_at) = share.queues[ticket.line].remove(&ticket)?;
        self.number += 1;
        share.served_at[ticket.line] = self.number;
        share.permits.add(ticket);
        self.permits.add(ticket);

        self.waiting -= 1;
        self.totals.granted += 1;
        self.totals.waited += now.since(asked_at);
        self.update_turn(&tenant);
        Some(item)
    }

    /// Takes back a permit that was held for this time.
    pub fn release(&mut self, now: MonotonicTime, request: &Request, held: Duration) {
        self.advance_totals(now);
        self.permits.remove(request, held);
        if let Some(share) = self.tenants.get_mut(&request.tenant) {
            share.permits.remove(request, held);
        }
        self.update_turn(&request.tenant);
    }

    /// Counts a call that has got no permit in time.
    pub const fn count_rejection(&mut self) {
        self.totals.rejected += 1;
    }

    /// Returns a low estimate of the wait of the request that was queued last. It counts the tenant's own handlers, and one turn
    /// of each other tenant. So the tenant with the longest queue is the first whose calls would be late.
    pub fn expected_wait(&self, tenant: &Tenant, ticket: Ticket) -> Duration {
        let Some(share) = self.tenants.get(tenant) else { return Duration::ZERO };
        if ticket.priority != Priority::default() {
            return Duration::ZERO;
        }

        let held = self.permits.held.usual();
        let own_held = share.permits.held.usual();
        let own = own_held * (share.queues[HANDLERS].len() as u32).saturating_sub(1);
        let others = held * (self.turns[HANDLERS].len() as u32 - u32::from(share.turns[HANDLERS].is_some()));

        // The current holders may be about to finish, and the requests ahead then begin together.
        let among_all = ((own + others) / self.size.concurrent.max(1)).saturating_sub(held);
        let among_own = (own / self.size.of_tenant().max(1)).saturating_sub(own_held);
        among_all.max(among_own)
    }

    /// The time for which a tenant's handlers have usually held a permit, since it last had no work.
    pub fn usually_held_by(&self, tenant: &Tenant) -> Duration {
        self.tenants.get(tenant).map_or(Duration::ZERO, |share| share.permits.held.usual())
    }

    /// The present size.
    pub const fn size(&self) -> Size {
        self.size
    }

    /// Number of permits that are held.
    pub const fn running(&self) -> u32 {
        self.permits.running
    }

    /// Number of requests that wait.
    pub const fn waiting(&self) -> u32 {
        self.waiting
    }

    /// The totals until now.
    pub fn totals(&self, now: MonotonicTime) -> Totals {
        let size = self.size.concurrent.max(1);
        let busy = now.since(self.totals_at) * self.permits.running.min(size) / size;
        Totals { busy: self.totals.busy + busy, ..self.totals }
    }

    /// The tenants that hold a permit or wait for one.
    pub fn tenants(&self) -> impl Iterator<Item = TenantLoad> {
        self.tenants.iter().map(|(tenant, share)| TenantLoad {
            tenant: tenant.clone(),
            running: share.permits.running,
            waiting: share.queues.iter().map(|queue| queue.len() as u32).sum(),
        })
    }

    fn has_capacity(&self, ticket: Ticket) -> bool {
        let size = self.size.concurrent;
        let for_effects = if self.has_calls { most_of(size) } else { size };
        self.permits.has_capacity(ticket, size, for_effects)
            && (!ticket.priority.is_rebuild || self.permits.rebuilds < most_of(for_effects))
    }

    fn advance_totals(&mut self, now: MonotonicTime) {
        self.totals = self.totals(now);
        self.totals_at = now;
    }

    /// Puts a tenant whose queue or permits have changed at its place among the turns.
    fn update_turn(&mut self, tenant: &Tenant) {
        let Some(share) = self.tenants.get_mut(tenant) else { return };
        let size = self.size.of_tenant();
        // No call has the tenant `Background`.
        let for_effects = if self.has_calls && *tenant != Tenant::Background { most_of(size) } else { size };
        let Permits { running, effects, .. } = share.permits;

        for (line, held) in [(HANDLERS, running - effects), (EFFECTS, effects)] {
            if let Some(turn) = share.turns[line].take() {
                self.turns[line].remove(&turn);
            }
            if let Some((&first, _)) = share.queues[line].first_key_value()
                && share.permits.has_capacity(first, size, for_effects)
            {
                let turn =
                    Turn { priority: first.priority, running: held, number: share.served_at[line], first };
                share.turns[line] = Some(turn);
                self.turns[line].insert(turn, tenant.clone());
            }
        }

        if running == 0 && share.queues.iter().all(BTreeMap::is_empty) {
            self.tenants.remove(tenant);
        }
    }
}

/// Returns three quarters of these permits, and at least one.
fn most_of(permits: u32) -> u32 {
    (permits - permits.div_ceil(4)).max(1)
}

impl Size {
    fn of_tenant(self) -> u32 {
        self.per_tenant.unwrap_or(u32::MAX)
    }
}

impl Permits {
    const fn has_capacity(&self, ticket: Ticket, size: u32, for_effects: u32) -> bool {
        let is_within_part = ticket.line == HANDLERS || self.effects < for_effects;
        (self.running < size && is_within_part) || ticket.priority.depth.0 > self.depths.deepest()
    }

    fn add(&mut self, ticket: Ticket) {
        self.running += 1;
        self.effects += u32::from(ticket.line == EFFECTS);
        self.rebuilds += u32::from(ticket.priority.is_rebuild);
        self.depths.add(ticket.priority.depth.0);
    }

    fn remove(&mut self, request: &Request, held: Duration) {
        self.running -= 1;
        self.effects -= u32::from(request.sort != Sort::Handler);
        self.rebuilds -= u32::from(request.sort == Sort::Rebuild);
        self.depths.remove(request.depth);
        // An attempt that has hung proves nothing about the wait of a call, which doesn't need its permit.
        if request.sort == Sort::Handler {
            self.held.add(held);
        }
    }
}
