//! JSON types of `/cluster/limits`, and of the limits in `/cluster/top`.

use serde::{Deserialize, Serialize};
use tumen_core::NodeName;

/// The settings for overload that are in force. As JSON it is the response to `GET /cluster/limits`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LimitSettings {
    /// The limits that this node declares.
    pub limits: Vec<LimitSetting>,
    /// False if load shedding is off for the whole cluster.
    pub shedding: bool,
    /// The kinds for which it is off in any case.
    pub shedding_off_for: Vec<String>,
    /// The limits that have an operator's size, and that this node doesn't declare.
    #[serde(default)]
    pub undeclared: Vec<String>,
}

/// The size of one declared limit, on each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LimitSetting {
    /// Its name.
    pub name: String,
    /// Number of its permits.
    pub concurrent: u32,
    /// Number of those that one tenant may hold. `None`: all.
    pub per_tenant: Option<u32>,
    /// True if an operator's size replaces the declared one.
    pub is_resized: bool,
    /// Number of permits that this node's program declares. `None`: the node's release doesn't report it.
    pub declared_concurrent: Option<u32>,
    /// The same for one tenant. `None` also if it may hold all.
    pub declared_per_tenant: Option<u32>,
}

/// The load of one concurrency limit on one node. Its rates are those of the last 5 to 10 s.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopLimit {
    /// Its name, or the method that the node limits as a last resort.
    pub name: String,
    /// For the last resort, the kind of that method. `None`: the limit is declared.
    pub last_resort_for: Option<String>,
    /// The node.
    pub node: NodeName,
    /// Number of its permits.
    pub concurrent: u32,
    /// Number of permits that are held now.
    pub running: u32,
    /// Number of handlers and effects that wait now.
    pub waiting: u32,
    /// The share of its permits that were held, from 0 to 1.
    pub utilisation: f64,
    /// Granted permits per second.
    pub per_second: f64,
    /// Mean wait for those permits, in milliseconds.
    pub wait_ms: Option<f64>,
    /// Refused calls per second.
    pub refused_per_second: f64,
    /// The five tenants that hold and await the most permits now, the heaviest first.
    pub tenants: Vec<TopTenant>,
}

/// The present load of one tenant of a [`TopLimit`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopTenant {
    /// Its name, cut after 256 characters. The calls without a tenant appear as `(anonymous)`, and all other work without one
    /// as `(background)`.
    pub name: String,
    /// Number of permits that it holds.
    pub running: u32,
    /// Number of its handlers and effects that wait.
    pub waiting: u32,
}
