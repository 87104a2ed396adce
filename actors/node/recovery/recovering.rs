//! Recovery: continues a cluster that has permanently lost a majority of its voters, and moves the nodes of the
//! previous generation into the new one.
//!
//! ```text
//!  survivor   operator's order ─▶ no reachable node serves ─▶ a Raft store with this node as the only voter ─▶ leads
//!  others     meet a later generation ─▶ stop serving ─▶ data set aside ─▶ everything dropped ─▶ join as new nodes
//! ```
//!
//! [`tumen_core::cluster::recovery::lost_majority`] makes the decisions. For the survivor the next generation is a snapshot like any other:
//! its partitions, names and sessions continue.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tumen_core::cluster::arbiter::Record;
use tumen_core::cluster::consensus::requests::{ClusterReply, ClusterRequest};
use tumen_core::cluster::consensus::slow_disks::SLOW_FROM;
use tumen_core::cluster::membership::greeting::Greeting;
use tumen_core::cluster::placement::snapshot::{Mode, Snapshot};
use tumen_core::cluster::recovery::lost_majority::{self, HeldReplica, LEAP, Lineage, Remains};
use tumen_core::ids::{GroupId, NodeName, Term, Version};

use crate::clock;
use crate::cluster::consensus::{self, StoredRaftState};
use crate::names::registry::reclaim::PreviousChildren;
use crate::node::consensus::raft_events;
use crate::node::lifecycle::StartError;
use crate::node::membership::bootstrap;
use crate::node::parts::NodeParts;
use crate::opaque::Opaque;
use crate::private_files;
use crate::store::{self, Store};

/// Minimum time without a lease before a cluster can be recovered. A living majority would have elected a leader several
/// times by then.
const WITHOUT_LEASE: Duration = Duration::from_secs(3);
/// Time after the end of the lease at which the node's readiness error starts to mention the recovery.
const HINT_AFTER: Duration = Duration::from_secs(10);
/// Timeout for another node to list its replicas.
pub(crate) const LIST_REPLICAS_WITHIN: Duration = Duration::from_secs(5);
/// Deadline for this node to serve in the next generation.
const SERVES_WITHIN: Duration = Duration::from_secs(15);
/// Interval between checks that it serves.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// What is left of a cluster that has lost its majority, as seen by the node that would recover it alone.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Survey {
    /// The cluster's current generation, which the recovery would replace.
    pub lineage: Lineage,
    /// The newest snapshot (committed partition assignment) that the node has.
    pub plan: Arc<Snapshot>,
    /// The unreachable members. You must stop them, and keep them stopped until the recovery is complete.
    pub missing: BTreeSet<NodeName>,
    /// The other reachable nodes. They discard their data and join the recovered cluster.
    pub reachable: BTreeSet<NodeName>,
    /// What is left of each replicated partition.
    pub remains: Vec<Remains>,
    /// Another reachable node from which a recovery would preserve more data. If this is set, recover from
    /// that node instead.
    pub better: Option<NodeName>,
    /// True if the node has the cluster configuration. Otherwise the next generation starts with an empty one.
    pub knows_configuration: bool,
}

/// Result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The new generation.
    pub lineage: Lineage,
    /// The version of the new generation's first snapshot.
    pub version: Version,
}

/// Why a cluster was not recovered. Nothing changed, unless the variant mentions a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotRecovered {
    /// The node is not isolated, or has not been isolated for long enough.
    #[error("no recovery is needed: {0}; nothing was changed")]
    NotNeeded(String),
    /// The node has no data from which the cluster could be recovered.
    #[error("this node cannot continue the cluster: {0}; nothing was changed")]
    Unable(String),
    /// The operator has not confirmed that all of these nodes are stopped.
    #[error(
        "these members cannot be reached and were not confirmed as stopped: {}; stop them first, then name them; nothing was changed",
        listed(.0)
    )]
    Unconfirmed(BTreeSet<NodeName>),
    /// These nodes were confirmed as stopped, but they are reachable or are not members.
    #[error("{} answered or is not a member, so it cannot be confirmed as stopped; nothing was changed", listed(.0))]
    NotStopped(BTreeSet<NodeName>),
    /// Another node has newer or less damaged replicas.
    #[error(
        "{node} has newer data of {partitions} partitions, or fewer damaged ones: recover from that node, or confirm that \
         this data may be lost; nothing was changed"
    )]
    Better {
        /// The other node.
        node: NodeName,
        /// Number of partitions for which a reachable node has newer data.
        partitions: usize,
    },
    /// The next generation has begun, but this node is not serving in it yet.
    #[error("the new generation has begun, but this node does not serve in it yet: see its log and /ready")]
    Slow,
    /// The Raft store could not be replaced. This node shuts down.
    #[error(
        "the recovery failed: {0}; this node ends, start it again and look at `tumen status` before you repeat it"
    )]
    Failed(String),
}

