//! The cluster configuration: how a write is committed, and how the change reaches every node.
//!
//! ```text
//!  write ─▶ topic `control`: requested ─▶ leader ─ by majority ─▶ Raft's state ─▶ ConfigStore   on voters
//!                  acknowledged ◀─ each voter that saw the request ◀──┤
//!                                                                     └▶ topic `config`, retained ─▶ all ConfigStores
//!  returns after a majority and this node have it                        missed changes are pulled from other nodes
//! ```
//!
//! Messages on `control` only report a write, and have no effect on it. A write with an unknown outcome is sent again
//! automatically. Voters recognise it by its id, so that they carry it out only once.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_core::cluster::configuration::{
    CatchUp, Change, Configuration, ExpectedVersion, Followed, Invalid, Json, Key, Refused, Write, Written,
};
use tumen_core::cluster::consensus::control::{CommandOutcome, ControlState};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::topics::{Message, Topic};
use tumen_core::ids::{ClusterId, ConfigVersion, NodeName};
use tumen_core::partitions::request;

use super::write_queue::WriteQueue;
use crate::caller::changes;
use crate::clock::{self, Clock};
use crate::cluster::config_store::ConfigStore;
use crate::cluster::consensus::CommitError;
use crate::cluster::pubsub::{Hub, Subscription, TopicEvent};
use crate::cluster::snapshots::Snapshots;
use crate::codec;
use crate::names::failure::COPY_FULL;
use crate::node::consensus::raft_node::CurrentRaftNode;
use crate::node::membership::cluster_identity::ClusterIdentity;
use crate::node::membership::cluster_view::{ClusterView, KnownLeader};
use crate::task;
use crate::transport::{
    self, DATA_LEN_MAX, IncomingRequest, LaneError, Serve, ServeError, Service, Transport,
};

/// Delay before the leader is looked up again.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Deadline for one attempt. After it the write is sent again, perhaps to another leader.
const TRY_WITHIN: Duration = Duration::from_secs(2);
/// How long a leader without recent acknowledgements tries to reach a majority, before it reports that there is no
/// quorum.
const QUORUM_WITHIN: Duration = Duration::from_secs(1);
/// Minimum time allowed for a committed change to reach this node, even if the caller's deadline is earlier.
const VISIBLE_WITHIN: Duration = Duration::from_millis(500);

/// Deadline for one node to return the missing changes.
const PULL_WITHIN: Duration = Duration::from_secs(2);
/// Timeout for the responses of all peers, before a side of the cluster continues on its own.
const PULL_FROM_PEERS_WITHIN: Duration = Duration::from_millis(500);
/// Delay before missing changes are requested again.
const PULL_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The most announcements that wait. Dropped ones are pulled.
const ANNOUNCEMENTS_MAX: usize = 64;
/// The longest announcement that includes its changes, in bytes. Nodes pull larger changes.
const ANNOUNCED_SIZE_MAX: usize = transport::CONTROL_LEN_MAX / 4;

/// The most reports that wait in a queue, and the most writes whose acknowledgement is pending.
const REPORTS_MAX: usize = 1024;

/// This node's part in the cluster configuration.
pub(crate) struct ClusterConfig {
    me: NodeName,
    clock: Clock,
    transport: Transport,
    hub: Hub,
    raft: Arc<CurrentRaftNode>,
    identity: Arc<ClusterIdentity>,
    snapshots: Snapshots,
    leader: KnownLeader,
    pub(crate) store: ConfigStore,
    /// True if this node has received everything that a leader announced since the node started.
    is_up_to_date: AtomicBool,
    freshness: Mutex<Freshness>,
    /// Version of the last change that this node announced as the leader. `None`: it does not lead.
    announced_version: Mutex<Option<ConfigVersion>>,
    /// Reported writes that this voter has not applied yet.
    unacked_writes: Mutex<UnackedWrites>,
    write_queue: Arc<WriteQueue>,
}

/// Whether this node has all writes from before its start. A deposed leader may still retain an older announcement.
#[derive(Default)]
struct Freshness {
    /// The nodes whose announcements this node has caught up with, until it is fresh.
    followed: BTreeSet<NodeName>,
    is_fresh: bool,
}

