//! Decides when a node stops trying to join: every configured seed rejects it, for a reason that is not temporary.

use std::time::Duration;

use crate::SortedMap;
use crate::cluster::membership::greeting::PeerRejection;
use crate::time::MonotonicTime;

/// Time for which every seed must have rejected the node before it stops trying to join. A name that is taken may
/// belong to this node's previous run, which other nodes consider alive until its lease has expired.
pub const STOP_AFTER: Duration = Duration::from_secs(10);

/// Results of the dials to a node's seeds, until one of them accepts the node.
#[derive(Clone, Debug, Default)]
pub struct SeedRejections {
    seeds: Vec<String>,
    rejections: SortedMap<String, (MonotonicTime, PeerRejection)>,
}

impl SeedRejections {
    /// Starts with the configured seeds. A node without seeds never stops trying.
    pub fn new(seeds: Vec<String>) -> Self {
        Self { seeds, rejections: SortedMap::new() }
    }

    /// The node at this address rejected this node, or was rejected by it.
    pub fn handle_rejected(&mut self, now: MonotonicTime, address: &str, rejection: &PeerRejection) {
        if !is_temporary(rejection) && self.seeds.iter().any(|seed| seed == address) {
            let since = self.rejections.get(address).map_or(now, |(since, _)| *since);
            self.rejections.insert(address.to_owned(), (since, rejection.clone()));
        } else {
            self.handle_not_rejected(address);
        }
    }

    /// A dial to this address completed without a rejection.
    pub fn handle_not_rejected(&mut self, address: &str) {
        self.rejections.remove(address);
    }

    /// A node accepted this one. From now on it waits for others without a limit.
    pub fn handle_accepted(&mut self) {
        *self = Self::default();
    }

    /// Returns why joining is hopeless, or `None` if it is not.
    pub fn hopeless_reason(&self, now: MonotonicTime) -> Option<String> {
        let long = |seed: &String| {
            self.rejections.get(seed).is_some_and(|(since, _)| now.since(*since) >= STOP_AFTER)
        };
        if self.seeds.is_empty() || !self.seeds.iter().all(long) {
            return None;
        }
        let reasons =
            self.rejections.iter().map(|(address, (_, rejection))| format!("{address}: {rejection}"));
        Some(format!("all seeds refuse this node: {}", reasons.collect::<Vec<_>>().join("; ")))
    }
}

/// Returns whether a rejection may go away without a change of settings.
const fn is_temporary(rejection: &PeerRejection) -> bool {
    match rejection {
        PeerRejection::Protocol { .. }
        | PeerRejection::Cookie
        | PeerRejection::Cluster { .. }
        | PeerRejection::SettingsDiffer(_)
        | PeerRejection::NameTaken(_) => false,
        PeerRejection::Itself
        | PeerRejection::TwoClusters { .. }
        | PeerRejection::Stopping
        | PeerRejection::Busy => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_secs(1);

    fn rejections() -> SeedRejections {
        SeedRejections::new(vec!["a:1".into(), "b:1".into()])
    }

    fn at(seconds: u64) -> MonotonicTime {
        MonotonicTime::ZERO + SOON * u32::try_from(seconds).unwrap()
    }

    #[test]
    fn joining_is_hopeless_only_after_all_seeds_rejected_for_long() {
        let mut rejections = rejections();
        rejections.handle_rejected(at(1), "a:1", &PeerRejection::Cookie);
        rejections.handle_rejected(at(11), "a:1", &PeerRejection::Cookie);
        rejections.handle_rejected(at(5), "c:1", &PeerRejection::Cookie);
        assert_eq!(rejections.hopeless_reason(at(30)), None, "the other seed may be on its way");
        rejections.handle_rejected(at(30), "b:1", &PeerRejection::Cookie);
        assert_eq!(rejections.hopeless_reason(at(39)), None);
        let reason = rejections.hopeless_reason(at(40)).unwrap();
        assert!(reason.contains("a:1: wrong cookie") && reason.contains("b:1: wrong cookie"), "{reason}");
    }

    #[test]
    fn temporary_rejections_are_retried() {
        for end in [
            |r: &mut SeedRejections| r.handle_not_rejected("a:1"),
            |r: &mut SeedRejections| {
                r.handle_rejected(at(8), "a:1", &PeerRejection::Stopping);
            },
        ] {
            let mut rejections = rejections();
            for seed in ["a:1", "b:1"] {
                rejections.handle_rejected(at(1), seed, &PeerRejection::Cookie);
            }
            end(&mut rejections);
            rejections.handle_rejected(at(9), "a:1", &PeerRejection::Cookie);
            assert_eq!(rejections.hopeless_reason(at(18)), None, "it began anew");
            assert!(rejections.hopeless_reason(at(19)).is_some());
        }
    }

    #[test]
    fn a_node_that_was_accepted_or_has_no_seeds_never_gives_up() {
        let mut rejections = rejections();
        for seed in ["a:1", "b:1"] {
            rejections.handle_rejected(at(1), seed, &PeerRejection::Cookie);
        }
        rejections.handle_accepted();
        rejections.handle_rejected(at(2), "a:1", &PeerRejection::Cookie);
        assert_eq!(rejections.hopeless_reason(at(100)), None);
        assert_eq!(SeedRejections::default().hopeless_reason(at(100)), None);
    }
}