pub(crate) fn listed(nodes: &BTreeSet<NodeName>) -> String {
    nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")
}

/// Returns the cluster and the generation that this node belongs to, or has data of.
pub(crate) fn lineage(parts: &NodeParts) -> Option<Lineage> {
    let from_snapshot = parts.view.snapshots.newest().map(|snapshot| Lineage::from(&*snapshot));
    let bootstrapped = || {
        let applied = parts.raft.consensus().state().borrow().state.clone();
        let bootstrap = applied.bootstrap.as_ref()?;
        Some(Lineage { cluster: bootstrap.id, generation: bootstrap.generation })
    };
    from_snapshot.or_else(bootstrapped).or_else(|| parts.runtime.replication.replicas().lineage())
}

/// Returns advice for the operator, after this node has had no lease for so long that the majority may be lost
/// permanently.
pub(crate) fn recovery_hint(parts: &NodeParts) -> Option<&'static str> {
    if parts.raft.store().write_time() >= SLOW_FROM {
        return Some("the disk of this node is slow, which delays elections: see `tumen doctor`");
    }

    let long = parts.runtime.lease_guard.closed_for().is_some_and(|closed| closed >= HINT_AFTER);
    (long && parts.arbitration.is_none() && !parts.identity.each_side_serves() && lineage(parts).is_some()).then_some(
        "start the missing nodes, above all the one that stopped last; only if a majority of the voters is lost for good, \
         `tumen cluster recover` continues with the data of this node",
    )
}

/// Returns what a recovery from this node would keep and lose. Changes nothing.
pub(crate) async fn survey(parts: &NodeParts) -> Result<Survey, NotRecovered> {
    Ok(survey_remains(parts, LIST_REPLICAS_WITHIN).await?.0)
}

/// Each other node has the time `within` to list its replicas.
pub(crate) async fn survey_remains(
    parts: &NodeParts,
    within: Duration,
) -> Result<(Survey, Vec<HeldReplica>, StoredRaftState), NotRecovered> {
    let not_needed = |reason: &str| Err(NotRecovered::NotNeeded(reason.to_owned()));
    if parts.lifecycle.is_stopping() || parts.runtime.lease_guard.is_leaving() {
        return Err(NotRecovered::Unable("it is stopping, or is joining another cluster".into()));
    }
    if parts.identity.info.is_caller() {
        return Err(NotRecovered::Unable(
            "it is a caller, which has no data; recover from another node".into(),
        ));
    }
    if parts.identity.each_side_serves() {
        return not_needed("with `consistency available` each side continues by itself");
    }
    match parts.runtime.lease_guard.closed_for() {
        None => return not_needed("this node has its lease, so a majority of the voters works"),
        Some(closed) if closed < WITHOUT_LEASE && parts.arbitration.is_none() => {
            return not_needed("this node had its lease until a moment ago; retry after 3 s");
        }
        Some(_) => {}
    }

    let stored = parts.raft.stored_state().map_err(|reason| NotRecovered::Unable(reason.to_string()))?;
    let known = parts.view.snapshots.newest();
    let committed = stored.state.snapshot.clone();
    let newest = [known, committed]
        .into_iter()
        .flatten()
        .max_by_key(|snapshot| (snapshot.generation, snapshot.order()));
    let Some(snapshot) = newest.or_else(|| parts.runtime.replication.storage().stored_snapshot()) else {
        return Err(NotRecovered::Unable("it has no snapshot; recover from another node".into()));
    };

    let mut others = Vec::new();
    let sessions = parts.transport.sessions();
    let reachable: BTreeSet<NodeName> = sessions.iter().map(|session| session.peer.node.clone()).collect();
    for node in &reachable {
        match parts.leader_requests.send_to_node(node, ClusterRequest::ListReplicas, within).await {
            Some(Ok(ClusterReply::Replicas { has_lease: true, .. })) => {
                return not_needed(&format!("{node} has its lease, so a majority of the voters works"));
            }
            Some(Ok(ClusterReply::Replicas { replicas: held, .. })) => others.push((node.clone(), held)),
            _ => tracing::warn!(%node, "node did not report its replicas, recovering as if it had none"),
        }
    }

    let held = parts.runtime.replication.replicas().replica_contents();
    let is_synchronous = |partition: tumen_core::ids::PartitionId| {
        snapshot.group(partition.group).is_some_and(|group| group.spec.mode != Mode::Async)
    };
    let remains = lost_majority::remaining_partitions(&snapshot, &held, &others, is_synchronous);

    let mut damaged = BTreeMap::new();
    for member in &snapshot.members {
        let node = member.name();
        if *node == parts.id.node || reachable.contains(node) {
            damaged.insert(node.clone(), parts.runtime.replication.repairs().damaged_on(node).await);
        }
    }
    let better = lost_majority::best_survivor(&parts.id.node, &held, &others, &damaged);

    let is_missing = |name: &NodeName| *name != parts.id.node && !reachable.contains(name);
    let missing = snapshot.servers().map(|member| member.name().clone()).filter(is_missing).collect();
    let lineage = Lineage::from(&*snapshot);
    let knows_configuration =
        stored.state.bootstrap.is_some() || parts.configuration.of(snapshot.cluster).is_some();
    let survey = Survey { lineage, plan: snapshot, missing, reachable, remains, better, knows_configuration };
    Ok((survey, held, stored))
}

