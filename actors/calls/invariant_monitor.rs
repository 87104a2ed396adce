//! The invariant monitor: collects what this node observes and checks it against the invariants of the cluster.
//!
//! ```text
//!  snapshots ────────────────────────────▶ ┐
//!  worker slots that open ───────────────▶ ├─ bounded queue ─▶ Invariants (core) ─▶ GET /invariants · GET /metrics · log
//!  fences of primaries that send to here ▶ │
//!  request counts ───────────────────────▶ ┘
//! ```
//!
//! A component that reports an observation never waits for the check. If the queue is full, the monitor drops the
//! observation, because a violation is seen more than once.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{ClusterId, NodeBoot, PartitionId};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::invariants::{InvariantChecker, Report, is_settled};
use tumen_core::partitions::request_stats::Counts;

use crate::task;

/// Number of observations that may wait to be checked. Further ones are dropped.
const OBSERVATIONS_MAX: usize = 16_384;

/// One observation.
#[derive(Debug)]
enum Observation {
    /// This node has applied a snapshot.
    SnapshotApplied(Arc<Snapshot>),
    /// Another node sent a snapshot.
    SnapshotReceived(Arc<Snapshot>),
    /// No snapshot arrived for a while, and the replicas are as in this one.
    AtRest(Arc<Snapshot>),
    /// A boot serves under this fence, or claims to.
    Serving(Fence, NodeBoot),
    /// Request counts of partitions so far.
    RequestCounts(Vec<(PartitionId, Counts)>),
    /// All workers of a partition have exited on this node, and none of the partition's requests is waiting.
    WorkersEnded(PartitionId, Counts),
    /// The running children were checked. The text describes a child that its directory doesn't know.
    Instances(Option<String>),
    /// This node left its cluster.
    LeftCluster,
}

/// Receives the observations of this node. Cheap to clone; all clones report to the same monitor.
#[derive(Clone, Debug)]
pub struct InvariantMonitor {
    me: NodeBoot,
    observations: mpsc::Sender<Observation>,
    invariants: Arc<Mutex<InvariantChecker>>,
}

impl InvariantMonitor {
    /// Starts a monitor for this boot. It checks observations until the last clone is dropped.
    pub fn start(me: NodeBoot) -> Self {
        let (observations, receiver) = mpsc::channel(OBSERVATIONS_MAX);
        let invariants = Arc::default();
        task::spawn(check_observations(me.clone(), Arc::clone(&invariants), receiver));
        Self { me, observations, invariants }
    }

    /// Reports that this node has applied a snapshot.
    pub fn record_snapshot_applied(&self, snapshot: &Arc<Snapshot>) {
        self.send(Observation::SnapshotApplied(Arc::clone(snapshot)));
    }

    /// Reports a snapshot that another node sent, whether or not this node will apply it.
    pub fn record_snapshot_received(&self, snapshot: &Arc<Snapshot>) {
        self.send(Observation::SnapshotReceived(Arc::clone(snapshot)));
    }

    /// Reports that no snapshot arrived for a while and that the counted replicas are as in this one.
    pub fn record_at_rest(&self, snapshot: &Arc<Snapshot>) {
        self.send(Observation::AtRest(Arc::clone(snapshot)));
    }

    /// Reports that a worker slot opens here.
    pub(crate) fn record_local_serving(&self, fence: Fence) {
        self.send(Observation::Serving(fence, self.me.clone()));
    }

    /// Reports that another boot sent a message as the primary of this fence.
    pub(crate) fn record_remote_serving(&self, fence: Fence, boot: &NodeBoot) {
        self.send(Observation::Serving(fence, boot.clone()));
    }

    /// Reports the request counts of all partitions that were served here.
    pub fn record_request_counts(&self, counts: Vec<(PartitionId, Counts)>) {
        self.send(Observation::RequestCounts(counts));
    }

    /// Reports that all workers of a partition have exited on this node, and that every waiting caller got a response.
    pub(crate) fn record_workers_ended(&self, partition: PartitionId, counts: Counts) {
        self.send(Observation::WorkersEnded(partition, counts));
    }

    /// Reports a check of the running children. `stray` describes a child that its directory doesn't know.
    pub(crate) fn record_instances(&self, stray: Option<String>) {
        self.send(Observation::Instances(stray));
    }

    /// Reports that this node left its cluster.
    pub fn record_left_cluster(&self) {
        self.send(Observation::LeftCluster);
    }

    /// Results of all checks so far.
    pub fn report(&self) -> Report {
        self.invariants.lock().report()
    }

