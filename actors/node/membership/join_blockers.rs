//! What can keep a node from bootstrapping or joining a cluster: members that it waits for, seeds that reject it, and
//! another cluster with the same name.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tumen_core::MonotonicTime;
use tumen_core::cluster::membership::bootstrap::members_file::KnownMember;
use tumen_core::cluster::membership::bootstrap::{BootstrapAction, BootstrapDecision, Search};
use tumen_core::cluster::membership::greeting::PeerRejection;
use tumen_core::cluster::membership::loopback::Loopback;
use tumen_core::cluster::membership::member::NodeInfo;
use tumen_core::cluster::membership::seed_rejections::SeedRejections;
use tumen_core::cluster::placement::coordinator::CrashDetection;
use tumen_core::cluster::placement::snapshot::GroupSpec;
use tumen_core::ids::{ClusterId, ClusterName, GroupId};

use super::cluster_identity::ClusterIdentity;
use super::members_store::MembersStore;
use crate::clock::Clock;
use crate::cluster::membership::{Members, SEEDS_MAX};
use crate::transport::Transport;

/// How long after the last rejection the other cluster counts as met. Its nodes are dialled about once a second.
const RIVAL_VALID_FOR: Duration = Duration::from_secs(10);

/// Another cluster of the same name that this node met. Clients may rely on either, so neither is dropped automatically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RivalCluster {
    /// This node's cluster.
    pub ours: ClusterId,
    /// The other one.
    pub theirs: ClusterId,
    /// Address of one of its nodes, as `host:port`. If that node was the caller, the port is not its cluster port.
    pub address: String,
}

/// A node's admission to a cluster.
pub(crate) struct ClusterAdmission {
    clock: Clock,
    identity: Arc<ClusterIdentity>,
    /// The bootstrapping node's state, if this node may bootstrap a cluster.
    pub(crate) bootstrapper: Option<Bootstrapper>,
    /// File that records the other members.
    pub(crate) members_store: Option<MembersStore>,
    crash_detection: CrashDetection,
    /// The loopback interface that this node's dials use.
    pub(crate) loopback: Option<Loopback>,
    /// The rejections that this node has received from its seeds.
    seed_rejections: Mutex<SeedRejections>,
    /// The other cluster of the same name that this node met last, and the time of the meeting.
    last_rival: Mutex<Option<(RivalCluster, MonotonicTime)>>,
}

/// The state of a node that may bootstrap a cluster.
pub(crate) struct Bootstrapper {
    pub(crate) cluster: ClusterName,
    pub(crate) groups: Vec<(GroupId, GroupSpec)>,
    /// True if the cluster starts paused, waiting for a restore.
    pub(crate) awaits_restore: bool,
    /// True if an earlier boot exited during a bootstrap: it stored Raft data, but committed no cluster.
    pub(crate) was_interrupted: bool,
    inner: Mutex<Inner>,
}

struct Inner {
    logic: BootstrapDecision,
    /// Addresses without a listener, or with a node of another cluster.
    vacant_addresses: BTreeSet<String>,
    /// Addresses whose last dial showed that no other node of this cluster's name is there.
    vacant_seeds: BTreeSet<String>,
    /// The last verdict, for as long as this node doesn't bootstrap a cluster.
    last_action: Option<BootstrapAction>,
}

impl Bootstrapper {
    pub(crate) fn new(
        cluster: ClusterName,
        groups: Vec<(GroupId, GroupSpec)>,
        awaits_restore: bool,
        was_interrupted: bool,
        logic: BootstrapDecision,
    ) -> Self {
        let inner = Inner {
            logic,
            vacant_addresses: BTreeSet::new(),
            vacant_seeds: BTreeSet::new(),
            last_action: None,
        };
        Self { cluster, groups, awaits_restore, was_interrupted, inner: Mutex::new(inner) }
    }

    /// Records that this node has discovered an existing cluster, and so won't bootstrap one.
    pub(crate) fn handle_cluster_found(&self) {
        self.inner.lock().last_action = None;
    }
}