/// Makes this node the only voter of the next generation. With an arbiter, `claim` is the record that names that generation.
pub(crate) async fn begin_generation(
    parts: &Arc<Opaque<NodeParts>>,
    survey: &Survey,
    held: &[HeldReplica],
    stored: StoredRaftState,
    claim: Option<&Record>,
) -> Result<Recovered, NotRecovered> {
    let StoredRaftState { mut state, term, last } = stored;
    if let Some(known) = parts.configuration.of(survey.plan.cluster)
        && known.version() > state.configuration.version()
    {
        state.configuration = known;
    }

    let previous = match claim {
        Some(claim) => Arc::new(lost_majority::predecessor_of(claim.holder, &survey.plan)),
        None => Arc::clone(&survey.plan),
    };
    let term = Term(term.max(previous.term).max(parts.view.leader.term()).0 + LEAP);
    let random = claim.map_or_else(clock::random_u64, |claim| claim.holder.generation.0);
    let now = claim.map_or_else(|| parts.clock.unix(), |claim| claim.time);

    let kind_ids = parts.runtime.replication.cluster_kinds().known().kind_ids_of(&survey.plan);
    let mut survivor = parts.identity.info.clone();
    kind_ids.map_err(|reason| NotRecovered::Unable(reason.to_string()))?.record_in([&mut survivor]);
    let next = state.recovered(&previous, &survivor, held, term, random, now);
    let Some(first_snapshot) = next.snapshot.clone() else {
        return Err(NotRecovered::Unable("it has no snapshot".into()));
    };

    // Everything that can fail must do so before anything changes.
    let store_id = tumen_core::ids::StoreId(0);
    consensus::initial_records(store_id, &parts.id.node, &next, term, last + 1)
        .map_err(|reason| NotRecovered::Unable(reason.to_string()))?;

    tracing::warn!(
        node = %parts.id, cluster = %survey.plan.cluster, from = %survey.plan.version, to = %first_snapshot.version,
        joining = %listed(&survey.reachable), "a new generation begins with the data of this node"
    );
    set_outdated_aside(parts, survey).await;

    let aside = set_aside_dir(parts, survey.lineage);
    let begun = raft_events::replace_raft_node(parts, |previous| {
        back_up_votes(previous, aside.as_deref())?;
        let records = |store_id| {
            let records = consensus::initial_records(store_id, &parts.id.node, &next, term, last + 1);
            records.expect("it was encoded a moment ago")
        };
        Store::replace(parts.raft.data_dir.as_deref(), &parts.id.node, &parts.clock, records)
            .map_err(|error| StartError::Store(error.to_string()))
    });
    if let Err(error) = begun.await {
        let reason = error.to_string();
        // Shut down on a separate task, because the response must be sent first.
        parts.lifecycle.spawn_fail(format!("the recovery of the cluster failed: {reason}"));
        return Err(NotRecovered::Failed(reason));
    }

    Ok(Recovered { lineage: Lineage::from(&*first_snapshot), version: first_snapshot.version })
}

