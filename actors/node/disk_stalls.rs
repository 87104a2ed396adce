//! Watches this node's disk, and acts on the stalled disks of all members.
//!
//! ```text
//!  stores ─ every 100 ms ─▶ DiskWatch ─▶ topic `disks` ─▶ every node ─┬─▶ health
//!                                                                     ├─▶ coordinator: other replicas become primary
//!                                                                     ├─▶ primaries: the replica no longer counts
//!                                                                     └─▶ a stalled leader transfers its leadership
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tumen_core::cluster::disk_stalls::{CHECK_EVERY, DiskWatch, Stall, StalledDisks};
use tumen_core::cluster::topics::Topic;
use tumen_core::ids::NodeName;
use tumen_core::sorting::CollectOrdered;

use super::parts::NodeParts;
use crate::cluster::assignment_coordinator::AssignmentCoordinatorMsg;
use crate::codec;
use crate::opaque::Opaque;
use crate::upkeep;

/// Deadline for a successor to lead.
const LEADERSHIP_WITHIN: Duration = Duration::from_secs(1);
/// Pause between two attempts to transfer the leadership. Nothing is committed during an attempt.
const TRANSFER_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Maximum size of a report in bytes.
const REPORT_LEN_MAX: usize = 64;

/// Runs until the node stops. It belongs on the control threads, because a stalled disk can block the others.
pub(super) async fn follow(parts: Arc<Opaque<NodeParts>>) {
    let mut watch = DiskWatch::default();
    let mut disks = StalledDisks::default();
    let mut own = None;
    let mut published = None;
    let mut avoided = BTreeSet::new();
    let mut next_transfer = parts.clock.now();

    loop {
        upkeep::pause(CHECK_EVERY).await;

        let votes = parts.raft.store();
        let mut writers = parts.runtime.replication.storage().disk_writes();
        writers.push(votes.writes());
        let stall = watch.handle_check(&writers);
        if std::mem::replace(&mut own, stall) != stall {
            log_change(&parts, stall);
        }
        if published != own && publish(&parts, own) {
            published = own;
        }

        let reported = collect_reports(&parts, own);
        let is_calm = reported.is_empty();
        let has_changed = disks.handle_check(reported);
        // Disks often stall together, so a report about another one is a reason to test this one.
        if watch.take_measurement(votes.write_time()) || has_changed || watch.needs_probe() {
            votes.probe().await;
        }
        if is_calm && !has_changed && avoided.is_empty() {
            continue;
        }

        let snapshot = parts.view.snapshots.newest();
        let voters = parts.view.voters(&parts.raft.consensus());
        parts.view.health.report_disks(disks.reasons(snapshot.as_deref(), &voters));

        let Some(nodes) = disks.nodes_to_avoid(&voters) else { continue };
        if own == Some(Stall::Hung) && parts.clock.now() >= next_transfer {
            next_transfer = parts.clock.now() + TRANSFER_AGAIN_AFTER;
            let successors = voters.difference(&nodes).cloned().collect();
            parts.lifecycle.spawn_until_stopping(transfer_leadership(Arc::clone(&parts), successors));
        }

        if watch.is_slow() {
            continue;
        }
        // A restarted coordinator has no list, so it is repeated.
        parts.runtime.ports.coordinator.cast(AssignmentCoordinatorMsg::StalledDisks(nodes.clone()));
        if nodes != avoided {
            parts.runtime.replication.stalled_disks().set_nodes(&nodes);
            avoided = nodes;
        }
    }
}

fn log_change(parts: &NodeParts, stall: Option<Stall>) {
    let data_dir = parts.raft.data_dir.as_deref().map(|dir| tracing::field::display(dir.display()));
    match stall {
        Some(Stall::Hung) => tracing::error!(
            data_dir,
            "disk is stalled, a write has not ended for 3 s: this node hands over what other nodes can take; check the disk"
        ),
        Some(Stall::Recovering) => tracing::info!(data_dir, "disk responds again"),
        None => tracing::info!(data_dir, "disk has recovered, this node takes its share again"),
    }
}

/// Returns whether the report was published.
fn publish(parts: &NodeParts, stall: Option<Stall>) -> bool {
    let Some(stall) = stall else {
        parts.hub.release(&topic());
        return true;
    };
    let published = parts.hub.retain(&topic(), codec::pack(&stall));
    published.inspect_err(|error| tracing::debug!(%error, "disk report not published, retrying")).is_ok()
}

/// Returns the reports of this node and of the present members.
fn collect_reports(parts: &NodeParts, own: Option<Stall>) -> BTreeMap<NodeName, Stall> {
    let mut reports = own.map(|stall| (parts.id.node.clone(), stall)).into_iter().collect_map();
    let Some(snapshot) = parts.view.snapshots.newest() else { return reports };
    for message in parts.hub.current(&topic()) {
        if message.publisher != parts.id
            && snapshot.names(&message.publisher)
            && let Ok(stall) = codec::decode(&message.body, REPORT_LEN_MAX)
        {
            reports.insert(message.publisher.node.clone(), stall);
        }
    }
    reports
}

/// Transfers the leadership to one of these voters, if this node leads.
async fn transfer_leadership(parts: Arc<Opaque<NodeParts>>, successors: Vec<NodeName>) {
    let consensus = parts.raft.consensus();
    let is_leader = consensus.leadership().borrow().is_leader;
    if !is_leader || parts.view.leader().is_some_and(|leader| leader != parts.id.node) {
        return;
    }
    let sessions = parts.transport.sessions();
    let is_connected = |node: &&NodeName| sessions.iter().any(|session| session.peer.node == **node);
    let Some(successor) = successors.iter().find(is_connected) else { return };
    // If openraft itself waits for the disk, it sends no heartbeats, and the other voters elect a leader anyway.
    if let Err(error) = consensus.transfer_leadership(successor, parts.clock.now() + LEADERSHIP_WITHIN).await
    {
        tracing::debug!(%successor, %error, "Raft leadership not transferred from the stalled disk");
    }
}

fn topic() -> Topic {
    Topic::new("disks").expect("a short name")
}