impl ClusterAdmission {
    /// Rejections by `seeds` are final. Rejections by other nodes are not.
    pub(crate) fn new(
        clock: Clock,
        identity: Arc<ClusterIdentity>,
        bootstrapper: Option<Bootstrapper>,
        members_store: Option<MembersStore>,
        crash_detection: CrashDetection,
        loopback: Option<Loopback>,
        seeds: Vec<String>,
    ) -> Self {
        let seed_rejections = Mutex::new(SeedRejections::new(seeds));
        let last_rival = Mutex::default();
        Self {
            clock,
            identity,
            bootstrapper,
            members_store,
            crash_detection,
            loopback,
            seed_rejections,
            last_rival,
        }
    }

    /// Records that no node of this cluster's name listens at an address. If that proves a crash, the process that listened
    /// there is gone.
    pub(crate) fn handle_vacant_address(&self, address: &str) {
        let Some(bootstrapper) = &self.bootstrapper else { return };
        let mut inner = bootstrapper.inner.lock();
        let proves_crash = |member: &KnownMember| {
            member.address == address && member.is_gone_if_refused(self.crash_detection)
        };
        if inner.logic.members().iter().any(proves_crash) {
            inner.vacant_addresses.insert(address.to_owned());
        }
    }

    /// Records a dial that didn't lead to a peer. `is_vacant` is false if a member of a cluster may still be at the
    /// address.
    pub(crate) fn handle_failed_dial(&self, address: &str, is_vacant: bool) {
        let Some(bootstrapper) = &self.bootstrapper else { return };
        let mut inner = bootstrapper.inner.lock();
        if !is_vacant {
            inner.vacant_seeds.remove(address);
            return;
        }

        // Clearing is safe: the current seeds are dialled again, so only previous seeds are forgotten for good.
        if inner.vacant_seeds.len() >= 2 * SEEDS_MAX {
            inner.vacant_seeds.clear();
        }
        inner.vacant_seeds.insert(address.to_owned());
    }

    /// Returns why this node doesn't bootstrap a cluster yet, if it is allowed to.
    pub(crate) fn bootstrap_obstacle(&self) -> Option<String> {
        let bootstrapper = self.bootstrapper.as_ref()?;
        let action = bootstrapper.inner.lock().last_action.clone()?;
        let http = self
            .identity
            .info
            .http
            .as_ref()
            .map_or_else(String::new, |http| format!(" --http http://{http}"));
        match action {
            BootstrapAction::WaitForMembers(members) => {
                let names: Vec<String> = members.iter().map(ToString::to_string).collect();
                Some(format!(
                    "members of this node's former cluster do not answer: {}. Start them, then this node rejoins. \
                     If they are lost for good, `tumen cluster found{http}` founds a new, empty cluster without them",
                    names.join(", ")
                ))
            }
            BootstrapAction::WaitForSeeds(Search::Unfinished) => Some(
                "this node does not found a cluster until the discovery of its seeds has succeeded"
                    .to_owned(),
            ),
            BootstrapAction::WaitForSeeds(Search::Unanswered(seeds)) => Some(format!(
                "a cluster may run at seeds that have not accepted this node: {}. If none runs there, \
                 `tumen cluster found{http}` founds a new, empty cluster without them",
                seeds.join(", ")
            )),
            BootstrapAction::Listen => Some(
                "this node waits for members of an existing cluster before it founds a new one".to_owned(),
            ),
            BootstrapAction::WaitForNodes => {
                Some("this node waits for other nodes to found a cluster with".to_owned())
            }
            BootstrapAction::Bootstrap | BootstrapAction::Join => None,
        }
    }

    /// Stops waiting for silent seeds and for members of a previous cluster, on an operator's command. The node then
    /// bootstraps a new cluster, unless it meets a living one. Returns true if it was waiting.
    pub(crate) fn ignore_missing_members(&self) -> bool {
        let Some(bootstrapper) = &self.bootstrapper else { return false };
        let mut inner = bootstrapper.inner.lock();
        let waited = matches!(
            inner.last_action,
            Some(BootstrapAction::WaitForMembers(_) | BootstrapAction::WaitForSeeds(_))
        );
        if waited {
            tracing::warn!(
                members = ?inner.logic.members(),
                "operator ordered to found a cluster without the unreachable members"
            );
            inner.logic.abandon_members();
        }
        waited
    }

