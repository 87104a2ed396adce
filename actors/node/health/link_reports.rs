//! Reports about links that are down, flapping or slow, and about slow disks. Only some nodes can observe such a
//! problem, but every node's health shows it.
//!
//! ```text
//!  relayed sessions here ──────────▶ topic `cut-links` ───┐
//!  the leader's pauses ────────────▶ topic `failbacks` ───┼─▶ every node: HealthMonitor
//!  durations of this node's writes ▶ topic `slow-disks` ──┤
//!  round trips to the other voters ▶ topic `slow-voters` ─┘
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::consensus::slow_disks::{Allowance, SLOW_FROM};
use tumen_core::cluster::health::{CutLink, PausedFailback, Reason};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::sorting::CollectOrdered;

use super::retained_report::RetainedReport;
use crate::actor_port::ActorPort;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::health_monitor::{Health, Source};
use crate::cluster::lease_keeper::Lease;
use crate::cluster::pubsub::Hub;
use crate::node::consensus::raft_node::CurrentRaftNode;
use crate::node::membership::cluster_view::{ClusterView, KnownVoters, PausedFailbacks};
use crate::transport::Transport;

/// The source of all reasons that follow from these reports.
pub(crate) const LINKS: Source = Source::new("links");

/// Publishes this node's reports, and collects those of the members.
pub(crate) struct LinkReports {
    id: NodeBoot,
    transport: Transport,
    voters: KnownVoters,
    paused_failbacks: PausedFailbacks,
    health: Health,
    raft: Arc<CurrentRaftNode>,
    lease: Lease,
    coordinator: ActorPort<AssignmentCoordinatorMsg>,
    broken_links: RetainedReport<Vec<CutLink>>,
    failbacks: RetainedReport<Vec<PausedFailback>>,
    /// Round trips in milliseconds.
    slow_voters: RetainedReport<Vec<u64>>,
    slow_disks: RetainedReport<Vec<SlowDisk>>,
}

/// A node whose durable writes take long.
#[derive(PartialEq, Serialize, Deserialize)]
struct SlowDisk {
    node: NodeName,
    write_ms: u64,
}

impl LinkReports {
    pub(crate) fn new(
        id: NodeBoot,
        hub: &Hub,
        transport: Transport,
        view: &ClusterView,
        raft: Arc<CurrentRaftNode>,
        lease: Lease,
        coordinator: ActorPort<AssignmentCoordinatorMsg>,
    ) -> Self {
        Self {
            id,
            transport,
            voters: view.voters.clone(),
            paused_failbacks: view.paused_failbacks.clone(),
            health: view.health.clone(),
            raft,
            lease,
            coordinator,
            broken_links: RetainedReport::new(hub, "cut-links"),
            failbacks: RetainedReport::new(hub, "failbacks"),
            slow_voters: RetainedReport::new(hub, "slow-voters"),
            slow_disks: RetainedReport::new(hub, "slow-disks"),
        }
    }

    /// Exchanges the reports, and requests a health check if their sum has changed.
    pub(crate) fn refresh(&self, snapshot: &Snapshot) {
        let own = self.paused_failbacks.current();
        let paused = exchange(&self.failbacks, snapshot, own).into_iter().map(Reason::FailbackPaused);
        let mut reasons: Vec<Reason> =
            paused.chain(self.broken_links(snapshot)).chain(self.slow_voters(snapshot)).collect();

        let disks = self.slow_disks(snapshot);
        self.request_lease_for(&disks);
        reasons
            .extend(disks.into_iter().map(|SlowDisk { node, write_ms }| Reason::DiskSlow { node, write_ms }));
        self.health.report(LINKS, reasons);
    }

    fn slow_disks(&self, snapshot: &Snapshot) -> Vec<SlowDisk> {
        let write_time = self.raft.store().write_time();
        let mut own = Vec::new();
        if write_time >= SLOW_FROM {
            // Rounded, so that the report rarely changes.
            own.push(SlowDisk { node: self.id.node.clone(), write_ms: millis(write_time) / 50 * 50 });
        }
        exchange(&self.slow_disks, snapshot, own)
    }

    fn slow_voters(&self, snapshot: &Snapshot) -> Option<Reason> {
        let round_trip_max = self.lease.config().round_trip_max();
        let own = self.raft.consensus().majority_round_trip().filter(|time| *time > round_trip_max);
        // Rounded, so that the report rarely changes.
        let own = own.map(|time| millis(time).next_multiple_of(50)).into_iter().collect();
        let round_trip_ms = exchange(&self.slow_voters, snapshot, own).into_iter().max()?;
        Some(Reason::VotersSlow { round_trip_ms, limit_ms: millis(round_trip_max) })
    }

    fn broken_links(&self, snapshot: &Snapshot) -> Option<Reason> {
        let relayed = self.transport.relayed_sessions().into_iter();
        let own = relayed.map(|(session, via)| CutLink::new(self.id.node.clone(), session.peer.node, via));
        let links = exchange(&self.broken_links, snapshot, own.collect());
        // The last report of a node that is gone stays for a while.
        let is_present = |node: &str| snapshot.member(node).is_some_and(|member| member.status.may_serve());
        let is_current = |link: &&CutLink| link.nodes.iter().all(|node| is_present(node.as_str()));
        let links: BTreeSet<CutLink> = links.iter().filter(is_current).cloned().collect_set();
        (!links.is_empty()).then(|| Reason::LinkCut { links: links.into_iter().collect() })
    }

    /// Lengthens an automatic lease if this node, as the leader, has to wait for a slow disk: its own, or one in each majority.
    fn request_lease_for(&self, disks: &[SlowDisk]) {
        if disks.is_empty() {
            return;
        }
        let voters = self.voters.current(&self.raft.consensus());
        let slow = || disks.iter().filter(|disk| voters.contains(&disk.node));
        let is_majority = 2 * slow().count() > voters.len();

        let awaited = slow().filter(|disk| is_majority || disk.node == self.id.node);
        if let Some(write_ms) = awaited.map(|disk| disk.write_ms).max() {
            let need = Allowance::of(Duration::from_millis(write_ms)).lease();
            self.coordinator.cast(AssignmentCoordinatorMsg::LeaseNeed { from: self.id.clone(), need });
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Publishes this node's list. Returns the entries of all members that may serve.
fn exchange<T>(retained: &RetainedReport<Vec<T>>, snapshot: &Snapshot, own: Vec<T>) -> Vec<T>
where
    T: PartialEq + Serialize + DeserializeOwned,
{
    retained.publish(own);

    // A new boot counts before it is admitted, because the reported problem may prevent that.
    let may_serve = |id: &NodeBoot| {
        snapshot.member(id.node.as_str()).is_some_and(|it| it.info.boot() <= id.boot && it.status.may_serve())
    };
    retained.collect(may_serve).flat_map(|(_, list)| list).collect()
}