/// Why a write to the cluster's configuration returned no version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigFailure {
    /// The key or the value is invalid. Nothing was sent.
    #[error("{0}; nothing was changed")]
    Invalid(#[from] Invalid),
    /// The voters rejected the write. Nothing changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The request failed. After `NoQuorum`, nothing changed. After `Timeout`, the write may have been
    /// applied, or may still be applied later.
    #[error(transparent)]
    Call(#[from] request::PublicCallError),
    /// The write was applied, and the change has not reached this node yet.
    #[error("the write is committed as version {0}, but did not reach this node before the deadline")]
    NotVisible(ConfigVersion),
    /// The write was applied in memory, but the arbiter's copy doesn't have it yet, for this reason. It is lost if all nodes
    /// crash before the copy is written.
    #[error("the write is not in the arbiter's copy, so it is lost if all nodes crash: {0}; repeat it")]
    NotDurable(String),
    /// The arbiter's copy has no room for the value. Nothing changed.
    #[error("{COPY_FULL}")]
    CopyFull,
}

/// A progress report about a configuration write, published on the topic `control`. The report does not
/// affect the write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigWriteStep {
    /// The publishing node has asked the voters to commit a write.
    Requested {
        /// Id of the write.
        id: u64,
        /// Key that is written.
        key: Key,
    },
    /// The publishing node is a voter, and has applied the write.
    Acked {
        /// Id of the write.
        id: u64,
        /// Version of the resulting change.
        version: ConfigVersion,
    },
}

impl ConfigWriteStep {
    /// Decodes a message from the topic `control`. Returns `None` if the message is not such a report.
    pub fn read(message: &Message) -> Option<Self> {
        codec::decode(&message.body, transport::CONTROL_LEN_MAX).ok()
    }
}

impl ClusterConfig {
    pub(crate) fn new(
        clock: Clock,
        transport: Transport,
        hub: Hub,
        raft: Arc<CurrentRaftNode>,
        identity: Arc<ClusterIdentity>,
        view: &ClusterView,
    ) -> Self {
        let me = identity.info.id.node.clone();
        let store = identity.client_writes.store.clone();
        Self {
            me,
            clock,
            transport,
            hub,
            raft,
            identity,
            snapshots: view.snapshots.clone(),
            leader: view.leader.clone(),
            store,
            is_up_to_date: AtomicBool::new(false),
            freshness: Mutex::default(),
            announced_version: Mutex::default(),
            unacked_writes: Mutex::default(),
            write_queue: Arc::default(),
        }
    }

    /// Returns the whole configuration of a cluster, if this node has it.
    pub(crate) fn of(&self, cluster: ClusterId) -> Option<Arc<Configuration>> {
        let view = self.store.view();
        (view.cluster() == Some(cluster)).then(|| Arc::clone(view.configuration()))
    }

    /// Returns true if this node has received everything that a leader of this cluster announced since the node started.
    pub(crate) fn is_up_to_date(&self, cluster: ClusterId) -> bool {
        self.is_up_to_date.load(Ordering::Relaxed) && self.store.cluster() == Some(cluster)
    }

    /// Returns true if this node has all writes from before its start. `snapshot` must list this boot, so that its leader
    /// has led since then.
    pub(crate) fn is_fresh(&self, snapshot: &Snapshot) -> bool {
        let mut freshness = self.freshness.lock();
        if freshness.followed.contains(&snapshot.leader) {
            *freshness = Freshness { followed: BTreeSet::new(), is_fresh: true };
        }
        freshness.is_fresh && self.is_up_to_date(snapshot.cluster)
    }

    fn handle_caught_up(&self, leader: &NodeName) {
        let mut freshness = self.freshness.lock();
        if !freshness.is_fresh {
            freshness.followed.insert(leader.clone());
        }
        self.is_up_to_date.store(true, Ordering::Relaxed);
    }

    /// Forgets the configuration, because this node has left its cluster.
    pub(crate) fn forget(&self) {
        *self.freshness.lock() = Freshness::default();
        self.is_up_to_date.store(false, Ordering::Relaxed);
        self.identity.client_writes.forget();
    }