    /// Checks once whether this node may bootstrap a cluster.
    pub(crate) fn check_bootstrap(
        &self,
        bootstrapper: &Bootstrapper,
        members: &Members,
        transport: &Transport,
    ) -> BootstrapAction {
        let peers = members.sessions().up();
        // The transport reports to the bootstrapping node, so it is not called under the bootstrapping node's lock.
        let vacant = bootstrapper.inner.lock().vacant_seeds.clone();
        let search = members.search(transport, &peers, &vacant);

        let mut inner = bootstrapper.inner.lock();
        inner.logic.set_search(search);
        for address in std::mem::take(&mut inner.vacant_addresses) {
            let is_data_gone = |member: &KnownMember| {
                member.durable
                    && self.members_store.as_ref().is_some_and(|record| record.is_data_gone(member))
            };
            let gone =
                inner.logic.members().iter().find(|member| member.address == address).map(is_data_gone);
            inner.logic.handle_process_gone(&address, gone == Some(true));
        }
        let action = inner.logic.check(&peers);
        let previous = inner.last_action.replace(action.clone());
        drop(inner);
        if let BootstrapAction::WaitForMembers(members) = &action
            && previous.as_ref() != Some(&action)
        {
            tracing::warn!(?members, "members of the previous cluster do not respond, waiting for them");
        }
        action
    }

    /// Returns true if "connection refused" from this node's address proves that its process has exited.
    pub(crate) fn proves_crash(&self, node: &NodeInfo) -> bool {
        self.crash_detection.proves(self.loopback, node)
    }

    /// Returns true if no proxy could reject a connection on behalf of the host at this address.
    pub(crate) fn dials_directly(&self, address: &str) -> bool {
        self.crash_detection == CrashDetection::Always || CrashDetection::Loopback.holds_for(address)
    }

    fn lock_seed_rejections(&self) -> MutexGuard<'_, SeedRejections> {
        self.seed_rejections.lock()
    }

    /// Replaces the seeds, and forgets the rejections by the previous seeds.
    pub(crate) fn reset_rejections(&self, seeds: Vec<String>) {
        *self.lock_seed_rejections() = SeedRejections::new(seeds);
    }

    /// Records that a node accepted this one.
    pub(crate) fn handle_accepted(&self) {
        self.lock_seed_rejections().handle_accepted();
    }

    /// Records that a dial to this address was not rejected.
    pub(crate) fn handle_not_rejected(&self, address: &str) {
        self.lock_seed_rejections().handle_not_rejected(address);
    }

    /// Records a rejected session. Returns the reason if no seed will ever admit this node.
    pub(crate) fn handle_rejected(&self, address: &str, rejection: &PeerRejection) -> Option<String> {
        let now = self.clock.now();
        let mut seed_rejections = self.lock_seed_rejections();
        seed_rejections.handle_rejected(now, address, rejection);
        seed_rejections.hopeless_reason(now)
    }

    /// Records a rejected session, if the reason is that the two nodes belong to different clusters.
    pub(crate) fn record_rival(&self, address: &str, rejection: &PeerRejection, by_us: bool) {
        let PeerRejection::TwoClusters { ours, theirs, .. } = rejection else { return };
        // In a rejection, `ours` is the rejecting node's cluster.
        let (ours, theirs) = if by_us { (*ours, *theirs) } else { (*theirs, *ours) };
        let rival = RivalCluster { ours, theirs, address: address.to_owned() };
        let is_new = self.rival().is_none_or(|known| known.theirs != theirs);
        *self.last_rival.lock() = Some((rival, self.clock.now()));
        if is_new {
            tracing::error!(
                %ours, %theirs, %address,
                "another cluster has the same name, and both may have clients: `tumen doctor` shows how to remove one"
            );
        }
    }

    /// Returns the other cluster of the same name, if this node met it recently and has not joined it since.
    pub(crate) fn rival(&self) -> Option<RivalCluster> {
        let last = self.last_rival.lock().clone();
        let (rival, at) = last?;
        let is_current = self.clock.now().since(at) < RIVAL_VALID_FOR
            && self.identity.cluster_summary().is_some_and(|now| now.id == rival.ours);
        is_current.then_some(rival)
    }
}
