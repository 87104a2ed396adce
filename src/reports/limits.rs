//! JSON types of `/cluster/limits`, and of the limits in `/cluster/top`.

use serde::{Deserialize, Serialize};
use tumen_core::NodeName;

/// The overload settings that are currently in effect. The JSON form is the response to
/// `GET /cluster/limits`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LimitSettings {
    /// The limits that this node declares.
    pub limits: Vec<LimitSetting>,
    /// False if load shedding is off for the whole cluster.
    pub shedding: bool,
    /// The kinds for which load shedding is off, regardless of `shedding`.
    pub shedding_off_for: Vec<String>,
    /// The limits that an operator has resized, but that this node doesn't declare.
    #[serde(default)]
    pub undeclared: Vec<String>,
}

/// The size of one declared limit, on each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LimitSetting {
    /// Name of the limit.
    pub name: String,
    /// Number of permits.
    pub concurrent: u32,
    /// Number of permits that one tenant may hold. `None` means all of them.
    pub per_tenant: Option<u32>,
    /// `true` if an operator has set a size that overrides the declared size.
    pub is_resized: bool,
    /// Number of permits that this node's program declares. `None` if the node's version of tumen doesn't
    /// report this number.
    pub declared_concurrent: Option<u32>,
    /// Number of permits per tenant that this node's program declares. `None` if the node doesn't report this
    /// number, or if one tenant may hold all permits.
    pub declared_per_tenant: Option<u32>,
}

/// The load on one concurrency limit on one node. The rates cover the last 5 to 10 s.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopLimit {
    /// Name of the limit. If the node limits an overloaded method automatically, as a last resort, this is
    /// the name of that method.
    pub name: String,
    /// If this is an automatic last-resort limit, the kind of actor that has the method. `None` for a
    /// declared limit.
    pub last_resort_for: Option<String>,
    /// The node.
    pub node: NodeName,
    /// Number of permits.
    pub concurrent: u32,
    /// Number of permits that are currently in use.
    pub running: u32,
    /// Number of handlers and effects that are currently waiting for a permit.
    pub waiting: u32,
    /// The fraction of the permits that were in use, from 0 to 1.
    pub utilisation: f64,
    /// Granted permits per second.
    pub per_second: f64,
    /// Mean time that the granted permits were waited for, in milliseconds.
    pub wait_ms: Option<f64>,
    /// Calls per second that the limit rejected.
    pub refused_per_second: f64,
    /// The five tenants that currently hold and wait for the most permits, in descending order.
    pub tenants: Vec<TopTenant>,
}

/// The current load of one tenant of a [`TopLimit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopTenant {
    /// The tenant's name, truncated to 256 characters. Calls without a tenant appear as `(anonymous)`, and
    /// all other work without a tenant appears as `(background)`.
    pub name: String,
    /// Number of permits that the tenant holds.
    pub running: u32,
    /// Number of the tenant's handlers and effects that are waiting for a permit.
    pub waiting: u32,
}