    /// Returns the cluster that this node belongs to, as far as it knows.
    fn own_cluster(&self) -> Option<ClusterId> {
        self.identity.cluster_id().or_else(|| self.raft.consensus().cluster())
    }
}

// Writes. Each is sent to the leader, and retried until its outcome is known.
impl ClusterConfig {
    /// Writes a value, and waits until a majority of the voters and this node have applied it.
    pub(crate) async fn write(
        &self,
        key: Key,
        expected: ExpectedVersion,
        value: Option<Json>,
        within: Duration,
    ) -> Result<Written, ConfigFailure> {
        let deadline = Instant::now() + within;
        let store = &self.store;
        let mut write = Write { id: clock::random_u64(), known: store.version(), key, expected, value };
        self.publish_write_step(&ConfigWriteStep::Requested { id: write.id, key: write.key.clone() });

        // True if an earlier attempt may still take effect.
        let mut may_be_applied = false;
        let mut hint = None;
        changes::add();
        while Instant::now() < deadline {
            match self.try_write(&write, hint.take(), deadline).await {
                ConfigReply::Written(Ok(written)) => {
                    let visible_deadline = deadline.max(Instant::now() + VISIBLE_WITHIN);
                    let reached =
                        tokio::time::timeout_at(visible_deadline, store.reached(written.version)).await;
                    return reached.map(|()| written).map_err(|_| ConfigFailure::NotVisible(written.version));
                }
                ConfigReply::Written(Err(Refused::Outdated { version })) if !may_be_applied => {
                    // The rejection is final, so the old id will never take effect. Retry the write under a new id.
                    drop(tokio::time::timeout_at(deadline, store.reached(version)).await);
                    write.id = clock::random_u64();
                    write.known = version;
                }
                ConfigReply::Written(Err(rejected))
                    if !may_be_applied || is_final(&rejected, write.expected) =>
                {
                    return Err(rejected.into());
                }
                ConfigReply::Written(Err(_)) => break,
                ConfigReply::NoQuorum if !may_be_applied => {
                    return Err(request::PublicCallError::NoQuorum.into());
                }
                ConfigReply::Unknown => may_be_applied = true,
                ConfigReply::NotLeader(leader) => hint = leader,
                ConfigReply::NoQuorum | ConfigReply::CatchUp(..) => {}
            }

            // Wait before retrying, because the same response may arrive immediately each time.
            tokio::time::sleep_until(deadline.min(Instant::now() + WRITE_RETRY_DELAY)).await;
        }

        let failure = if may_be_applied {
            request::PublicCallError::Timeout { maybe_applied: true }
        } else {
            request::PublicCallError::NoQuorum
        };
        Err(failure.into())
    }

    /// Returns the timeout for one attempt. On slow disks, a fixed timeout would abort each attempt before its commit.
    fn try_within(&self) -> Duration {
        TRY_WITHIN + self.raft.consensus().allowance().for_message()
    }

    /// Sends the write to the leader once.
    async fn try_write(&self, write: &Write, hint: Option<NodeName>, deadline: Instant) -> ConfigReply {
        let deadline = deadline.min(Instant::now() + self.try_within());
        let Some(to) = hint.or_else(|| self.leader.current()) else {
            return ConfigReply::NotLeader(None);
        };
        if to == self.me {
            return self.commit_write(write.clone(), deadline).await;
        }
        match self.send_request(&to, &ConfigRequest::Write(write.clone()), deadline).await {
            Ok(response) => response,
            Err(error) if error.maybe_delivered() => ConfigReply::Unknown,
            Err(_) => ConfigReply::NotLeader(None),
        }
    }

