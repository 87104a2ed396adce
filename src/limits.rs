//! Concurrency limits for scarce resources, such as the connections of a pool, shared fairly between tenants.
//!
//! Declare a limit with [`Builder::limit`](crate::Builder::limit), and apply it with `#[limit]` to a method, an effect
//! or a whole block. A handler then waits for a permit before it starts. A call that wouldn't get a permit in time
//! fails with `overloaded`.
//!
//! ```
//! use tumen::limits::Limit;
//! use tumen::prelude::*;
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Customer;
//!
//! #[tumen::entity("customer")]
//! impl Customer {
//!     #[limit("db")]
//!     async fn report(&mut self) -> Result<String> {
//!         Ok("the result of a query".into())
//!     }
//! }
//!
//! let builder = Node::builder("shop", "node-1").limit("db", Limit::concurrent(20).per_tenant(5)).register::<Customer>();
//! ```
//!
//! The [manual](crate::manual::guide::workers) explains when to declare a limit.
//!
//! # Permits
//! `#[limit]` works on the methods of entities, workers and children, and on effects (side effects that tumen retries). If
//! you put it below the attribute of an `impl` block, it applies to all methods and effects in the block that don't
//! specify another limit. A hand-written message sets `Message::CONCURRENCY_LIMIT`. Hooks, tasks and the queries of
//! entities don't take a permit.
//!
//! 1. **A handler waits for a permit before it begins, and holds the permit until it returns.** Each node has its own
//!    permits, just as each node has its own pool. The wait doesn't count against the handler's time limits. The actor
//!    handles nothing else while it waits, so give its timers and casts a separate limit if they must not delay its calls.
//! 2. **Tenants take turns**, so that a busy tenant doesn't starve the others. A free permit goes to the tenant that holds
//!    the fewest permits, and no tenant holds more than `per_tenant`.
//!    - By default, the tenant is the caller's identity.
//!    - To derive the tenant from the key or from a child's name, pass a function, as in
//!      `tenant_from_key(|key| key.split_once(':').map_or(key, |(tenant, _)| tenant))`.
//!    - All calls without a tenant count as one tenant. All other work without a tenant counts as a second tenant.
//! 3. **A call waits for a permit for at most four fifths of its timeout.** It waits less if its handler usually needs
//!    more than the remaining fifth. If the queue of the call's tenant is too long for that, tumen rejects the call
//!    immediately. So the tenant with the longest queue loses calls first.
//! 4. **Some calls have priority:** calls from a handler that may already have changed something, and nested calls from a
//!    handler that holds a permit. All permit holders might be waiting for such nested calls, so a limit grants one extra
//!    permit beyond its size for each level of nesting.
//! 5. **Effects leave a quarter of the permits for calls**, if any method uses the limit. Otherwise, hanging attempts of
//!    effects would eventually hold all permits. The same rule applies within each tenant, so with `per_tenant(2)`, a
//!    tenant's effects get one permit. Projections count as effects. A projection's rebuild has the lowest priority, and
//!    leaves a quarter of the effects' permits for the other effects. Each of these types of work can always get at least
//!    one permit.
//!
//! Calls to one worker or shard stay in order, regardless of their tenants.
//!
//! # Handlers that compute after an await
//! A handler that awaits something and then computes has to wait for a thread a second time. At that point, it is too late
//! to shed its call. The node therefore sheds new calls of that method instead, even calls that would have hit a cache.
//!
//! The handlers that have already begun still run, so for a period of several timeouts, almost no call of the method
//! succeeds. If the handler has several awaits that take most of the timeout, this can last for as long as the overload
//! does.
//!
//! A concurrency limit keeps handlers from piling up after their awaits. For example, a handler that awaits for 30 ms and
//! computes for 10 ms needs four permits to keep one thread busy, so give it about eight permits per thread.
//!
//! # Without a declared limit
//! If a pool is exhausted and you haven't declared a limit for it, all handlers that use the pool become late. If a
//! method's handlers keep finishing long after their deadlines, and none finishes in time for 10 s, the node limits that
//! method automatically.
//!
//! The automatic limit lets 16 handlers run, of which one identity may use half, and rejects further new calls
//! immediately. The limit grows with each success and shrinks with each timeout. The node removes the limit a minute after
//! the overload is over.
//!
//! The automatic limit is no substitute for a declared limit. The handlers that have already piled up still run, so the
//! pool can take a minute to recover. The node also can't tell which calls use the pool, so it may reject other calls of
//! the same method. `tumen doctor` reports `limit_missing` in this situation: declare a limit.
//!
//! # Permits that don't return or don't count
//! - **A hanging handler of a child keeps its permit**, unless the child's type has `restart_after`.
//! - **A nested call can wait until its deadline.** The call lends its permit to the actor in whose mailbox it is waiting,
//!   but the permit is not passed on any further. So the call can get stuck if that actor's handler is waiting for a third
//!   actor. It can also get stuck behind its own node's casts to a worker that is waiting for a permit.
//! - **A stopping actor doesn't wait for permits.** An entity's waiting messages go to the next primary. A worker or child
//!   rejects a waiting call, but runs a cast or timer without a permit, because the cast or timer would otherwise be lost.
//!   So your pool must still allow such handlers to wait.
//!
#![doc = include_str!("limits.md")]

use tumen_actors::overload::limits::DeclaredLimit;
use tumen_core::Kind;
use tumen_core::overload::Size;

pub use crate::reports::limits::{LimitSetting, LimitSettings, TopLimit, TopTenant};

/// How many handlers and effects may use something at the same time, on each node.
#[derive(Clone, Copy, Debug)]
#[must_use = "a limit does nothing until `Builder::limit` declares it"]
pub struct Limit {
    size: Size,
    tenant_of_key: Option<fn(&str) -> &str>,
}

impl Limit {
    /// Creates a limit with this many permits on each node. The tenant of a call is its
    /// [identity](crate::http::identity).
    pub const fn concurrent(permits: u32) -> Self {
        Self { size: Size { concurrent: permits, per_tenant: None }, tenant_of_key: None }
    }

    /// Lets each tenant hold at most this many permits on each node, so that a tenant with slow handlers leaves some
    /// permits for the others. By default, one tenant may hold all permits.
    pub const fn per_tenant(mut self, permits: u32) -> Self {
        self.size.per_tenant = Some(permits);
        self
    }

    /// Derives the tenant from the key of an entity, the key of a worker's call, or the name of a child, instead of
    /// from the caller's identity. Casts, timers, sent (durable) messages and effects then have a tenant too.
    ///
    /// ```
    /// # use tumen::limits::Limit;
    /// // The keys look like `acme:order-7`.
    /// let limit = Limit::concurrent(20).tenant_from_key(|key| key.split_once(':').map_or(key, |(tenant, _)| tenant));
    /// ```
    pub const fn tenant_from_key(mut self, tenant: fn(&str) -> &str) -> Self {
        self.tenant_of_key = Some(tenant);
        self
    }

    /// Returns the mistake in a limit with this name.
    pub(crate) fn check(&self, name: &str) -> Result<(), String> {
        Kind::new(name).map_err(|err| format!("the limit {name:?} has an invalid name: {err}"))?;
        if self.size.concurrent == 0 || self.size.per_tenant == Some(0) {
            return Err(format!("the limit {name:?} needs at least one permit, also for each tenant"));
        }
        Ok(())
    }

    pub(crate) fn declare(self, name: String) -> DeclaredLimit {
        DeclaredLimit::new(name, self.size, self.tenant_of_key)
    }
}
