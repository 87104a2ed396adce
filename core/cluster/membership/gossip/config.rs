//! Settings of membership, each with its unit, its default and its limits.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// Maximum length of a membership packet in bytes. Longer packets are rejected unread. A list of nodes is split into packets
/// of this length.
pub const PACKET_LEN_MAX: usize = 64 << 10;

/// Maximum length of a packet that SWIM itself creates or accepts, in bytes. Gossip runs over ordered streams, so no
/// datagram limits it: one packet can contain updates about a hundred nodes.
pub(super) const SWIM_PACKET_LEN_MAX: usize = 16 << 10;

/// Settings of membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Interval at which the node probes one other node, in a shuffled round. Default 250 ms. At least twice `probe_rtt`,
    /// which leaves time for indirect probes.
    pub probe_interval: Duration,
    /// Time limit for a direct response, before other nodes are asked to probe. Default 100 ms.
    pub probe_rtt: Duration,
    /// Number of other nodes that are asked to probe. Default 3.
    pub indirect_probes: u8,
    /// Time in which a suspected node can refute the suspicion before it is marked as down. Default 500 ms. At least
    /// `probe_interval`, and at least three times `gossip_interval`, or the suspicion expires before its refutation
    /// arrives.
    pub suspicion: Duration,
    /// Interval at which updates are gossiped to `gossip_fanout` others, while there are any. Default 100 ms.
    pub gossip_interval: Duration,
    /// Number of nodes that receive the updates each time. Default 3.
    pub gossip_fanout: u8,
    /// Interval at which the whole list is compared with one other node's, by a hash. Default 2 s. This repairs updates that
    /// gossip lost.
    pub sync_interval: Duration,
    /// Time for which a newcomer's arrival is held back, so that one packet announces a burst. Default 10 ms. At most
    /// `gossip_interval`.
    pub news_window: Duration,
    /// Time for which a node is remembered after it is gone, and dialled unless it left. Default 1 h. At least four
    /// times `suspicion` and `sync_interval`, or a node would be forgotten and learned again in a loop.
    pub forget_after: Duration,
    /// Maximum number of known nodes, this one and those that are down included. Default 2,048.
    pub nodes_max: usize,
    /// Maximum number of packets per second that are accepted from one node, and maximum size of a burst. Default 500.
    pub packets_per_second_max: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            probe_interval: Duration::from_millis(250),
            probe_rtt: Duration::from_millis(100),
            indirect_probes: 3,
            suspicion: Duration::from_millis(500),
            gossip_interval: Duration::from_millis(100),
            gossip_fanout: 3,
            sync_interval: Duration::from_secs(2),
            news_window: Duration::from_millis(10),
            forget_after: Duration::from_secs(3600),
            nodes_max: 2048,
            packets_per_second_max: 500,
        }
    }
}

/// A setting of membership is out of range. Nothing was started. Change this setting, or the related one that is named.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("membership.{knob} is {value}, but must be {must}")]
pub struct ConfigError {
    /// Name of the setting.
    pub knob: &'static str,
    /// Its present value.
    pub value: String,
    /// The allowed values, and the related setting that limits them.
    pub must: String,
}

impl Config {
    /// Checks each setting against its limits and the related settings.
    pub fn check(&self) -> Result<(), ConfigError> {
        let reject = |knob, value: String, must: String| -> Result<(), ConfigError> {
            Err(ConfigError { knob, value, must })
        };

        let times = [
            ("probe_interval", self.probe_interval),
            ("probe_rtt", self.probe_rtt),
            ("suspicion", self.suspicion),
            ("gossip_interval", self.gossip_interval),
            ("sync_interval", self.sync_interval),
            ("news_window", self.news_window),
            ("forget_after", self.forget_after),
        ];
        for (knob, time) in times {
            if time < Duration::from_millis(1) || time > Duration::from_secs(30 * 86_400) {
                return reject(knob, format!("{time:?}"), "from 1 ms to 30 days".into());
            }
        }

        let at_least = |knob, time: Duration, least: Duration, neighbour: &str| {
            if time < least {
                return reject(knob, format!("{time:?}"), format!("at least {least:?} ({neighbour})"));
            }
            Ok(())
        };
        at_least("probe_interval", self.probe_interval, self.probe_rtt * 2, "twice probe_rtt")?;
        at_least("suspicion", self.suspicion, self.probe_interval, "probe_interval")?;
        at_least("suspicion", self.suspicion, self.gossip_interval * 3, "three times gossip_interval")?;
        at_least("gossip_interval", self.gossip_interval, self.news_window, "news_window")?;
        at_least("forget_after", self.forget_after, self.suspicion * 4, "four times suspicion")?;
        at_least("forget_after", self.forget_after, self.sync_interval * 4, "four times sync_interval")?;

        for (knob, count) in
            [("indirect_probes", self.indirect_probes), ("gossip_fanout", self.gossip_fanout)]
        {
            if !(1..=16).contains(&count) {
                return reject(knob, count.to_string(), "from 1 to 16".into());
            }
        }
        if !(2..=16_384).contains(&self.nodes_max) {
            return reject("nodes_max", self.nodes_max.to_string(), "from 2 to 16384".into());
        }
        // With a lower limit, the responses to ordinary probes of a few nodes would be rejected.
        if !(50..=1_000_000).contains(&self.packets_per_second_max) {
            let value = self.packets_per_second_max.to_string();
            return reject("packets_per_second_max", value, "from 50 to 1000000".into());
        }
        Ok(())
    }

