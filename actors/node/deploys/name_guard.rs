//! The part of the [kind guard](super::kind_guard) that checks the [names](tumen_core::cluster::deploys::stored_names) in
//! a program's types and of its jobs.
//!
//! Only a member adds its names to the record. Every node stores the record, and passes it on.
//!
//! The progress of jobs is in the name directories, which a node can read only as a member. So if no peer has rejected a
//! new job before, as after a stop of all nodes, the node checks it after it has joined, and before the job starts.

use std::collections::BTreeSet;

use bytes::Bytes;
use tumen_core::cluster::deploys::stored_kinds::{DataKind, DataKinds, have_different_names};
use tumen_core::cluster::deploys::stored_names::{
    Misreading, NameRecord, ProgramNames, TypeHistory, WorkHistory,
};
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeBoot};

use super::known_names::{Memory, NameReport, pack, unpack};
use crate::node::parts::NodeParts;
use crate::store::{Batch, Keyspace};

/// Key of the [`Memory`] in the store of the votes.
const MEMORY_KEY: &[u8] = b"names-had";
/// Maximum size of the history of jobs in a report. Without it, a node checks its jobs after it has joined.
const WORK_LEN_MAX: usize = 128 << 10;

/// Checks the program against this node's own disk.
pub(super) async fn check_disk(parts: &NodeParts) -> Result<(), Misreading> {
    let names = &parts.kind_guard.names;
    let stored = parts.raft.store().read(Keyspace::Node, MEMORY_KEY).ok().flatten();
    let memory: Memory = stored.map(|bytes| unpack(&bytes)).unwrap_or_default();
    names.memory.lock().clone_from(&memory);

    let Memory { cluster, record, restored } = memory;
    if cluster.is_none() || record.has_types_of(&names.program) {
        return Ok(());
    }
    let stored = parts.runtime.replication.stored_kinds().await;
    names.program.check_types(&TypeHistory { record, restored, stored, running: DataKinds::new() })
}

/// Checks the program against what the connected nodes know. `None`: a peer has not reported yet.
pub(super) fn verdict(parts: &NodeParts, peers: &[Greeting]) -> Option<Result<(), Misreading>> {
    let guard = &parts.kind_guard;
    let program = &guard.names.program;
    let Memory { record, restored, .. } = guard.names.memory_of(parts.identity.cluster_id());
    let mut types = TypeHistory { record, restored, ..TypeHistory::default() };
    let mut work = WorkHistory::default();
    let mut is_complete = true;

    for peer in peers.iter().filter(|peer| have_different_names(&parts.identity.info, &peer.info)) {
        let is_peer = |publisher: &NodeBoot| *publisher == peer.info.id;
        let kinds = guard.reports.collect(is_peer).next().map(|(_, report)| report).unwrap_or_default();
        let report =
            guard.names.reports.collect(is_peer).next().map(|(_, report)| report).unwrap_or_default();
        is_complete &= kinds.answered.contains(&parts.id) && report.answered.contains(&parts.id);

        types.record.merge(unpack(&report.record));
        types.restored.merge(unpack(&report.restored));
        types.stored.extend(kinds.history.stored);
        types.running.extend(DataKind::announced_by(&peer.info));
        // An announcement doesn't list many entities.
        types.running.extend(kinds.history.had.into_iter().filter(|_| peer.info.has_unlisted_entities()));
        let WorkHistory { had, stored } = unpack(&report.work);
        work.had.extend(had);
        work.stored.extend(stored);
    }

    if types.record.has_types_of(program) && !program.has_new_work(types.record.work()) {
        return Some(Ok(()));
    }
    work.had.extend(types.record.work().iter().cloned());
    is_complete.then(|| program.check_types(&types).and_then(|()| program.check_work(&work)))
}

/// Returns whether the program's singletons, jobs and sets may run, and fails the node if they may not. `None`: that isn't
/// known before the directories have loaded.
pub(crate) fn check_work(parts: &NodeParts, have_directories_loaded: impl FnOnce() -> bool) -> Option<bool> {
    let names = &parts.kind_guard.names;
    if let Some(is_accepted) = names.is_work_accepted.get() {
        return Some(*is_accepted);
    }
    let recorded = names.memory.lock().record.work().clone();
    let history = parts.runtime.names.table().work_history(recorded);
    if names.program.has_new_work(&history.had) && !have_directories_loaded() {
        return None;
    }

    // The directories may have loaded since the history was read.
    let history = parts.runtime.names.table().work_history(history.had);
    Some(*names.is_work_accepted.get_or_init(|| {
        let checked = names.program.check_work(&history);
        checked.inspect_err(|error| parts.lifecycle.spawn_fail(error.for_start())).is_ok()
    }))
}

