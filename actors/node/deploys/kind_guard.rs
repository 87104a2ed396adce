//! Keeps a program that would [hide stored data](tumen_core::cluster::deploys::stored_kinds) from starting, and reports
//! the data of kinds that no member declares.
//!
//! ```text
//!  start ─ its own disk agrees ─▶ connects ─ each peer with other names has reported ─▶ requests a lease ─▶ member
//!              └ `start` fails                    └ the node fails
//! ```
//!
//! A node becomes a member only by requesting a lease, so a rejected program serves nothing, and its kinds never count
//! as kinds that the cluster has had. Every node stores those kinds, and passes them on to the nodes that join.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tumen_core::cluster::deploys::stored_kinds::{
    DataKind, DataKinds, HiddenData, KindHistory, must_consult,
};
use tumen_core::cluster::health::Reason;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::NodeBoot;

use super::known_kinds::{KindReport, Memory};
use super::name_guard::{self, Recorder};
use crate::cluster::health_monitor::Source;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::store::{Batch, Keyspace};
use crate::{codec, maintenance_timer, transport};

/// Interval between two searches of the replicas. Each snapshot causes a search too.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Key of the [`Memory`] in the store of the votes.
const MEMORY_KEY: &[u8] = b"kinds-had";

/// Whether this node may join its cluster.
enum Verdict {
    Accepted,
    /// A peer has not reported yet.
    Undecided,
    Rejected(String),
}

/// Checks the program against this node's own disk, before the node connects to any other.
pub(crate) async fn check_disk(parts: &NodeParts) -> Result<(), String> {
    check_kinds_on_disk(parts).await.map_err(|error| error.to_string())?;
    name_guard::check_disk(parts).await.map_err(|error| error.for_start())
}

async fn check_kinds_on_disk(parts: &NodeParts) -> Result<(), HiddenData> {
    let guard = &parts.kind_guard;
    let replication = &parts.runtime.replication;
    let stored = parts.raft.store().read(Keyspace::Node, MEMORY_KEY).ok().flatten();
    let written: Memory =
        stored.and_then(|bytes| codec::decode(&bytes, bytes.len()).ok()).unwrap_or_default();
    let mut memory = written.clone();

    // The snapshot may be newer than the memory, and releases before 0.2.0 stored only the snapshot.
    if let Some(snapshot) = replication.storage().stored_snapshot() {
        memory.add_members_of(&snapshot);
    }
    if memory != written {
        write_memory(parts, &memory);
    }
    guard.memory.lock().clone_from(&memory);

    if memory.cluster.is_none() || guard.declared.registered.is_subset(&memory.had) {
        return Ok(());
    }
    guard.declared.check(&KindHistory { had: memory.had, stored: replication.stored_kinds().await })
}

/// Returns whether this node may request its lease from a peer, which makes the node a member.
pub(crate) fn may_request_lease(parts: &NodeParts, peer: &NodeBoot) -> bool {
    if is_member(parts) {
        return true;
    }
    // The transport lists a session a moment before its greeting is passed on.
    let peers = parts.members.sessions().up();
    peers.iter().any(|it| it.info.id == *peer) && matches!(verdict(parts, &peers), Verdict::Accepted)
}

/// Exchanges the reports and passes them to health, until the node stops. Fails the node if its program is rejected.
pub(crate) async fn follow(parts: Arc<Opaque<NodeParts>>) {
    let sessions_changed = Arc::new(Notify::new());
    let notify = Arc::clone(&sessions_changed);
    let listener = move |event| {
        if matches!(event, transport::Event::SessionUp { .. } | transport::Event::SessionDown { .. }) {
            notify.notify_one();
        }
    };
    parts.members.sessions().subscribe("kind_guard", Arc::new(listener));
    let mut snapshots = parts.view.snapshots.subscribe();
    let mut reports = parts.kind_guard.reports.changes();
    let mut name_reports = parts.kind_guard.names.reports.changes();
    let mut recorder = Recorder::default();
    let mut ticks = maintenance_timer::Ticks::every(CHECK_EVERY);

    let mut undeclared = DataKinds::new();
    loop {
        let is_search_due = tokio::select! {
            biased;
            _ = snapshots.changed() => true,
            () = sessions_changed.notified() => false,
            Some(_) = reports.recv() => false,
            Some(_) = name_reports.recv() => false,
            _ = ticks.tick() => true,
        };

        let peers = parts.members.sessions().up();
        if !is_member(&parts)
            && let Verdict::Rejected(error) = verdict(&parts, &peers)
        {
            return parts.lifecycle.spawn_fail(error);
        }

        let snapshot = parts.view.snapshots.newest();
        if let Some(snapshot) = &snapshot {
            recorder.remember(&parts, snapshot);
        }
        recorder.publish(&parts, snapshot.as_deref(), &peers);

        if is_search_due {
            undeclared = search_undeclared(&parts, snapshot.as_ref(), &undeclared).await;
        }
        if let Some(snapshot) = &snapshot {
            remember(&parts, snapshot, &undeclared);
        }
        publish(&parts, snapshot.as_deref(), &peers, &undeclared).await;

        let kinds = snapshot.map(|snapshot| parts.kind_guard.undeclared(&snapshot)).unwrap_or_default();
        let names: BTreeSet<String> = kinds.iter().map(|kind| kind.name().to_owned()).collect();
        let reason = (!names.is_empty()).then(|| Reason::KindsUndeclared { kinds: Vec::from_iter(names) });
        parts.view.health.report(Source::new("undeclared-data"), reason);
    }
}