    fn send(&self, observation: Observation) {
        if self.observations.try_send(observation).is_err() {
            tracing::debug!("invariant monitor is overloaded, observation skipped");
        }
    }
}

async fn check_observations(
    me: NodeBoot,
    invariants: Arc<Mutex<InvariantChecker>>,
    mut observations: mpsc::Receiver<Observation>,
) {
    let mut cluster = None;
    while let Some(observation) = observations.recv().await {
        let mut invariants = invariants.lock();
        let before = invariants.seen().len();
        check_observation(&me, &mut cluster, &mut invariants, observation);
        for violation in &invariants.seen()[before..] {
            tracing::error!(
                invariant = %violation.invariant, seen = %violation.seen,
                "invariant violated, this is a bug in tumen: please report it"
            );
        }
    }
}

fn check_observation(
    me: &NodeBoot,
    cluster: &mut Option<ClusterId>,
    invariants: &mut InvariantChecker,
    observation: Observation,
) {
    match observation {
        Observation::SnapshotApplied(snapshot) => {
            if cluster.replace(snapshot.cluster) != Some(snapshot.cluster) {
                invariants.handle_cluster_changed();
            }
            invariants.handle_applied(&me.node, &snapshot, false);
            invariants.handle_primaries(&snapshot);
        }
        Observation::SnapshotReceived(snapshot) if *cluster == Some(snapshot.cluster) => {
            invariants.handle_received(&me.node, &snapshot);
        }
        Observation::AtRest(snapshot) if *cluster == Some(snapshot.cluster) => {
            invariants.handle_assignments(&snapshot, is_settled(&snapshot));
        }
        // Without a snapshot it is unknown to which cluster the fence belongs.
        Observation::Serving(fence, boot) if cluster.is_some() => {
            invariants.handle_serving(fence, &boot, None);
        }
        Observation::SnapshotReceived(_) | Observation::AtRest(_) | Observation::Serving(..) => {}
        Observation::RequestCounts(counts) => {
            counts.iter().for_each(|(partition, counts)| invariants.handle_counts(*partition, counts, false));
        }
        Observation::WorkersEnded(partition, counts) => invariants.handle_counts(partition, &counts, true),
        Observation::Instances(stray) => invariants.handle_instances(stray),
        Observation::LeftCluster => {
            *cluster = None;
            invariants.handle_cluster_changed();
        }
    }
}

#[cfg(test)]
mod tests {
    use tumen_core::ids::{Boot, Epoch, Generation, NodeName};
    use tumen_core::partitions::request_stats::RequestOutcome;

    use super::*;

    fn boot(node: &str) -> NodeBoot {
        NodeBoot::new(NodeName::new(node).unwrap(), Boot(1))
    }

    #[test]
    fn serving_is_checked_only_within_a_cluster_and_counts_always() {
        let me = boot("a");
        let mut cluster = None;
        let mut invariants = InvariantChecker::new();
        let fence = Fence { generation: Generation(0), partition: PartitionId::user(0), epoch: Epoch(1) };
        check_observation(&me, &mut cluster, &mut invariants, Observation::Serving(fence, boot("a")));
        check_observation(&me, &mut cluster, &mut invariants, Observation::Serving(fence, boot("b")));
        assert_eq!(invariants.violations(), 0);
        cluster = Some(ClusterId(1));
        check_observation(&me, &mut cluster, &mut invariants, Observation::Serving(fence, boot("a")));
        check_observation(&me, &mut cluster, &mut invariants, Observation::Serving(fence, boot("b")));
        assert_eq!(invariants.violations(), 1);
        check_observation(&me, &mut cluster, &mut invariants, Observation::LeftCluster);
        let mut counts = Counts::default();
        counts.accept();
        check_observation(
            &me,
            &mut cluster,
            &mut invariants,
            Observation::RequestCounts(vec![(PartitionId::user(0), counts)]),
        );
        assert_eq!(invariants.violations(), 1, "one is open, and may be");
        check_observation(
            &me,
            &mut cluster,
            &mut invariants,
            Observation::WorkersEnded(PartitionId::user(0), counts),
        );
        assert_eq!(invariants.violations(), 2, "nobody is left to answer it");
        counts.end(RequestOutcome::Answered);
        check_observation(
            &me,
            &mut cluster,
            &mut invariants,
            Observation::WorkersEnded(PartitionId::user(0), counts),
        );
        assert_eq!(invariants.violations(), 2);
    }
}
