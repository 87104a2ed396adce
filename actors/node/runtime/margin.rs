//! Collects what this node knows for the [margin](tumen_core::cluster::health::margin).

use std::collections::BTreeSet;

use tumen_core::cluster::consensus::voters::Voters;
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::health::margin::{Exit, Facts};
use tumen_core::sorting::CollectOrdered;

use super::Runtime;
use crate::node::health::link_reports::LINKS;
use crate::node::health::periodic_checks::with_in_sync_updates;

impl Runtime {
    /// Returns the current facts. Returns `None` if this node is not a member or is partitioned, because its snapshot
    /// may then be outdated.
    pub fn margin_facts(&self) -> Option<Facts> {
        let parts = &self.parts;
        self.check_directories(&[]).ok()?;
        let consensus = parts.raft.consensus();
        let snapshot = with_in_sync_updates(&consensus, self.snapshots().newest()?);

        // The log of a node that has lost its vote still names the voters of that time.
        let active_voters = self.voters();
        let voters = match active_voters.contains(&parts.id.node) {
            true => consensus.metrics().borrow().voters.clone(),
            false => Voters::new(),
        };

        let peers = parts.transport.sessions().into_iter().map(|session| session.peer);
        let reached = peers.chain([parts.id.clone()]).collect_set();
        let lagging = parts.view.lagging.current();
        let view = self.configuration().view();

        let mut broken_links = BTreeSet::new();
        for reason in parts.view.health.reasons_of(LINKS) {
            if let Reason::LinkCut { links } = reason {
                broken_links.extend(links.iter().map(|link| link.nodes.clone()));
            }
        }

        Some(Facts {
            voters,
            active_voters,
            broken_links,
            each_side_serves: parts.identity.each_side_serves(),
            ..Facts::of_replicas(snapshot, reached, lagging, view.configuration())
        })
    }

    /// Returns how this node's shutdown has affected its partitions, once the node has stopped.
    pub fn exit(&self) -> Exit {
        self.parts.lifecycle.exit.lock().clone()
    }
}
