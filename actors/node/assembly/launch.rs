//! Starts the actors and tasks of a node whose parts are wired together.
//!
//! A simulated run is determined by its seed and by the order of these starts.

use std::sync::Arc;

use tokio::runtime::Handle;
use tumen_core::cluster::membership::bootstrap::members_file::KnownMember;

use super::reports;
use crate::calls::KindsByGroup;
use crate::node::arbiter::arbitration;
use crate::node::backup::restores;
use crate::node::configuration::cluster_config;
use crate::node::configuration::settings::Settings;
use crate::node::consensus::{raft_events, votes_scrub};
use crate::node::deploys::kind_guard;
use crate::node::health::partition_reports::PartitionReports;
use crate::node::health::{crashes, periodic_checks};
use crate::node::lifecycle::StartError;
use crate::node::membership::{bootstrap, members_store, sessions, side_changes};
use crate::node::parts::NodeParts;
use crate::node::placement::{environment, snapshot_distribution};
use crate::node::replication::uncounted_replicas;
use crate::node::supervision::{self, ActorSettings};
use crate::opaque::Opaque;
use crate::overload::capacity::Meter;

/// Starts the node's actors, then its tasks, and then its search for a cluster. `previous` lists the members that the
/// node last knew.
pub(super) async fn launch(
    parts: &Arc<Opaque<NodeParts>>,
    settings: Settings,
    kinds: KindsByGroup,
    previous: Vec<KnownMember>,
) -> Result<(), StartError> {
    if let Err(error) = kind_guard::check_disk(parts).await {
        parts.raft.stop().await;
        return Err(StartError::Store(error));
    }

    let reports = Arc::new(reports::partitions(parts));
    let actors = ActorSettings {
        coordinator: settings.coordinator.clone(),
        membership: settings.membership.clone(),
        strategies: Arc::clone(&settings.strategies),
        kinds,
        reports: Arc::clone(&reports),
        supervisor: settings.supervisor.clone(),
    };

    sessions::register_handlers(parts);
    start_actors(parts, actors).await?;

    let has_disk = settings.storage().is_some();
    crashes::start(parts, &crashes::files_of(&settings), has_disk);
    spawn_background_tasks(parts, &reports);
    spawn_checks(parts, &settings, has_disk);

    // This comes last, so that every part is ready for the first session.
    parts.transport.start();
    look_for_cluster(parts, previous);
    Ok(())
}

/// Starts the supervision tree. After an error it stops the Raft node, which runs outside the tree.
async fn start_actors(parts: &Arc<Opaque<NodeParts>>, actors: ActorSettings) -> Result<(), StartError> {
    match supervision::start(parts, actors).await {
        Ok(supervisor) => {
            parts.lifecycle.set_supervisor(supervisor);
            Ok(())
        }
        Err(error) => {
            parts.raft.stop().await;
            Err(StartError::Actors(error.to_string()))
        }
    }
}