    /// Commits a write, if this node leads.
    ///
    /// If no majority has acknowledged this leader recently, the leader first waits for one. Without a majority the write
    /// does not begin.
    async fn commit_write(&self, write: Write, deadline: Instant) -> ConfigReply {
        let consensus = self.raft.consensus();
        let leadership = consensus.leadership().borrow().clone();
        if !leadership.first_entry_applied || leadership.is_transferring {
            return ConfigReply::NotLeader(leadership.leader.filter(|leader| *leader != self.me));
        }

        let now = self.clock.now();
        let deadline = now + deadline.saturating_duration_since(Instant::now());
        let settings = &self.raft.settings;
        let recent = settings.ack_every * 2 + settings.heartbeat;
        if consensus.acks().borrow().is_none_or(|ack| now.since(ack.at) >= recent) {
            match consensus.quorum_ack(deadline.min(now + QUORUM_WITHIN)).await {
                Ok(_) => {}
                Err(CommitError::NotLeader { hint }) => return ConfigReply::NotLeader(hint),
                Err(_) => return ConfigReply::NoQuorum,
            }
        }

        if !self.identity.client_writes.begin_write() {
            return ConfigReply::NotLeader(None);
        }
        match self.write_queue.commit(consensus, &self.clock, write, deadline).await {
            Ok(CommandOutcome::Configured(outcome)) => ConfigReply::Written(outcome),
            // The cluster is not bootstrapped yet.
            Ok(_) => ConfigReply::NotLeader(None),
            Err(CommitError::NotLeader { hint }) => ConfigReply::NotLeader(hint),
            Err(
                CommitError::Timeout { maybe_applied: true } | CommitError::Stopped { maybe_applied: true },
            ) => ConfigReply::Unknown,
            Err(error) => {
                tracing::debug!(%error, "configuration write not proposed");
                ConfigReply::NoQuorum
            }
        }
    }

    async fn send_request(
        &self,
        to: &NodeName,
        request: &ConfigRequest,
        deadline: Instant,
    ) -> Result<ConfigReply, LaneError> {
        let within = deadline.saturating_duration_since(Instant::now());
        let encode = |buffer: &mut BytesMut| {
            codec::encode_into(request, buffer).expect("a question is small and encodable");
        };
        let reply = self.transport.call(to, Service::Configuration, within, encode).await?;
        codec::decode(&reply, DATA_LEN_MAX).map_err(|error| {
            tracing::warn!(from = %to, %error, "malformed configuration reply dropped");
            LaneError::Unanswered
        })
    }
}

// Reports about writes.
impl ClusterConfig {
    fn publish_write_step(&self, step: &ConfigWriteStep) {
        // No component depends on the report.
        if let Err(error) = self.hub.publish(&control_topic(), codec::pack(step)) {
            tracing::debug!(%error, "configuration write report not published");
        }
    }

    /// Subscribes to the reports on `control`. At most `queue_len_max` reports wait.
    pub(crate) fn subscribe_write_steps(&self, queue_len_max: usize) -> Subscription {
        self.hub.subscribe(&control_topic(), queue_len_max)
    }

    /// Acknowledges the reported writes that this voter has applied since the last call.
    fn ack_applied_writes(&self, configuration: &Configuration) {
        let done = self.lock_unacked_writes().take_applied(configuration);
        done.iter().for_each(|step| self.publish_write_step(step));
    }

    /// Handles the report of a write. A voter acknowledges the write once it has applied it, which may have happened before.
    fn handle_write_step(&self, step: &ConfigWriteStep) {
        let ConfigWriteStep::Requested { id, .. } = *step else { return };
        let consensus = self.raft.consensus();
        let is_voter = {
            let metrics = consensus.metrics();
            let metrics = metrics.borrow();
            metrics.running && metrics.voters.contains_key(&consensus.store_id())
        };
        if !is_voter {
            return;
        }
        self.lock_unacked_writes().push(id);
        // The state may change between these two steps, and `ack_applied_writes` then finds the write too. Only the caller that
        // removes the id sends the acknowledgement.
        let state = Arc::clone(&consensus.state().borrow().state);
        if let Some(version) = state.configuration.version_of(id)
            && self.lock_unacked_writes().remove(id)
        {
            self.publish_write_step(&ConfigWriteStep::Acked { id, version });
        }
    }
}

// Changes: the leader announces them, and nodes that do not vote pull those that they missed.
impl ClusterConfig {
    /// Handles a change of Raft's state. This node applies the configuration, acknowledges reported writes, and announces
    /// the changes if it leads.
    pub(crate) fn apply(&self, state: &ControlState) {
        let Some(bootstrap) = &state.bootstrap else { return };
        let configuration = &state.configuration;
        self.store.replace_if_newer(bootstrap.id, configuration);
        self.ack_applied_writes(configuration);
        let mut announced = self.lock_announced_version();
        let is_new = |announced| announced < configuration.version() || !self.is_up_to_date(bootstrap.id);
        if announced.is_some_and(is_new) {
            self.announce(bootstrap.id, configuration, &mut announced);
        }
    }