/// Returns the record of this node's cluster, with the names of the node's own program.
pub(crate) fn record_of(parts: &NodeParts) -> NameRecord {
    parts.kind_guard.names.memory_of(parts.identity.cluster_id()).record
}

pub(crate) const fn program_of(parts: &NodeParts) -> &ProgramNames {
    &parts.kind_guard.names.program
}

/// Keeps the node's record and its report current.
#[derive(Default)]
pub(super) struct Recorder {
    /// The cluster whose record has the program's types. They are added once, so that two versions don't replace each
    /// other in turn.
    has_types_in: Option<ClusterId>,
    has_work_in: Option<ClusterId>,
    /// The last record of each member that was merged.
    merged: Vec<Bytes>,
    /// What the last report was made from: whether all nodes have one program, and the joining nodes.
    published: Option<(bool, BTreeSet<NodeBoot>)>,
}

impl Recorder {
    /// Adds the members' records and this member's program to the memory, and stores it.
    pub(super) fn remember(&mut self, parts: &NodeParts, snapshot: &Snapshot) {
        let names = &parts.kind_guard.names;
        let cluster = Some(snapshot.cluster);
        let is_member = snapshot.names(&parts.id);
        let adds_types = is_member && self.has_types_in != cluster;
        let adds_work =
            is_member && self.has_work_in != cluster && names.is_work_accepted.get() == Some(&true);

        let reports = names.reports.collect(|publisher| *publisher != parts.id && snapshot.names(publisher));
        let records: Vec<Bytes> = reports.map(|(_, it)| it.record).filter(|it| !it.is_empty()).collect();
        let previous = std::mem::replace(&mut self.merged, records);
        if !adds_types && !adds_work && previous == self.merged {
            return;
        }

        let mut next = Memory { cluster, ..names.memory_of(cluster) };
        for record in self.merged.iter().filter(|record| adds_types || !previous.contains(record)) {
            next.record.merge(unpack(record));
        }
        if adds_types {
            next.record.add_types(&names.program);
            self.has_types_in = cluster;
        }
        if adds_work {
            next.record.add_work(&names.program);
            self.has_work_in = cluster;
        }
        if self.has_types_in == cluster {
            next.restored = next.record.replaced_of(&names.program);
        }

        if *names.memory.lock() != next {
            parts.raft.store().write_soon(Batch::new().put(Keyspace::Node, MEMORY_KEY, pack(&next)));
            *names.memory.lock() = next;
            self.published = None;
        }
    }

    /// Publishes this node's report, with a response to each node that is waiting to join.
    pub(super) fn publish(&mut self, parts: &NodeParts, snapshot: Option<&Snapshot>, peers: &[Greeting]) {
        let names = &parts.kind_guard.names;
        let others = peers.iter().map(|peer| &peer.info);
        let others: Vec<_> = others.filter(|peer| have_different_names(peer, &parts.identity.info)).collect();
        let joining = others.iter().filter(|peer| snapshot.is_none_or(|snapshot| !snapshot.names(&peer.id)));
        let answered: BTreeSet<NodeBoot> = joining.map(|peer| peer.id.clone()).collect();
        let situation = Some((others.is_empty(), answered.clone()));
        if self.published == situation {
            return;
        }

        let Memory { record, restored, .. } = names.memory_of(parts.identity.cluster_id());
        let mut report = NameReport { answered, ..NameReport::default() };
        if !report.answered.is_empty() {
            let work = pack(&parts.runtime.names.table().work_history(record.work().clone()));
            report.work = if work.len() <= WORK_LEN_MAX { work } else { Bytes::new() };
            report.restored = pack(&restored);
        }
        report.record = pack(&if others.is_empty() { record.without(&names.program) } else { record });
        if names.reports.publish(report) {
            self.published = situation;
        }
    }
}
