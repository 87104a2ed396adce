//! Collects the events of a node from their sources and adds them to its event log.

use std::sync::Arc;
use tumen_core::cluster::placement::snapshot::Snapshot;

use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;
use tumen_actors::replication::TransferEvent;
use tumen_actors::task;
use tumen_core::PartitionId;
use tumen_core::partitions::transfers::Handover;

use super::{EventLog, NodeEvent, STORED_MIN};
use crate::node::configuration::cluster_wide::{ConfigClient, ConfigEvent};
use crate::node::health::cluster_event::{EventKind, PartitionRef};
use crate::node::membership::cluster_client::ClusterClient;

impl EventLog {
    /// Records the events of a node until it stops.
    pub(crate) fn record_events(
        &self,
        cluster: ClusterClient,
        config: &ConfigClient,
        stopping: CancellationToken,
    ) {
        let writer = self.clone();
        let mut events = cluster.runtime().events();
        let mut transfers = cluster.runtime().replication().transfer_events();
        let mut health_checks = cluster.runtime().health().subscribe();
        let mut connectivity = cluster.runtime().connectivity();
        let config = config.clone();
        task::spawn(stopping.run_until_cancelled_owned(async move {
            // Until the cluster admits this boot, the node replays what it has stored, and observes no change.
            let mut config_changes = None;
            let handle_snapshot = |config_changes: &mut Option<_>, snapshot: Arc<Snapshot>| {
                let runtime = cluster.runtime();
                if config_changes.is_none() && snapshot.names(runtime.id()) {
                    *config_changes =
                        Some(config.watch_after(String::new(), runtime.configuration().version()));
                }
                if config_changes.is_some() {
                    writer.handle_snapshot(snapshot);
                }
            };
            if let Some(snapshot) = cluster.snapshot() {
                handle_snapshot(&mut config_changes, snapshot);
            }
            if let Some(leader) = cluster.runtime().leader() {
                writer.handle_leader(Some(leader), cluster.runtime().term());
            }
            loop {
                let event = tokio::select! {
                    biased;
                    event = events.recv() => event,
                    transfer = transfers.recv() => {
                        // If the receiver lagged, later transfers show the present state.
                        transfer.into_iter().for_each(|event| writer.handle_transfer(&cluster, event));
                        continue;
                    }
                    Ok(()) = health_checks.changed() => {
                        let newest = health_checks.borrow_and_update().clone();
                        newest.into_iter().for_each(|(_, assessment)| writer.handle_assessment(&assessment));
                        continue;
                    }
                    Ok(()) = connectivity.changed() => {
                        let newest = connectivity.borrow_and_update().clone();
                        writer.handle_connectivity(&newest);
                        continue;
                    }
                    Some(change) = async { config_changes.as_mut()?.next().await } => {
                        writer.handle_config_change(change);
                        continue;
                    }
                };
                match event {
                    Ok(NodeEvent::SnapshotApplied { snapshot, .. }) => {
                        handle_snapshot(&mut config_changes, snapshot);
                    }
                    Ok(event) => writer.handle(event),
                    // The difference to the present snapshot contains the effect of missed events.
                    Err(RecvError::Lagged(_)) => {
                        cluster
                            .snapshot()
                            .into_iter()
                            .for_each(|snapshot| handle_snapshot(&mut config_changes, snapshot));
                    }
                    Err(RecvError::Closed) => return,
                }
            }
        }));
    }

    fn handle_config_change(&self, change: ConfigEvent) {
        let event = match change {
            // The event does not contain the value, because a listener may not be permitted to read it.
            ConfigEvent::Updated { key, version, value } => {
                EventKind::ConfigUpdated { key, version, deleted: value.is_none() }
            }
            ConfigEvent::Missed { count } => EventKind::ConfigMissed { count },
        };
        self.append(self.shared.buffer.lock(), vec![event], STORED_MIN);
    }

    fn handle_transfer(&self, cluster: &ClusterClient, transfer: TransferEvent) {
        let snapshot = cluster.snapshot();
        let partition = |id: PartitionId| match &snapshot {
            Some(snapshot) => PartitionRef::of(snapshot, id),
            None => PartitionRef { id, name: id.to_string() },
        };
        let event = match transfer {
            TransferEvent::Started { handover: Handover { partition: id, from, to }, bytes } => {
                EventKind::HandoverStarted { partition: partition(id), from, to, bytes }
            }
            TransferEvent::Finished {
                handover: Handover { partition: id, from, to },
                bytes,
                took,
                failed,
            } => EventKind::HandoverFinished { partition: partition(id), from, to, bytes, took, failed },
        };
        self.append(self.shared.buffer.lock(), vec![event], STORED_MIN);
    }
}