    /// Announces the version of the configuration, because this node was elected and has applied everything that was
    /// committed before.
    pub(crate) fn announce_as_leader(&self) {
        let state = Arc::clone(&self.raft.consensus().state().borrow().state);
        let configuration = &state.configuration;
        let mut announced = self.lock_announced_version();
        match &state.bootstrap {
            Some(bootstrap) => {
                self.announce(bootstrap.id, configuration, &mut announced);
            }
            // The first node leads before its cluster is bootstrapped. It announces the configuration afterwards.
            None => *announced = Some(configuration.version()),
        }
    }

    /// Withdraws this node's announcement, because it no longer leads. Later subscribers must not receive it.
    pub(crate) fn withdraw(&self) {
        *self.lock_announced_version() = None;
        self.hub.release(&config_topic());
    }

    /// Announces the changes that this node, as the leader, has not announced before.
    fn announce(
        &self,
        cluster: ClusterId,
        configuration: &Arc<Configuration>,
        announced: &mut Option<ConfigVersion>,
    ) {
        self.store.clear_unless_of(cluster);
        self.store.replace_if_newer(cluster, configuration);

        let version = configuration.version();
        let since = announced.replace(version).unwrap_or(version);
        let changes: Vec<Change> =
            configuration.changes_since(since).into_iter().flatten().cloned().collect();
        let mut frame = codec::pack(&Announcement { cluster, version, changes });
        if frame.len() > ANNOUNCED_SIZE_MAX {
            frame = codec::pack(&Announcement { cluster, version, changes: Vec::new() });
        }
        if let Err(error) = self.hub.retain(&config_topic(), frame) {
            tracing::warn!(%version, %error, "configuration change not announced, other nodes request it instead");
        }
        self.handle_caught_up(&self.me);
    }

    /// Handles a leader's announcement. Returns its version if this node misses changes.
    fn handle_announcement(&self, message: &Message) -> Option<ConfigVersion> {
        let announcement: Announcement = match codec::decode(&message.body, transport::CONTROL_LEN_MAX) {
            Ok(announcement) => announcement,
            Err(error) => {
                tracing::warn!(from = %message.publisher, %error, "malformed configuration change dropped");
                return None;
            }
        };
        if self.own_cluster() != Some(announcement.cluster) {
            // This node may be about to join that cluster. It reads the retained announcement again then.
            return None;
        }
        let store = &self.store;
        // A node that is still moving to the announcing cluster needs the configuration of the one that it leaves.
        if self.snapshots.cluster() == Some(announcement.cluster) {
            store.clear_unless_of(announcement.cluster);
        }
        store.apply_changes(announcement.cluster, &announcement.changes);
        if announcement.version == ConfigVersion::ZERO {
            store.set_empty(announcement.cluster);
        }
        if store.cluster() == Some(announcement.cluster) && store.version() >= announcement.version {
            self.handle_caught_up(&message.publisher.node);
            return None;
        }
        Some(announcement.version)
    }

    /// Requests the missing changes, from the leader first and then from other peers.
    async fn pull(&self, wanted: ConfigVersion) {
        let Some(cluster) = self.own_cluster() else { return };
        let store = &self.store;
        let leader = self.leader.current();
        let others = self.transport.sessions().into_iter().map(|session| session.peer.node);
        let candidates = leader.iter().cloned().chain(others.filter(|node| leader.as_ref() != Some(node)));
        for node in candidates.filter(|node| *node != self.me).collect::<Vec<_>>() {
            self.pull_from(&node, cluster, PULL_WITHIN).await;
            if store.version() >= wanted {
                return;
            }
        }
    }

