//! This node's Raft node: openraft and its store. A replaced store needs a new Raft node. [`super::raft_events`] follows its
//! events.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use ractor::{Actor, ActorRef};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tumen_core::ids::NodeName;

use crate::clock::Clock;
use crate::cluster::consensus;
use crate::node::lifecycle::StartError;
use crate::node::membership::cluster_identity::ClusterIdentity;
use crate::store::{self, FILE_NAME, Keyspace, Store, StoreError};
use crate::task;
use crate::transport::{self, Channel, Transport};

/// Deadline for stopping openraft.
const RAFT_STOP_WITHIN: Duration = Duration::from_secs(5);

/// A Raft node. It belongs to one store id.
pub(crate) struct RaftNode {
    pub(crate) handle: consensus::Handle,
    actor: ActorRef<consensus::ConsensusMsg>,
    store: Store,
    followers: Followers,
}

impl RaftNode {
    async fn start(
        settings: &consensus::Settings,
        store: Store,
        transport: &Transport,
        clock: Clock,
        identity: &Arc<ClusterIdentity>,
    ) -> Result<Self, StartError> {
        let failed = |err: String| StartError::Actor { actor: "Consensus", why: err };
        let port = Arc::new(RaftTransport { transport: transport.clone(), identity: Arc::clone(identity) });
        let handle = consensus::Handle::new(settings.clone(), store.clone(), port, clock)
            .map_err(|error| failed(error.to_string()))?;
        let spawning = consensus::Consensus::spawn(None, consensus::Consensus, handle.clone());
        let (actor, _) = task::in_runtime(transport.control_runtime(), spawning)
            .await
            .map_err(|error| failed(error.to_string()))?;
        Ok(Self { handle, actor, store, followers: Followers::default() })
    }

