//! Gives each kind of report the handles that it reads.

use std::sync::Arc;

use tokio::runtime::Handle;

use crate::node::health::actor_reports::ActorProblems;
use crate::node::health::call_reports::CallReports;
use crate::node::health::link_reports::LinkReports;
use crate::node::health::partition_reports::{PartitionReports, UnservedDirectories};
use crate::node::health::work_reports::WorkReports;
use crate::node::parts::NodeParts;
use crate::node::placement::placement_reports::PlacementReports;
use crate::node::replication::capacity::CapacityReports;
use crate::node::replication::disk_stalls::DiskStalls;
use crate::usage::ThreadMeter;

pub(super) fn partitions(parts: &NodeParts) -> PartitionReports {
    let directories = UnservedDirectories::new(
        parts.runtime.replication.clone(),
        parts.runtime.names.table().clone(),
        parts.runtime.lease_guard.clone(),
        parts.runtime.progress.subscribe(),
    );
    PartitionReports::new(
        parts.id.clone(),
        &parts.hub,
        Arc::clone(&parts.view),
        parts.runtime.replication.clone(),
        &parts.runtime.lease_guard,
        directories,
        parts.runtime.extension.as_deref(),
    )
}

pub(super) fn actors(parts: &NodeParts) -> ActorProblems {
    ActorProblems {
        id: parts.id.clone(),
        clock: parts.clock,
        hub: parts.hub.clone(),
        snapshots: parts.view.snapshots.clone(),
        health: parts.view.health.clone(),
        actor_tracker: parts.runtime.lease_guard.actor_tracker().clone(),
        threads: ThreadMeter::new(&Handle::current()),
        router: parts.runtime.router.clone(),
        names: parts.runtime.names.clone(),
    }
}

pub(super) fn calls(parts: &NodeParts) -> CallReports {
    CallReports {
        id: parts.id.clone(),
        hub: parts.hub.clone(),
        connectivity: parts.view.connectivity.clone(),
        health: parts.view.health.clone(),
        counts: Arc::clone(parts.runtime.router.outcomes()),
    }
}

pub(super) fn work(parts: &NodeParts) -> WorkReports {
    WorkReports {
        table: parts.runtime.names.table().clone(),
        clock: parts.clock,
        id: parts.id.clone(),
        hub: parts.hub.clone(),
        connectivity: parts.view.connectivity.clone(),
        health: parts.view.health.clone(),
        actor_tracker: parts.runtime.lease_guard.actor_tracker().clone(),
    }
}

pub(super) fn capacity(parts: &NodeParts) -> CapacityReports {
    CapacityReports::new(
        &parts.hub,
        &parts.view,
        parts.runtime.replication.clone(),
        parts.runtime.extension.clone(),
        parts.runtime.ports.coordinator.clone(),
    )
}

pub(super) fn disks(parts: &NodeParts) -> DiskStalls {
    DiskStalls {
        id: parts.id.clone(),
        clock: parts.clock,
        hub: parts.hub.clone(),
        transport: parts.transport.clone(),
        lifecycle: Arc::clone(&parts.lifecycle),
        snapshots: parts.view.snapshots.clone(),
        leader: parts.view.leader.clone(),
        voters: parts.view.voters.clone(),
        health: parts.view.health.clone(),
        raft: Arc::clone(&parts.raft),
        replication: parts.runtime.replication.clone(),
        coordinator: parts.runtime.ports.coordinator.clone(),
    }
}

pub(super) fn links(parts: &NodeParts) -> LinkReports {
    LinkReports::new(
        parts.id.clone(),
        &parts.hub,
        parts.transport.clone(),
        &parts.view,
        Arc::clone(&parts.raft),
        parts.runtime.lease.clone(),
        parts.runtime.ports.coordinator.clone(),
    )
}

pub(super) fn placement(parts: &NodeParts) -> PlacementReports {
    PlacementReports {
        id: parts.id.clone(),
        clock: parts.clock,
        hub: parts.hub.clone(),
        snapshots: parts.view.snapshots.clone(),
        leader: parts.view.leader.clone(),
        has_effects: parts.runtime.extension.as_ref().is_some_and(|it| it.declared().has_effects),
        in_place: Arc::clone(&parts.runtime.in_place),
        name_table: parts.runtime.names.table().clone(),
        worker_table: parts.runtime.worker_table.clone(),
        progress: parts.runtime.progress.clone(),
        actor_tracker: parts.runtime.lease_guard.actor_tracker().clone(),
        coordinator: parts.runtime.ports.coordinator.clone(),
    }
}