    /// Requests the missing changes from one node.
    async fn pull_from(&self, node: &NodeName, cluster: ClusterId, within: Duration) {
        let store = &self.store;
        let request = ConfigRequest::ChangesSince(store.version());
        match self.send_request(node, &request, Instant::now() + within).await {
            Ok(ConfigReply::CatchUp(Some(theirs), missing)) if theirs == cluster => match missing {
                CatchUp::Nothing => {}
                CatchUp::Changes(changes) => {
                    if store.apply_changes(cluster, &changes) == Followed::Gap {
                        tracing::warn!(
                            %node,
                            "configuration changes do not follow the local version, requesting them again"
                        );
                    }
                }
                CatchUp::Whole(configuration) => {
                    store.replace_if_newer(cluster, &configuration);
                }
            },
            Ok(_) => {}
            Err(error) => tracing::debug!(%node, %error, "configuration request failed"),
        }
    }

    /// Requests the missing changes from all peers in parallel, because one of them may have a newer version.
    pub(crate) async fn pull_from_peers(&self, cluster: ClusterId) {
        let peers: Vec<NodeName> =
            self.transport.sessions().into_iter().map(|session| session.peer.node).collect();
        task::join_all(peers.iter().map(|peer| self.pull_from(peer, cluster, PULL_FROM_PEERS_WITHIN))).await;
    }

    fn lock_announced_version(&self) -> MutexGuard<'_, Option<ConfigVersion>> {
        // No code panics while it holds this lock.
        self.announced_version.lock()
    }

    fn lock_unacked_writes(&self) -> MutexGuard<'_, UnackedWrites> {
        self.unacked_writes.lock()
    }
}

/// Returns true if a rejection is final even though an earlier attempt may still be in flight. That is so if the
/// expected version has already passed, because it never comes back.
fn is_final(rejected: &Refused, expected: ExpectedVersion) -> bool {
    matches!((rejected, expected), (Refused::Differs { found: Some(found) }, ExpectedVersion::Version(wanted)) if wanted < *found)
}

/// Request to another node.
#[derive(Serialize, Deserialize)]
enum ConfigRequest {
    /// To the leader: carry out this write. Answered by [`ConfigReply::Written`], or by the reason why not.
    Write(Write),
    /// To any node: return the changes after this version. Answered by [`ConfigReply::CatchUp`].
    ChangesSince(ConfigVersion),
}

#[derive(Serialize, Deserialize)]
enum ConfigReply {
    Written(Result<Written, Refused>),
    /// Another node leads, or no node does. Nothing changed.
    NotLeader(Option<NodeName>),
    /// This node is the leader, but no majority responds to it. Nothing changed.
    NoQuorum,
    /// The outcome is unknown, and will remain so.
    Unknown,
    CatchUp(Option<ClusterId>, CatchUp),
}

/// Serves the requests of other nodes about the configuration.
struct ConfigService(Weak<ClusterConfig>);

impl Serve for ConfigService {
    fn serve(&self, batch: &mut Vec<IncomingRequest>) {
        for incoming in batch.drain(..) {
            let Some(config) = self.0.upgrade() else {
                incoming.reply.fail(ServeError::NotServed);
                continue;
            };

            match codec::decode(&incoming.body, DATA_LEN_MAX) {
                Ok(ConfigRequest::ChangesSince(known)) => {
                    let view = config.store.view();
                    send_reply(
                        incoming,
                        &ConfigReply::CatchUp(
                            view.cluster(),
                            Configuration::catch_up(view.configuration(), known),
                        ),
                    );
                }
                Ok(ConfigRequest::Write(write)) => {
                    task::spawn(async move {
                        let reply = config.commit_write(write, incoming.deadline).await;
                        send_reply(incoming, &reply);
                    });
                }
                Err(error) => {
                    tracing::warn!(from = %incoming.from(), %error, "malformed configuration request rejected");
                    incoming.reply.fail(ServeError::NotServed);
                }
            }
        }
    }
}

fn send_reply(incoming: IncomingRequest, reply: &ConfigReply) {
    match codec::try_pack(reply, DATA_LEN_MAX - codec::HEADER_LEN) {
        Ok(body) => incoming.reply.send(&body),
        Err(error) => {
            tracing::warn!(%error, "configuration reply is too long, not sent");
            incoming.reply.fail(ServeError::ReplyLost);
        }
    }
}