    /// Returns a future that runs `task`, which follows this Raft node, until the Raft node stops.
    pub(crate) fn follow(&self, task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + Send + use<> {
        self.followers.run(task)
    }

    /// Waits until the Raft node exits. Returns the reason if the exit was not requested.
    pub(crate) async fn failed(&self) -> Option<String> {
        if self.actor.wait(None).await.is_err() || self.followers.stop.is_cancelled() {
            return None;
        }
        let failure = self.handle.metrics().borrow().failure.clone();
        Some(failure.unwrap_or_else(|| "its actor has ended".to_owned()))
    }

    /// Stops the tasks that follow the Raft node, then openraft, and then its store.
    async fn stop(&self) {
        self.followers.stop().await;
        if self.actor.stop_and_wait(None, Some(RAFT_STOP_WITHIN)).await.is_err() {
            drop(self.actor.kill_and_wait(Some(RAFT_STOP_WITHIN)).await);
        }
        if let Err(error) = self.store.close().await {
            tracing::warn!(%error, "Raft store was not closed cleanly, the next start recovers as after a crash");
        }
    }
}

/// The tasks that follow a Raft node. All of them are stopped before the Raft node is.
///
/// Otherwise one of them could report that the Raft node no longer leads after the next one reported that it leads. This node
/// would then take itself for a follower, and never get a lease.
#[derive(Default)]
struct Followers {
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Followers {
    fn run(&self, task: BoxFuture<'static, ()>) -> impl Future<Output = ()> + Send + use<> {
        self.tasks.track_future(self.stop.clone().run_until_cancelled_owned(task).map(drop))
    }

    /// Stops the tasks, and waits until none of them is running.
    async fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// The Raft node that runs now, and what it takes to start another one.
pub(crate) struct CurrentRaftNode {
    node: ArcSwap<RaftNode>,
    name: NodeName,
    clock: Clock,
    transport: Transport,
    identity: Arc<ClusterIdentity>,
    pub(crate) settings: consensus::Settings,
    /// Directory for durable data. `None`: the node keeps its data in memory.
    pub(crate) data_dir: Option<PathBuf>,
    /// Held during a recovery of the cluster from this node.
    pub(crate) recovery_lock: tokio::sync::Mutex<()>,
    /// Each of the coordinator's proposals holds a read lock until it has finished, even if the coordinator crashes in
    /// the meantime.
    pub(crate) proposing: Arc<tokio::sync::RwLock<()>>,
}

impl CurrentRaftNode {
    /// Starts the first Raft node over this store.
    pub(crate) async fn start(
        store: Store,
        settings: consensus::Settings,
        data_dir: Option<PathBuf>,
        clock: Clock,
        transport: Transport,
        identity: Arc<ClusterIdentity>,
    ) -> Result<Self, StartError> {
        let node = RaftNode::start(&settings, store, &transport, clock, &identity).await?;
        let node = ArcSwap::from_pointee(node);
        let name = identity.info.id.node.clone();
        let recovery_lock = tokio::sync::Mutex::default();
        Ok(Self {
            node,
            name,
            clock,
            transport,
            identity,
            settings,
            data_dir,
            recovery_lock,
            proposing: Arc::default(),
        })
    }

    /// Returns the current Raft node.
    pub(crate) fn load(&self) -> Arc<RaftNode> {
        self.node.load_full()
    }

    /// Returns the handle of the current Raft node.
    pub(crate) fn consensus(&self) -> consensus::Handle {
        self.node.load().handle.clone()
    }

    /// Returns true if this node knows which cluster it belongs to.
    pub(crate) fn knows_its_cluster(&self) -> bool {
        self.consensus().cluster().is_some() || self.identity.knows_cluster()
    }

    /// Returns true if this node belongs to a cluster, or has data of one.
    pub(crate) fn belongs_to_cluster(&self) -> bool {
        self.knows_its_cluster() || self.consensus().metrics().borrow().running
    }

    /// Returns the store of the current Raft node.
    pub(crate) fn store(&self) -> Store {
        self.node.load().store.clone()
    }

    /// Handles a message from a peer's Raft node, as [`RaftTransport`] sent it.
    pub(crate) fn deliver(&self, from: &NodeName, mut body: Bytes) {
        if self.identity.each_side_serves() {
            let Ok(theirs) = body.try_get_u64_le() else { return };
            let ours = self.identity.cluster_id().map_or(0, |ours| ours.0);
            if theirs != 0 && ours != 0 && theirs != ours {
                return;
            }
        }
        self.consensus().deliver(from, &body);
    }

    /// Stops the current Raft node.
    pub(crate) async fn stop(&self) {
        self.load().stop().await;
    }

    /// Stops the current Raft node, and starts another one over the store that `open` returns. `open` receives the
    /// previous store, which is closed. After an error, this node has no running Raft node, and has to shut down.
    pub(crate) async fn replace(
        &self,
        open: impl FnOnce(&Store) -> Result<Store, StartError> + Send,
    ) -> Result<(), StartError> {
        let previous = self.load();
        previous.stop().await;
        let store = open(&previous.store)?.in_place_of(&previous.store);
        let node =
            RaftNode::start(&self.settings, store, &self.transport, self.clock, &self.identity).await?;
        self.node.store(Arc::new(node));
        Ok(())
    }

    /// Deletes the previous store, and returns an empty one with a new store id.
    pub(crate) fn recreate_store(&self, previous: &Store) -> Result<Store, StartError> {
        if let Some(file) = previous.path() {
            std::fs::remove_file(file).map_err(|error| {
                StartError::Store(format!("{} cannot be removed: {error}", file.display()))
            })?;
        }
        open_store(self.data_dir.as_deref(), &self.name, &self.clock, DamagedStorePolicy::Reject)
    }

    /// Copies the file with this node's votes into `dir`, if there is one.
    pub(crate) async fn copy_votes(&self, dir: &Path) -> Result<(), StoreError> {
        let store = self.store();
        let dir = dir.to_owned();
        task::spawn_blocking_io(move || store.copy_to(&dir)).await.unwrap_or(Err(StoreError::Closed))
    }

    /// Returns the control state that this node's store contains.
    pub(crate) fn stored_state(&self) -> Result<consensus::StoredRaftState, consensus::StoredStateError> {
        consensus::read_stored_state(&self.node.load().store)
    }
}

/// Sends Raft's messages over the control lane. If each side of a network partition may continue, a message also has the
/// sender's cluster id. A node must not accept the leader of another side as its own.
struct RaftTransport {
    transport: Transport,
    identity: Arc<ClusterIdentity>,
}

impl consensus::RaftPort for RaftTransport {
    fn is_connected(&self, node: &NodeName) -> bool {
        self.transport.is_connected(node)
    }

    fn send(&self, to: &NodeName, body: Bytes) -> Result<(), consensus::PortError> {
        let body = if self.identity.each_side_serves() {
            let side = self.identity.cluster_id().map_or(0, |ours| ours.0);
            [&side.to_le_bytes()[..], &body].concat().into()
        } else {
            body
        };
        self.transport.cast(to, Channel::Raft, &body).map_err(|error| match error {
            transport::SendError::NoSession => consensus::PortError::Unreachable,
            transport::SendError::Overloaded | transport::SendError::TooLong { .. } => {
                consensus::PortError::Overloaded
            }
        })
    }
}

/// Reaction to a damaged file with votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DamagedStorePolicy {
    /// Fail to start, and leave the file to an operator, because possibly no other node has the same data.
    Reject,
    /// Move the file aside, and start with a new store id. The node receives the data from the other voters. It never votes
    /// under the old store id, whose votes may be lost.
    StartEmpty,
}

pub(crate) fn open_store(
    data_dir: Option<&Path>,
    name: &NodeName,
    clock: &Clock,
    if_damaged: DamagedStorePolicy,
) -> Result<Store, StartError> {
    let Some(dir) = data_dir else { return Ok(Store::memory(name, clock)) };
    let opened = match open_checked(dir, name, clock) {
        Err(StoreError::Damaged { path, reason }) if if_damaged == DamagedStorePolicy::StartEmpty => {
            let cause = format!("{FILE_NAME} is damaged: {reason}");
            let aside = store::set_aside::move_votes(&path, &cause).map_err(|error| {
                StartError::Store(format!("{} cannot be moved aside: {error}", path.display()))
            })?;
            tracing::warn!(
                file = %path.display(), aside = %aside.display(), %reason,
                "Raft store is damaged: the file was moved aside, and this node rejoins with a new store id"
            );
            Store::open(dir, name, clock)
        }
        opened => opened,
    };
    opened.map_err(|error| StartError::Store(error.to_string()))
}

/// Opens the file and reads all of it, so that damage is found now and not during an election.
fn open_checked(dir: &Path, name: &NodeName, clock: &Clock) -> Result<Store, StoreError> {
    let store = Store::open(dir, name, clock)?;
    store.check(Keyspace::Raft)?;
    store.check(Keyspace::RaftLog)?;
    if let Err(gap @ consensus::StoredStateError::Gap { .. }) = consensus::check_stored_state(&store) {
        return Err(StoreError::Damaged { path: dir.join(FILE_NAME), reason: gap.to_string() });
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_follower_reports_anything_after_the_stop() {
        let followers = Followers::default();
        let reports = Arc::new(AtomicUsize::new(0));
        let report = Arc::clone(&reports);
        let task = followers.run(Box::pin(async move {
            loop {
                // The thread is interrupted in the middle of a report, as on a busy machine.
                std::thread::sleep(Duration::from_millis(20));
                report.fetch_add(1, Ordering::SeqCst);
                tokio::task::yield_now().await;
            }
        }));
        let task = tokio::spawn(task);
        while reports.load(Ordering::SeqCst) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        followers.stop().await;
        let reported = reports.load(Ordering::SeqCst);
        task.await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(reports.load(Ordering::SeqCst), reported);
        followers.run(Box::pin(async { panic!("a follower started after the stop") })).await;
    }
}
