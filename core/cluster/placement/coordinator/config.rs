//! Settings of the coordinator: when partitions are created and moved, what proves a crash, and time limits.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::members::known_nodes::WindowConfig;
use crate::cluster::consensus::lease;
use crate::cluster::deploys::release::Release;
use crate::cluster::membership::loopback::Loopback;
use crate::cluster::membership::member::NodeInfo;
use crate::cluster::placement::snapshot::Mode;

/// When partitions are created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CreatePolicy {
    /// As soon as enough nodes are present.
    #[default]
    Auto,
    /// On request, if enough nodes are present.
    Manual,
}

/// When partitions move to balance the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RebalancePolicy {
    /// Whenever members join or leave.
    #[default]
    Auto,
    /// Only on request. Lost primaries and replicas are still replaced automatically, but nothing else moves.
    Manual,
}

/// When a cluster raises its version, after which nodes of the previous version are rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UpgradePolicy {
    /// As soon as all members run the new version.
    #[default]
    Auto,
    /// On request, so that the deploy can be rolled back until then.
    Manual,
}

/// The addresses for which a refused connection proves that the node's process has exited, so that a failover
/// need not wait for the node's lease to expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CrashDetection {
    /// Only loopback addresses. The node must also announce that it listens on that address itself, on the
    /// same loopback interface as the connecting process.
    ///
    /// At other addresses, a firewall, a tunnel or a service without endpoints can refuse connections while
    /// the node is alive.
    #[default]
    Loopback,
    /// All addresses. Use this only if nothing but the node itself can respond at its address.
    Always,
    /// No addresses. The cluster always waits until a crashed node's lease has expired.
    Never,
}

impl CrashDetection {
    /// Returns whether a refused connection to `node`'s address proves that the node's process has exited.
    /// `from` is the loopback interface of the connecting process.
    pub fn proves(self, from: Option<Loopback>, node: &NodeInfo) -> bool {
        match self {
            Self::Always => true,
            Self::Never => false,
            Self::Loopback => from.is_some() && node.listens_on() == from && self.holds_for(&node.address),
        }
    }

    /// Returns whether a refused connection to `address` (`host:port`) can prove a crash at all.
    /// [`Self::proves`] decides this for a specific node.
    pub fn holds_for(self, address: &str) -> bool {
        match self {
            Self::Always => true,
            Self::Never => false,
            Self::Loopback => {
                let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                let host = host.trim_start_matches('[').trim_end_matches(']');
                host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
            }
        }
    }
}

/// Settings of the coordinator.
#[derive(Clone, Debug)]
pub struct Config {
    /// Number of nodes that must be present before partitions are created. Default 1.
    pub min_nodes: usize,
    /// The release that this node announces. Only tests choose another one than [`Release::CURRENT`].
    pub release: Release,
    /// When the cluster raises its version. The node announces this, so that every leader obeys it.
    pub upgrade: UpgradePolicy,
    /// The mode that this node's settings choose, if they choose one. The node announces that too.
    pub chosen_mode: Option<Mode>,
    /// When partitions are created.
    pub create: CreatePolicy,
    /// When partitions move for the sake of balance.
    pub rebalance: RebalancePolicy,
    /// Addresses for which a rejected connection attempt proves a crash.
    pub crash_proof: CrashDetection,
    /// The loopback interface that this node's probes use. `None` if it is unknown.
    pub loopback: Option<Loopback>,
    /// Window that combines a burst of joins into one change.
    pub window: WindowConfig,
    /// The grace period: how long a silent member keeps its names, its children, and its partitions without replicated
    /// state. Default 3 s.
    pub silence_grace: Duration,
    /// Time before a lost node's replicas are rebuilt elsewhere. Default 30 s.
    pub rebuild_after: Duration,
    /// How long a node gets no primaries after its second failure in a row. Each further failure doubles the time.
    /// Default 10 s.
    pub failback_pause: Duration,
    /// Time limit for a primary to release partitions on request. Default 2 s; after that, the snapshot is made without them.
    pub release_within: Duration,
    /// Lease settings.
    pub lease: lease::Config,
}

impl Config {
    /// Returns whether a rejected connection attempt to this node's address would prove that its process has exited.
    pub(super) fn refusal_proves_crash(&self, node: &NodeInfo) -> bool {
        self.crash_proof.proves(self.loopback, node)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            min_nodes: 1,
            release: Release::CURRENT,
            upgrade: UpgradePolicy::Auto,
            chosen_mode: None,
            create: CreatePolicy::Auto,
            rebalance: RebalancePolicy::Auto,
            crash_proof: CrashDetection::Loopback,
            loopback: None,
            window: WindowConfig::default(),
            silence_grace: Duration::from_secs(3),
            rebuild_after: Duration::from_secs(30),
            failback_pause: Duration::from_secs(10),
            release_within: Duration::from_secs(2),
            lease: lease::Config::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Boot, NodeBoot, NodeName};

    #[test]
    fn a_refused_dial_proves_a_crash_only_where_the_node_listens_itself_on_the_same_interface() {
        let here = Loopback::new("machine", "net:[1]");
        let node = |address: &str, listens_on: Option<Loopback>| NodeInfo {
            id: NodeBoot::new(NodeName::new("a").unwrap(), Boot::ZERO),
            address: address.into(),
            http: None,
            zone: None,
            weight: 1,
            services: listens_on.map(Loopback::service).into_iter().collect(),
            protocol: 1,
        };
        let own = node("127.0.0.1:1", Some(here));
        let silent = node("127.0.0.1:1", None);
        let elsewhere = node("127.0.0.1:1", Some(Loopback::new("machine", "net:[2]")));
        let public = node("192.0.2.1:1", Some(here));
        assert!(CrashDetection::Loopback.proves(Some(here), &own));
        assert!(!CrashDetection::Loopback.proves(None, &own));
        for other in [&silent, &elsewhere, &public] {
            assert!(!CrashDetection::Loopback.proves(Some(here), other));
            assert!(!CrashDetection::Loopback.proves(None, other));
            assert!(CrashDetection::Always.proves(None, other), "an operator knows better");
        }
        assert!(!CrashDetection::Never.proves(Some(here), &own));
    }
}
