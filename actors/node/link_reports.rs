//! Reports about links that are cut, flap or are slow, and about slow disks. Only some nodes can observe such a fact, and
//! the health of every node shows it.
//!
//! ```text
//!  relayed sessions here ──────────▶ topic `cut-links` ───┐
//!  the leader's pauses ────────────▶ topic `failbacks` ───┼─▶ every node: HealthMonitor
//!  durations of this node's writes ▶ topic `slow-disks` ──┤
//!  round trips to the other voters ▶ topic `slow-voters` ─┘
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::health::{CutLink, PausedFailback, Reason};
use tumen_core::cluster::slow_disks::{Allowance, SLOW_FROM};
use tumen_core::cluster::snapshot::Snapshot;
use tumen_core::cluster::topics::Topic;
use tumen_core::ids::{NodeBoot, NodeName};
use tumen_core::sorting::CollectOrdered;

use super::parts::NodeParts;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::cluster::pubsub::Hub;
use crate::{codec, transport};

/// Publishes this node's reports, and collects those of the members.
pub(super) struct LinkReports {
    cut_links: Reports<CutLink>,
    failbacks: Reports<PausedFailback>,
    /// Round trips in milliseconds.
    slow_voters: Reports<u64>,
    slow_disks: Reports<SlowDisk>,
}

/// A node whose durable writes take long.
#[derive(PartialEq, Serialize, Deserialize)]
struct SlowDisk {
    node: NodeName,
    write_ms: u64,
}

impl LinkReports {
    pub(super) fn new() -> Self {
        Self {
            cut_links: Reports::new("cut-links"),
            failbacks: Reports::new("failbacks"),
            slow_voters: Reports::new("slow-voters"),
            slow_disks: Reports::new("slow-disks"),
        }
    }

    /// Exchanges the reports, and requests a health check if their sum has changed.
    pub(super) fn refresh(&mut self, parts: &NodeParts, snapshot: &Snapshot) {
        let own = parts.view.paused_failbacks.borrow().clone();
        let paused =
            self.failbacks.exchange(&parts.hub, snapshot, own).into_iter().map(Reason::FailbackPaused);
        let mut reasons: Vec<Reason> =
            paused.chain(self.cut_links(parts, snapshot)).chain(self.slow_voters(parts, snapshot)).collect();

        let disks = self.slow_disks(parts, snapshot);
        request_lease_for(&disks, parts);
        reasons
            .extend(disks.into_iter().map(|SlowDisk { node, write_ms }| Reason::DiskSlow { node, write_ms }));

        if *parts.view.link_reasons.borrow() != reasons {
            parts.view.link_reasons.send_replace(reasons);
            parts.view.health.request_check();
        }
    }

    fn slow_disks(&mut self, parts: &NodeParts, snapshot: &Snapshot) -> Vec<SlowDisk> {
        let write_time = parts.raft.store().write_time();
        let mut own = Vec::new();
        if write_time >= SLOW_FROM {
            // Rounded, so that the report rarely changes.
            own.push(SlowDisk { node: parts.id.node.clone(), write_ms: millis(write_time) / 50 * 50 });
        }
        self.slow_disks.exchange(&parts.hub, snapshot, own)
    }

    fn slow_voters(&mut self, parts: &NodeParts, snapshot: &Snapshot) -> Option<Reason> {
        let round_trip_max = parts.runtime.lease.config().round_trip_max();
        let own = parts.raft.consensus().majority_round_trip().filter(|time| *time > round_trip_max);
        // Rounded, so that the report rarely changes.
        let own = own.map(|time| millis(time).next_multiple_of(50)).into_iter().collect();
        let round_trip_ms = self.slow_voters.exchange(&parts.hub, snapshot, own).into_iter().max()?;
        Some(Reason::VotersSlow { round_trip_ms, limit_ms: millis(round_trip_max) })
    }

    fn cut_links(&mut self, parts: &NodeParts, snapshot: &Snapshot) -> Option<Reason> {
        let relayed = parts.transport.relayed_sessions().into_iter();
        let own = relayed.map(|(session, via)| CutLink::new(parts.id.node.clone(), session.peer.node, via));
        let links = self.cut_links.exchange(&parts.hub, snapshot, own.collect());
        // The last report of a node that is gone stays for a while.
        let is_present = |node: &str| snapshot.member(node).is_some_and(|member| member.status.may_serve());
        let is_current = |link: &&CutLink| link.nodes.iter().all(|node| is_present(node.as_str()));
        let links: BTreeSet<CutLink> = links.iter().filter(is_current).cloned().collect_set();
        (!links.is_empty()).then(|| Reason::LinkCut { links: links.into_iter().collect() })
    }
}

/// Lengthens an automatic lease if this node, as the leader, has to wait for a slow disk: its own, or one in each majority.
fn request_lease_for(disks: &[SlowDisk], parts: &NodeParts) {
    if disks.is_empty() {
        return;
    }
    let voters = parts.view.voters(&parts.raft.consensus());
    let slow = || disks.iter().filter(|disk| voters.contains(&disk.node));
    let is_majority = 2 * slow().count() > voters.len();

    let awaited = slow().filter(|disk| is_majority || disk.node == parts.id.node);
    if let Some(write_ms) = awaited.map(|disk| disk.write_ms).max() {
        let need = Allowance::of(Duration::from_millis(write_ms)).lease();
        parts
            .runtime
            .ports
            .coordinator
            .cast(AssignmentCoordinatorMsg::LeaseNeed { from: parts.id.clone(), need });
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A topic on which each node retains a list, unless its list is empty.
struct Reports<T> {
    topic: Topic,
    published: Vec<T>,
}

impl<T: PartialEq + Serialize + DeserializeOwned> Reports<T> {
    fn new(topic: &str) -> Self {
        Self { topic: Topic::new(topic).expect("a short name"), published: Vec::new() }
    }

    /// Publishes this node's list. Returns the entries of all members that may serve.
    fn exchange(&mut self, hub: &Hub, snapshot: &Snapshot, own: Vec<T>) -> Vec<T> {
        if own.is_empty() && !self.published.is_empty() {
            hub.release(&self.topic);
            self.published = own;
        } else if own != self.published && hub.retain(&self.topic, codec::pack(&own)).is_ok() {
            self.published = own;
        }
        // A new boot counts before it is admitted, because the reported problem may prevent that.
        let may_serve = |id: &NodeBoot| {
            snapshot
                .member(id.node.as_str())
                .is_some_and(|it| it.info.boot() <= id.boot && it.status.may_serve())
        };
        let messages = hub.current(&self.topic);
        let lists = messages.iter().filter(|message| may_serve(&message.publisher));
        lists
            .flat_map(|it| codec::decode::<Vec<T>>(&it.body, transport::CONTROL_LEN_MAX).unwrap_or_default())
            .collect()
    }
}
