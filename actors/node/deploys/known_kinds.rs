//! The kinds of this node's program, those that its cluster has had, and the reports of the other nodes about them.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::deploys::stored_kinds::{DataKind, DataKinds, DeclaredKinds, KindHistory};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeBoot};

use super::known_names::KnownNames;
use crate::calls::Kinds;
use crate::cluster::pubsub::Hub;
use crate::node::configuration::settings::Settings;
use crate::node::health::retained_report::RetainedReport;

/// This node's program, and what the node knows about the kinds of its cluster.
pub(crate) struct KindGuard {
    pub(super) declared: DeclaredKinds,
    pub(super) reports: RetainedReport<KindReport>,
    pub(super) memory: Mutex<Memory>,
    pub(super) names: KnownNames,
}

/// The kinds that one cluster has had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Memory {
    pub(super) cluster: Option<ClusterId>,
    pub(super) had: DataKinds,
}

/// What one node tells the others. It is empty unless a node is joining, or a kind was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KindReport {
    /// The stored kinds are those on this node. They are listed only for the nodes in `answered`.
    pub(super) history: KindHistory,
    /// The joining nodes for which this node has searched its replicas.
    pub(super) answered: BTreeSet<NodeBoot>,
    /// The kinds that have data on this node, and that no member declares.
    pub(super) undeclared: DataKinds,
}

impl KindGuard {
    pub(crate) fn new(settings: &Settings, kinds: &Kinds, hub: &Hub) -> Self {
        let mut declared = DeclaredKinds { removed: settings.names.removed.clone(), ..Default::default() };
        // A node that hosts no partitions can't hide their data.
        if settings.weight > 0 {
            let workers = kinds.iter().filter(|it| it.is_replicated() && !it.runs_entities());
            declared.registered.extend(workers.map(|kind| DataKind::Worker(kind.name.to_string())));
            let entities = settings.declared_in_extension().kinds;
            declared.registered.extend(entities.into_iter().map(|name| DataKind::Entity(name.to_owned())));
        }
        let reports = RetainedReport::new(hub, "stored-kinds");
        Self { declared, reports, memory: Mutex::default(), names: KnownNames::new(&settings.names, hub) }
    }

    /// The kinds that no member declares, and whose data any member stores.
    pub(crate) fn undeclared(&self, snapshot: &Snapshot) -> DataKinds {
        let reports = self.reports.collect(|publisher| snapshot.names(publisher));
        let kinds = reports.flat_map(|(_, report)| report.undeclared);
        kinds.filter(|kind| !kind.is_declared_in(snapshot)).collect()
    }

    pub(super) fn had_in(&self, cluster: Option<ClusterId>) -> DataKinds {
        let memory = self.memory.lock();
        if memory.cluster == cluster { memory.had.clone() } else { DataKinds::new() }
    }
}

impl Memory {
    pub(super) fn add_members_of(&mut self, snapshot: &Snapshot) {
        if self.cluster != Some(snapshot.cluster) {
            *self = Self { cluster: Some(snapshot.cluster), had: DataKinds::new() };
        }
        self.had.extend(DataKind::announced_in(snapshot));
    }
}