/// Waits until this node serves in the generation that it has begun, and then lets the connected nodes join.
pub(crate) async fn wait_until_serving(parts: &NodeParts, next: Lineage) -> Result<(), NotRecovered> {
    let deadline = Instant::now() + SERVES_WITHIN;
    while parts.view.snapshots.newest().is_none_or(|snapshot| snapshot.generation < next.generation)
        || !parts.runtime.lease_guard.is_open()
    {
        if Instant::now() >= deadline {
            return Err(NotRecovered::Slow);
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }

    greet_again(parts);
    Ok(())
}

/// Closes all sessions, because their greetings are outdated. The nodes reconnect, and so learn which generation this
/// node belongs to.
pub(crate) fn greet_again(parts: &NodeParts) {
    for session in parts.transport.sessions() {
        parts.transport.disconnect(&session.peer);
    }
}

/// Quarantines a copy of each replica of which another survivor has more. `tumen set-aside restore` uses these copies
/// to distinguish the keys that are missing the other survivor's writes from the keys that clients have changed since.
async fn set_outdated_aside(parts: &NodeParts, survey: &Survey) {
    let is_outdated = |one: &&Remains| one.better.is_some() && one.partition.group == GroupId::Users;
    let outdated = survey.remains.iter().filter(is_outdated).map(|one| one.partition).collect();
    let reason = "the cluster was recovered from these replicas, although other nodes had newer ones";
    // No data depends on the copy, so a full disk must not keep the cluster down.
    if let Err(error) = parts.runtime.replication.storage().set_partitions_aside(outdated, reason).await {
        tracing::warn!(%error, "outdated replicas not quarantined, `tumen set-aside restore` may take their keys for changed");
    }
}

/// Returns the directory for the data of a generation that this node leaves. `None`: it has no data directory.
pub(crate) fn set_aside_dir(parts: &NodeParts, lineage: Lineage) -> Option<PathBuf> {
    let name = format!("generation-{}-{}", lineage.recoveries(), parts.clock.unix().0);
    parts.raft.data_dir.as_ref().map(|dir| dir.join(store::set_aside::DIR_NAME).join(name))
}

/// Returns true if a snapshot belongs to a later generation, which this node has not joined. The node must not apply it
/// to its present data, and begins to join that generation.
pub(crate) fn is_succeeded_by(parts: &Arc<Opaque<NodeParts>>, snapshot: &Snapshot) -> bool {
    let theirs = Lineage::from(snapshot);
    if parts.identity.each_side_serves() || !lineage(parts).is_some_and(|ours| ours.is_succeeded_by(&theirs))
    {
        return false;
    }
    begin_joining(parts, theirs, snapshot.version);
    true
}

/// Copies the votes of a store that is about to be replaced, for an operator.
fn back_up_votes(previous: &Store, aside: Option<&Path>) -> Result<(), StartError> {
    let (Some(file), Some(aside)) = (previous.path(), aside) else { return Ok(()) };
    let copied = private_files::create_dir_all(aside).and_then(|()| {
        let name = file.file_name().unwrap_or_default();
        store::set_aside::copy(file, &aside.join(name))?;
        crate::durable::sync(aside)
    });
    copied.map_err(|error| {
        StartError::Store(format!("{} cannot be copied to {}: {error}", file.display(), aside.display()))
    })
}

/// Handles a new session. Returns true if the peer belongs to a later generation of this node's cluster. This node then
/// leaves its own generation, and joins the later one.
pub(crate) fn handle_greeting(parts: &Arc<Opaque<NodeParts>>, peer: &Greeting) -> bool {
    let Some(summary) = &peer.member_of else { return false };
    let theirs = Lineage::from(summary);
    let succeeded = lineage(parts).is_some_and(|ours| ours.is_succeeded_by(&theirs));
    if succeeded {
        begin_joining(parts, theirs, summary.version);
    }
    succeeded
}

/// Stops serving, quarantines this node's data, and joins the later generation.
fn begin_joining(parts: &Arc<Opaque<NodeParts>>, theirs: Lineage, version: Version) {
    let Some(ours) = lineage(parts) else { return };
    if parts.lifecycle.is_stopping() || !parts.runtime.lease_guard.force_leaving() {
        return;
    }

    parts.identity.client_writes.force_leaving();
    parts.view.forget_leader();
    let aside = set_aside_dir(parts, ours);
    let members = member_addresses(parts.view.snapshots.newest().as_deref(), &parts.id.node);
    tracing::warn!(
        node = %parts.id, cluster = %ours.cluster, ours = ours.recoveries(), theirs = theirs.recoveries(),
        aside = ?aside.as_deref().unwrap_or(Path::new("nowhere: this node has no --data-dir")),
        "cluster was recovered without this node, which quarantines its data and rejoins as a new node"
    );

    let lifecycle = Arc::clone(&parts.lifecycle);
    let parts = Arc::clone(parts);
    lifecycle.spawn(async move {
        (parts.before_rejoining)(&parts, ours).await;
        if let Some(aside) = &aside
            && let Err(reason) = set_aside(&parts, aside).await
        {
            let reason = format!(
                "the cluster was recovered without this node, and its data cannot be set aside in {}: {reason}. Nothing of it was \
                 changed; make room, or move the data directory away, and start the node again",
                aside.display()
            );
            return parts.lifecycle.fail(reason).await;
        }

        // Without an arbiter, no former copy could keep what only this node knows.
        let children = match parts.arbitration {
            Some(_) => PreviousChildren::LeftToSuccessor,
            None => PreviousChildren::Claimed,
        };
        bootstrap::leave_cluster(&parts, ours.cluster, children).await;
        parts.view.allow_rejoin(ours.cluster, version);
        parts.lifecycle.spawn_until_stopping(bootstrap::dial_members(Arc::clone(&parts), members));
    });
}

/// Leaves this node's cluster on an operator's command: the node quarantines its data, and joins the other cluster that
/// it has met. Returns false, and changes nothing, if it has met none or is already leaving its cluster.
pub(crate) fn join_rival(parts: &Arc<Opaque<NodeParts>>) -> bool {
    let Some(rival) = parts.admission.rival() else { return false };
    if !parts.runtime.lease_guard.force_leaving() {
        return false;
    }

    let aside = lineage(parts).and_then(|lineage| set_aside_dir(parts, lineage));
    tracing::warn!(
        ours = %rival.ours, theirs = %rival.theirs, aside = ?aside,
        "operator ordered this node to leave its cluster, joining the other one"
    );
    parts.identity.client_writes.force_leaving();
    parts.view.forget_leader();

    let lifecycle = Arc::clone(&parts.lifecycle);
    let parts = Arc::clone(parts);
    lifecycle.spawn(async move {
        if let Some(aside) = aside
            && let Err(reason) = set_aside(&parts, &aside).await
        {
            let reason = format!(
                "this node's data cannot be set aside in {}: {reason}. Nothing of it was changed; make room, start the node again, \
                 and repeat the command",
                aside.display()
            );
            return parts.lifecycle.fail(reason).await;
        }

        bootstrap::leave_cluster(&parts, rival.ours, PreviousChildren::Claimed).await;
        parts.lifecycle.spawn_until_stopping(bootstrap::dial_members(Arc::clone(&parts), vec![rival.address]));
    });
    true
}

/// Returns the cluster-port addresses of the other members.
fn member_addresses(snapshot: Option<&Snapshot>, me: &NodeName) -> Vec<String> {
    let members = snapshot.into_iter().flat_map(|snapshot| &snapshot.members);
    let others = members.filter(|member| member.name() != me);
    others.map(|member| member.info.address.clone()).collect()
}

/// Copies this node's data into `aside`, for an operator.
pub(crate) async fn set_aside(parts: &NodeParts, aside: &Path) -> io::Result<()> {
    private_files::create_dir_all(aside)?;
    parts.runtime.replication.disk_writer().copy_to(aside).await.map_err(io::Error::other)?;
    parts.raft.copy_votes(aside).await.map_err(io::Error::other)?;
    crate::durable::sync(aside)
}
