//! The names in this node's program, those that its cluster has had, and the reports of the other nodes about them.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::deploys::stored_names::{NameRecord, ProgramNames};
use tumen_core::encoding;
use tumen_core::ids::{ClusterId, NodeBoot};

use crate::cluster::pubsub::Hub;
use crate::node::health::retained_report::RetainedReport;

/// This node's program, and what the node knows about the names of its cluster.
pub(super) struct KnownNames {
    pub(super) program: ProgramNames,
    pub(super) reports: RetainedReport<NameReport>,
    pub(super) memory: Mutex<Memory>,
    /// Whether the program's singletons, jobs and sets may run. It is set once the node knows the name directories.
    pub(super) is_work_accepted: OnceLock<bool>,
}

/// The names that one cluster has had.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Memory {
    pub(super) cluster: Option<ClusterId>,
    pub(super) record: NameRecord,
    /// The replaced types with which this node was last a member.
    pub(super) restored: NameRecord,
}

/// What one node tells the others. It is empty as long as the cluster has had only one program.
///
/// The parts are encoded with their field names, so that a later release can extend them. No bytes mean the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NameReport {
    /// The joining nodes for which the report is complete.
    pub(super) answered: BTreeSet<NodeBoot>,
    /// [`Memory::record`]. While all nodes have one program, it omits what follows from that program.
    pub(super) record: Bytes,
    /// [`Memory::restored`], only for joining nodes.
    pub(super) restored: Bytes,
    /// The history of the singletons, jobs and sets, only for joining nodes.
    pub(super) work: Bytes,
}

impl KnownNames {
    pub(super) fn new(program: &ProgramNames, hub: &Hub) -> Self {
        Self {
            program: program.clone(),
            reports: RetainedReport::new(hub, "stored-names").warn_on_failure(),
            memory: Mutex::default(),
            is_work_accepted: OnceLock::new(),
        }
    }

    pub(super) fn memory_of(&self, cluster: Option<ClusterId>) -> Memory {
        let memory = self.memory.lock();
        if memory.cluster == cluster { memory.clone() } else { Memory::default() }
    }
}

pub(super) fn pack<T: Serialize + Default + PartialEq>(part: &T) -> Bytes {
    if *part == T::default() { Bytes::new() } else { encoding::encode(part).expect("plain data").into() }
}

pub(super) fn unpack<T: DeserializeOwned + Default>(part: &[u8]) -> T {
    encoding::decode(part).unwrap_or_default()
}