    /// Longest time until a node that froze silently is marked as down, in a cluster of `nodes` without packet loss.
    /// Its turn to be probed comes (a shuffled round, then the next), the probe fails, the suspicion expires, and the
    /// update spreads. A node whose session closes is detected after `suspicion`.
    pub fn detection_max(&self, nodes: usize) -> Duration {
        let others = u32::try_from(nodes.saturating_sub(1)).unwrap_or(u32::MAX).max(1);
        // Every survivor probes independently. From four nodes on, the first of them is early enough.
        let turns = others.saturating_mul(2).saturating_sub(1).min(5);
        let hops = others.ilog2() + 2;
        self.probe_interval * (turns + 2) + self.suspicion + self.gossip_interval * hops
    }

    /// Silence after which this node itself must have been frozen. Events that it missed during the freeze prove
    /// nothing.
    pub(super) fn frozen_after(&self) -> Duration {
        self.probe_interval * 2
    }

    /// foca's configuration for a cluster with this number of live nodes.
    pub(super) fn swim(&self, nodes: usize) -> foca::Config {
        // Each update is passed on a few times the logarithm of the cluster's size (SWIM, section 4.1).
        let transmissions = 4 + u8::try_from(nodes.max(1).ilog2()).unwrap_or(u8::MAX).saturating_mul(3) / 2;
        let count = |n: u8| NonZeroUsize::new(usize::from(n)).unwrap_or(NonZeroUsize::MIN);
        foca::Config {
            probe_period: self.probe_interval,
            probe_rtt: self.probe_rtt,
            num_indirect_probes: count(self.indirect_probes),
            max_transmissions: NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MIN),
            suspect_to_down_after: self.suspicion,
            // `Membership` forgets nodes itself, because it must notify the transport.
            remove_down_after: None,
            max_packet_size: NonZeroUsize::new(SWIM_PACKET_LEN_MAX).unwrap_or(NonZeroUsize::MIN),
            notify_down_members: true,
            // `Sync` packets compare the lists instead.
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(foca::PeriodicParams {
                frequency: self.gossip_interval,
                num_members: count(self.gossip_fanout),
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_in_range_and_neighbours_are_checked() {
        Config::default().check().unwrap();
        let ms = Duration::from_millis;
        let rejected = |change: fn(&mut Config)| {
            let mut config = Config::default();
            change(&mut config);
            config.check().unwrap_err().knob
        };
        assert_eq!(rejected(|c| c.probe_rtt = Duration::from_millis(126)), "probe_interval");
        assert_eq!(rejected(|c| c.suspicion = Duration::from_millis(249)), "suspicion");
        assert_eq!(rejected(|c| c.gossip_interval = Duration::from_millis(200)), "suspicion");
        assert_eq!(rejected(|c| c.news_window = Duration::ZERO), "news_window");
        assert_eq!(rejected(|c| c.forget_after = Duration::from_secs(7)), "forget_after");
        assert_eq!(rejected(|c| c.nodes_max = 1), "nodes_max");
        assert_eq!(rejected(|c| c.gossip_fanout = 0), "gossip_fanout");
        assert_eq!(rejected(|c| c.packets_per_second_max = 1), "packets_per_second_max");
        let error = Config { probe_rtt: ms(200), ..Config::default() }.check().unwrap_err();
        assert_eq!(
            error.to_string(),
            "membership.probe_interval is 250ms, but must be at least 400ms (twice probe_rtt)"
        );
    }
}
