//! Converts the configuration into those of the decision logic.

use std::time::Duration;

use tumen_actors::replication::Pace;
use tumen_core::cluster::configuration::settings::StartedWith;
use tumen_core::cluster::consensus::lease;
use tumen_core::cluster::health;
use tumen_core::cluster::membership::gossip;
use tumen_core::cluster::membership::sides::SplitPolicy;
use tumen_core::cluster::placement::coordinator::{self, WindowConfig};
use tumen_core::cluster::placement::snapshot::GroupSpec;
use tumen_core::partitions::transfers::Limits;

use super::Config;

impl Config {
    /// Returns the settings of the partitions for application data. All nodes must agree on these settings.
    pub fn group_spec(&self) -> GroupSpec {
        GroupSpec {
            partitions: self.partitions,
            replication: self.replication,
            strategy: self.strategy.clone(),
            mode: self.mode,
            partitioner: self.partitioner.clone(),
            replicated: false,
        }
    }

    /// Returns the values of the cluster-wide settings that are set explicitly on this node.
    pub fn started_with(&self) -> StartedWith {
        StartedWith {
            partitions: self.is_given("partitions").then_some(self.partitions),
            partitioner: self.is_given("partitioner").then(|| self.partitioner.clone()),
            replication: self.is_given("replication").then_some(self.replication),
            strategy: self.is_given("strategy").then(|| self.strategy.clone()),
            mode: self.is_given("mode").then_some(self.mode),
        }
    }

    /// Returns the settings of the assignment coordinator.
    pub fn coordinator(&self) -> coordinator::Config {
        let defaults = coordinator::Config::default();
        coordinator::Config {
            min_nodes: self.min_nodes as usize,
            upgrade: self.upgrade,
            chosen_mode: (self.is_given("mode") || self.consistency.is_available()).then_some(self.mode),
            create: self.create,
            rebalance: self.rebalance,
            crash_proof: self.crash_proof,
            window: WindowConfig {
                quiet: self.join_window,
                quiet_again: self.join_window_busy,
                longest: self.join_window_max,
                ..defaults.window
            },
            // If each side of a network partition keeps serving, an isolated node leaves the cluster automatically.
            silence_grace: if self.consistency == SplitPolicy::Available {
                Duration::ZERO
            } else {
                self.silence_grace
            },
            rebuild_after: self.rebuild_after,
            failback_pause: self.failback_pause,
            lease: self.lease(),
            ..defaults
        }
    }

    /// Returns the settings of the health checks.
    pub fn health(&self) -> health::Config {
        health::Config { interval: self.health_interval, ..health::Config::default() }
    }

    /// Returns the limits for concurrent transfers and their rate.
    pub fn pace(&self) -> Pace {
        let per_node = self.handover_max;
        let limits =
            Limits { from_node_max: per_node, to_node_max: per_node, total_max: self.handover_total };
        Pace { limits, bytes_per_second: self.handover_bytes_per_second }
    }

    /// Returns the lease settings with which the node starts. The length is 1.5 s if no source sets one.
    /// [`Admin::lease`](crate::Admin::lease) returns the length that is currently in effect.
    pub fn lease(&self) -> lease::Config {
        let election_timeout_max = self.election_timeout_max;
        lease::Config { length: self.lease, election_timeout_max, ..lease::Config::default() }
    }

    /// Returns the settings of the failure detector.
    pub fn membership(&self) -> gossip::Config {
        let defaults = gossip::Config::default();
        gossip::Config {
            probe_interval: self.probe_interval,
            probe_rtt: self.probe_rtt,
            suspicion: self.suspicion,
            gossip_interval: self.gossip_interval,
            // The delay before new members are announced must not exceed the gossip interval.
            news_window: defaults.news_window.min(self.gossip_interval).max(Duration::from_millis(1)),
            ..defaults
        }
    }
}
