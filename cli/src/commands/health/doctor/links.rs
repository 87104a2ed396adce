//! Names the links whose connections are replaced again and again. In between, such a link looks sound.

use std::collections::BTreeMap;

use tumen_core::cluster::transport::replacements::COUNTED_FOR;

use super::Finding;
use super::survey::Survey;

/// Number of dead connections from which a link is named. A firewall that restarts can cost one of each lane.
const REPEATED_FROM: u32 = 3;

const ADVICE: &str = "Check whether the network between them drops large packets: compare the MTU of both hosts and of any \
                      tunnel. Then check for packet loss, and for firewalls or proxies that forget connections.";

pub(super) fn findings(survey: &Survey) -> Vec<Finding> {
    // Both nodes count the same connections, but one may have restarted or sent no view.
    let mut links: BTreeMap<[&String; 2], u32> = BTreeMap::new();
    for (name, view) in &survey.views {
        for (peer, count) in &view.dead_connections {
            let most = links.entry([name.min(peer), name.max(peer)]).or_default();
            *most = (*most).max(*count);
        }
    }

    let minutes = COUNTED_FOR.as_secs() / 60;
    let mut found = Vec::new();
    for ([one, other], count) in links {
        if count >= REPEATED_FROM {
            let what = format!(
                "{count} connections between {one} and {other} stopped delivering and were replaced in the last {minutes} minutes."
            );
            found.push(Finding::new("link_unstable", what, ADVICE));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_named_once_and_only_if_its_connections_keep_dying() {
        let mut survey = Survey::default();
        for (node, peer, count) in [("a", "b", 3), ("b", "a", 4), ("a", "c", 2), ("c", "a", 2)] {
            survey.views.entry(node.into()).or_default().dead_connections.insert(peer.into(), count);
        }

        let found = findings(&survey);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].what.starts_with("4 connections between a and b "), "{found:?}");
    }
}