/// Registers the server for requests about the configuration.
pub(crate) fn serve(config: &Arc<ClusterConfig>) {
    config.transport.serve(Service::Configuration, Arc::new(ConfigService(Arc::downgrade(config))));
}

/// Reported writes that this voter has not applied yet.
#[derive(Debug, Default)]
struct UnackedWrites {
    /// Ids of the writes, oldest report first: at most [`REPORTS_MAX`].
    ids: VecDeque<u64>,
    /// Version up to which the changes were checked.
    checked_version: ConfigVersion,
}

impl UnackedWrites {
    fn push(&mut self, id: u64) {
        if self.ids.len() >= REPORTS_MAX {
            self.ids.pop_front();
        }
        self.ids.push_back(id);
    }

    fn remove(&mut self, id: u64) -> bool {
        let at = self.ids.iter().position(|unacked| *unacked == id);
        at.is_some_and(|at| self.ids.remove(at).is_some())
    }

    /// Returns acknowledgements for the reported writes among the new changes. A write whose change is no longer stored
    /// stays without one, because no component depends on it.
    fn take_applied(&mut self, configuration: &Configuration) -> Vec<ConfigWriteStep> {
        let since = std::mem::replace(&mut self.checked_version, configuration.version());
        let new = configuration.changes_since(since).into_iter().flatten();
        let done = new.filter(|change| self.remove(change.id));
        done.map(|change| ConfigWriteStep::Acked { id: change.id, version: change.version }).collect()
    }
}

fn control_topic() -> Topic {
    Topic::new("control").expect("a short name")
}

/// Receives the reports of writes, and acknowledges the writes if this node votes.
pub(crate) async fn follow_write_steps(config: Arc<ClusterConfig>) {
    let mut steps = config.subscribe_write_steps(REPORTS_MAX);
    while let Some(event) = steps.recv().await {
        let TopicEvent::Message(message) = event else { continue };
        if let Some(step) = ConfigWriteStep::read(&message) {
            config.handle_write_step(&step);
        }
    }
}

/// Announcement that the leader retains on the topic `config`.
#[derive(Serialize, Deserialize)]
struct Announcement {
    cluster: ClusterId,
    /// Version of the last change.
    version: ConfigVersion,
    /// Changes up to `version` that were not announced before. Empty if they are too large.
    changes: Vec<Change>,
}

fn config_topic() -> Topic {
    Topic::new("config").expect("a short name")
}

/// Handles the leaders' announcements, and pulls missing changes.
pub(crate) async fn follow(config: Arc<ClusterConfig>) {
    let mut announcements = config.hub.subscribe(&config_topic(), ANNOUNCEMENTS_MAX);
    let mut snapshots = config.snapshots.subscribe();
    let mut missing = None;

    loop {
        let retry = async move {
            match missing {
                Some(_) => tokio::time::sleep(PULL_RETRY_DELAY).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            event = announcements.recv() => match event {
                Some(TopicEvent::Message(message)) => missing = missing.max(config.handle_announcement(&message)),
                // The next announcement, or the retained one, shows what was dropped.
                Some(_) => missing = missing.max(read_retained(&config)),
                None => return,
            },
            changed = snapshots.changed() => {
                if changed.is_err() {
                    return;
                }
                missing = missing.max(read_retained(&config));
            }
            () = retry => {}
        }

        if let Some(wanted) = missing {
            config.pull(wanted).await;
            // Versions in a new cluster may be lower than the version that was missing in the previous cluster.
            missing = read_retained(&config);
        }
    }
}

/// Handles the retained announcements. Returns the newest version if this node misses changes.
fn read_retained(config: &ClusterConfig) -> Option<ConfigVersion> {
    let current = config.hub.current(&config_topic());
    current.iter().filter_map(|message| config.handle_announcement(message)).max()
}

#[cfg(test)]
mod pinned {
    use super::*;

    #[test]
    fn these_types_keep_their_bytes() {
        crate::pinned::assert_bytes::<ConfigRequest>("cluster_config::ConfigRequest");
        crate::pinned::assert_bytes::<ConfigReply>("cluster_config::ConfigReply");
        crate::pinned::assert_bytes::<Announcement>("cluster_config::Announcement");
    }
}