fn is_member(parts: &NodeParts) -> bool {
    parts.view.snapshots.newest().is_some_and(|snapshot| snapshot.names(&parts.id))
}

/// Checks the program against what the connected nodes know.
fn verdict(parts: &NodeParts, peers: &[Greeting]) -> Verdict {
    match verdict_on_kinds(parts, peers) {
        Verdict::Accepted => match name_guard::verdict(parts, peers) {
            None => Verdict::Undecided,
            Some(Ok(())) => Verdict::Accepted,
            Some(Err(error)) => Verdict::Rejected(error.for_start()),
        },
        other => other,
    }
}

fn verdict_on_kinds(parts: &NodeParts, peers: &[Greeting]) -> Verdict {
    let guard = &parts.kind_guard;
    let mut history = KindHistory { had: guard.had_in(parts.identity.cluster_id()), ..Default::default() };
    let mut is_complete = true;

    for peer in peers.iter().filter(|peer| must_consult(&parts.identity.info, &peer.info)) {
        let report = guard.reports.collect(|publisher| *publisher == peer.info.id).next();
        let report = report.map(|(_, report)| report).unwrap_or_default();
        is_complete &= report.answered.contains(&parts.id);
        history.had.extend(report.history.had);
        history.stored.extend(report.history.stored);
    }

    if guard.declared.registered.is_subset(&history.had) {
        return Verdict::Accepted;
    }
    if !is_complete {
        return Verdict::Undecided;
    }
    guard
        .declared
        .check(&history)
        .map_or_else(|error| Verdict::Rejected(error.to_string()), |()| Verdict::Accepted)
}

/// Returns the kinds with data on this node that no member declares. `previous` is the last result.
async fn search_undeclared(
    parts: &NodeParts,
    snapshot: Option<&Arc<Snapshot>>,
    previous: &DataKinds,
) -> DataKinds {
    let replication = &parts.runtime.replication;
    let Some(snapshot) = snapshot else { return DataKinds::new() };
    let found = replication.undeclared_kinds(snapshot).await;

    for kind in previous.difference(&found).filter(|kind| !kind.is_declared_in(snapshot)) {
        if matches!(kind, DataKind::Worker(_)) && !replication.stored_kinds().await.contains(kind) {
            replication.cluster_kinds().forget_unregistered(kind.name());
        }
    }
    found
}

/// Adds what a snapshot and its members show to the kinds that the cluster has had, and stores them.
fn remember(parts: &NodeParts, snapshot: &Snapshot, undeclared: &DataKinds) {
    let guard = &parts.kind_guard;
    let mut next = guard.memory.lock().clone();
    next.add_members_of(snapshot);
    next.had.extend(undeclared.iter().cloned());
    for (_, report) in guard.reports.collect(|publisher| snapshot.names(publisher)) {
        next.had.extend(report.history.had);
    }
    if snapshot.names(&parts.id) {
        // A long list of entities isn't announced.
        next.had.extend(guard.declared.registered.iter().cloned());
    }

    let previous = std::mem::replace(&mut *guard.memory.lock(), next.clone());
    if previous != next {
        write_memory(parts, &next);
    }
}

/// Publishes this node's report, with a response to each node that is waiting to join.
async fn publish(parts: &NodeParts, snapshot: Option<&Snapshot>, peers: &[Greeting], undeclared: &DataKinds) {
    let guard = &parts.kind_guard;
    let joining = peers.iter().map(|peer| &peer.info).filter(|peer| {
        must_consult(peer, &parts.identity.info) && snapshot.is_none_or(|snapshot| !snapshot.names(&peer.id))
    });
    let answered: BTreeSet<NodeBoot> = joining.map(|peer| peer.id.clone()).collect();

    let published = guard.reports.published();
    let stored = if answered.is_empty() {
        DataKinds::new()
    } else if answered.is_subset(&published.answered) {
        published.history.stored
    } else {
        parts.runtime.replication.stored_kinds().await
    };

    let mut had = guard.had_in(parts.identity.cluster_id());
    if answered.is_empty() && snapshot.is_none_or(|snapshot| had == DataKind::announced_in(snapshot)) {
        had.clear();
    }

    let report =
        KindReport { history: KindHistory { had, stored }, answered, undeclared: undeclared.clone() };
    guard.reports.publish(report);
}

fn write_memory(parts: &NodeParts, memory: &Memory) {
    parts.raft.store().write_soon(Batch::new().put(Keyspace::Node, MEMORY_KEY, codec::encode(memory)));
}
