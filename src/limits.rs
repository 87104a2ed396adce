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
//! The [reference](crate::manual::reference::deadlines) has the rules.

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