/// Starts the tasks that follow events alongside the actors.
fn spawn_background_tasks(parts: &Arc<Opaque<NodeParts>>, reports: &Arc<PartitionReports>) {
    let lifecycle = &parts.lifecycle;
    let runtime = &parts.runtime;
    let snapshots = &parts.view.snapshots;
    let configuration = &parts.configuration;

    runtime.router.set_epoch_releaser(environment::epoch_releaser(parts));
    runtime.replication.start(environment::in_sync_update_sender(parts), environment::epoch_releaser(parts));
    if let Some(file) = parts.admission.members_store.clone() {
        let me = parts.id.clone();
        let loopback = parts.admission.loopback;
        let snapshots = snapshots.clone();
        let members = parts.members.clone();
        lifecycle.spawn_until_stopping(members_store::follow(file, me, loopback, snapshots, members));
    }

    lifecycle.spawn_until_stopping(Arc::clone(reports).report_lagging());
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_lagging(runtime.ports.coordinator.clone()));
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_lost());
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_conditions());
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_damage());

    let watching = Box::pin(Arc::new(reports::disks(parts)).follow());
    lifecycle.spawn_on_until_stopping(&parts.transport.control_runtime(), watching);

    lifecycle.spawn_until_stopping(uncounted_replicas::delete_replaced(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(uncounted_replicas::quarantine_abandoned(runtime.replication.clone()));
    lifecycle.spawn_until_stopping(reports::placement(parts).follow());
    lifecycle.spawn_until_stopping(runtime.in_place.keep_alive());
    lifecycle.spawn_until_stopping(restores::follow(
        runtime.lease_guard.restore_pause().clone(),
        runtime.worker_table.clone(),
        parts.view.health.clone(),
    ));
    lifecycle
        .spawn_until_stopping(periodic_checks::follow_connectivity(Arc::clone(parts), reports::links(parts)));
    lifecycle.spawn_until_stopping(Arc::clone(reports).follow_unreadable(runtime.ports.coordinator.clone()));
    lifecycle.spawn_until_stopping(runtime.names.clone().reconcile_trees());
    lifecycle.spawn_until_stopping(runtime.names.mover().clone().run());

    if parts.identity.each_side_serves() {
        lifecycle.spawn_until_stopping(side_changes::follow(Arc::clone(parts)));
    }
    lifecycle.spawn_until_stopping(runtime.names.clone().follow_losses());

    let failing = Arc::clone(lifecycle);
    let replication = runtime.replication.clone();
    lifecycle.spawn_until_stopping(async move {
        let reason = replication.storage().disk_failed().await;
        failing.spawn_fail(format!("its replicas cannot be stored: {reason}"));
    });

    // The subscription is made here, because Raft's tasks may run before this one.
    lifecycle.spawn_until_stopping(snapshot_distribution::follow_snapshots(
        Arc::clone(parts),
        snapshots.subscribe_each(),
    ));
    let control = parts.transport.control_runtime();
    let harmless = snapshot_distribution::follow_harmless(Arc::clone(parts), snapshots.subscribe_each());
    lifecycle.spawn_on_until_stopping(&control, Box::pin(harmless));
    let announcements = snapshot_distribution::follow_announcements(Arc::clone(parts));
    lifecycle.spawn_on_until_stopping(&control, Box::pin(announcements));

    lifecycle.spawn_until_stopping(cluster_config::follow(Arc::clone(configuration)));
    lifecycle
        .spawn_until_stopping(Arc::clone(&parts.rollback_detector).follow(parts.runtime.lease_guard.clone()));
    lifecycle.spawn_until_stopping(kind_guard::follow(Arc::clone(parts)));
    lifecycle.spawn_until_stopping(votes_scrub::run(Arc::clone(&parts.raft)));
    lifecycle.spawn_until_stopping(snapshot_distribution::follow_configuration(
        parts.view.health.clone(),
        configuration.store.clone(),
        snapshots.clone(),
        runtime.replication.clone(),
    ));
    lifecycle.spawn_until_stopping(runtime.exchange.clone().follow(parts.members.clone()));
    lifecycle.spawn_until_stopping(cluster_config::follow_write_steps(Arc::clone(configuration)));
    raft_events::spawn_raft_tasks(parts);
}

/// Starts the tasks that watch the node's capacity, its invariants and the application's actors.
fn spawn_checks(parts: &Arc<Opaque<NodeParts>>, settings: &Settings, has_disk: bool) {
    let lifecycle = &parts.lifecycle;

    let capacity = Arc::new(reports::capacity(parts));
    let meter = Meter::new(settings.capacity, settings.data_dir.clone(), has_disk);
    lifecycle.spawn_until_stopping(Arc::clone(&capacity).measure(meter));
    lifecycle.spawn_until_stopping(capacity.follow());

    let rebalance = settings.coordinator.rebalance;
    lifecycle.spawn_until_stopping(periodic_checks::check_invariants(Arc::clone(parts), rebalance));

    let watchdog = Box::pin(reports::actors(parts).follow(settings.coordinator.silence_grace));
    lifecycle.spawn_on_until_stopping(&parts.transport.control_runtime(), watchdog);

    let calls = Box::pin(reports::calls(parts).follow());
    lifecycle.spawn_on_until_stopping(&parts.transport.control_runtime(), calls);

    lifecycle.spawn_until_stopping(reports::work(parts).follow());

    // A simulated node has no threads of its own.
    let control = parts.transport.control_runtime();
    if control.id() != Handle::current().id() {
        let threads = Arc::clone(parts.runtime.lease_guard.actor_tracker().threads());
        lifecycle.spawn_on_until_stopping(&control, Box::pin(threads.watch(Handle::current())));
    }
}

/// Dials the previously known members. The node also consults its arbiter if it has one, or else bootstraps a cluster
/// if it may.
fn look_for_cluster(parts: &Arc<Opaque<NodeParts>>, previous: Vec<KnownMember>) {
    let addresses = previous.into_iter().map(|member| member.address).collect();
    parts.lifecycle.spawn_until_stopping(bootstrap::dial_members(Arc::clone(parts), addresses));

    if let Some(arbitration) = &parts.arbitration {
        arbitration::start(parts, arbitration);
    } else if parts.admission.bootstrapper.is_some() {
        parts.lifecycle.spawn_until_stopping(bootstrap::bootstrap_cluster(Arc::clone(parts)));
    }
}
