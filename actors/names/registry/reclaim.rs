//! Claims this node's names and children again after the node has joined another cluster. That happens when a node
//! abandons a cluster that it has bootstrapped for another one with the same name, or, with
//! `consistency = "available"`, when a node changes sides. The same code resubmits names, children and metadata to a
//! directory that has lost them, and reclaims the names of hosted actors on a node that the cluster had removed.
//!
//! ```text
//!  left ─▶ names in the table: Dropped ─▶ member again ─▶ claimed or started again ─┬─ free, or the same child: kept
//!            │ children end                                                         └─ taken: lost
//!            └ messages for a name keep waiting ─▶ until the name is kept or lost
//! ```
//!
//! The actors that hold names run on this very node and survive. The cluster's record of a child says how to start it
//! again. So no client has to rely on the dropped cluster. The memory of a child's instance is lost, and the
//! directories of the next cluster use numbers of their own. A node that changes sides keeps its children running, and
//! the directories adopt them. So if both sides have a name, either holder can keep it.
//!
//! After a takeover through an arbiter, the successor decides which children exist. A node then claims only the names of
//! its hosted actors, so that no child returns that the successor has terminated.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tumen_core::SortedMap;
use tumen_core::cluster::arbiter::is_copy_awaited;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::{NodeBoot, PartitionId};
use tumen_core::names::children::tree::{Link, Record};
use tumen_core::names::registry::directory::{DirectoryEvent, Refused, restarts_without_node};
use tumen_core::names::registry::era::Era;
use tumen_core::names::registry::request::{self, EntryState, Request};
use tumen_core::names::{
    ActorAddress, Claim, FencingToken, Name, Owner, Reason, Specification, directories, directory_of,
};
use tumen_core::partitions::public_error::CallError;

use super::conflicts::NameLost;
use super::directory_client::DirectoryClient;
use super::local_actors::LocalActors;
use super::peer_requests::PeerRequests;
use super::pending_reclaims::PendingReclaims;
use super::table::NameTable;
use super::{Registry, RegistryMsg};
use crate::names::children::distributed_supervisor::DistributedSupervisor;
use crate::names::children::supervision_link::DistributedSupervisorMsg;
use crate::names::delivery::messenger::Messenger;
use crate::names::failure::NameFailure;
use crate::task;

/// Number of names that are claimed at a time.
const CONCURRENT_CLAIMS_MAX: usize = 256;
/// Timeout for one attempt.
const TRY_WITHIN: Duration = Duration::from_secs(5);
/// Delay before the next attempt.
const RECLAIM_RETRY_AFTER: Duration = Duration::from_millis(100);
/// Interval between two searches for missing names. Each reads all names of this node's actors.
const MISSING_CHECK_EVERY: Duration = Duration::from_millis(500);
/// Time for which this node leaves a child to another node of its side, if the child runs there.
const OTHER_NODE_HEAD_START: Duration = Duration::from_secs(3);
/// Interval at which this node checks whether the other node has claimed the child.
const CLAIM_CHECK_EVERY: Duration = Duration::from_millis(20);
/// Maximum number of metadata entries that a node copies into the next cluster.
const META_MAX: usize = 1 << 18;

/// What becomes of the children that a node knows, when it leaves its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreviousChildren {
    /// The node starts them in the next cluster.
    Claimed,
    /// The next cluster has those that still exist.
    LeftToSuccessor,
}

/// A name, child or metadata entry to claim again.
#[derive(Debug)]
struct ReclaimItem {
    name: Name,
    /// The number of the claim in the previous cluster. `None` if the directory has already removed that claim, and
    /// reported the removal.
    number: Option<FencingToken>,
    value: Bytes,
    kind: ReclaimKind,
    /// Set for a child of a tree.
    record: Option<Box<Record>>,
}

impl ReclaimItem {
    fn link(&self) -> Option<&Link> {
        self.record.as_ref()?.link.as_ref()
    }
}

#[derive(Debug)]
enum ReclaimKind {
    Name {
        actor: u64,
    },
    Child {
        spec: Arc<Specification>,
        ran_on: Option<NodeBoot>,
        /// False if the caller of its first start still waits for the result.
        has_run: bool,
    },
    /// A child that the next cluster has from the arbiter's copy, if it still exists. Its messages wait until that is known.
    CopiedChild(Arc<Specification>),
    Meta,
}

/// Claims names again, and informs the actors that lose theirs. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reclaimer {
    pub(crate) me: NodeBoot,
    pub(crate) table: NameTable,
    pub(crate) actors: LocalActors,
    pub(crate) reclaims: Arc<PendingReclaims>,
    pub(crate) directories: DirectoryClient,
    pub(crate) peers: PeerRequests,
    pub(crate) registry: Registry,
    pub(crate) supervisor: DistributedSupervisor,
    pub(crate) messenger: Messenger,
    /// True if each side of a network partition keeps serving.
    pub(crate) each_side_serves: bool,
    pub(crate) last_snapshot: Arc<Mutex<Option<Arc<Snapshot>>>>,
    /// Runtime for the claims.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl Reclaimer {
    /// This node left its cluster, and nothing writes to the table any longer. Clears the table, and claims the names
    /// of this node's actors again, and its children unless the next cluster decides which ones exist.
    pub(crate) fn handle_cluster_left(&self, children: PreviousChildren) {
        self.reclaims.handle_left();
        let meta = if self.each_side_serves { self.meta_items(|_| true) } else { Vec::new() };
        let items: Vec<ReclaimItem> = {
            let mut pending = self.reclaims.lock();
            let items = self.table.all_claims().into_iter().filter_map(|(name, claim)| {
                let mut one = self.reclaim_item(&name, &claim);
                if children == PreviousChildren::LeftToSuccessor
                    && let Some(one) = &mut one
                    && let ReclaimKind::Child { spec, .. } = &one.kind
                {
                    one.kind = ReclaimKind::CopiedChild(Arc::clone(spec));
                }
                self.publish_left(&name, &claim, one.is_some());
                one
            });
            let items: Vec<ReclaimItem> = items.collect();
            for one in items.iter().chain(&meta) {
                pending.add(&one.name);
            }
            // The table is cleared under this lock. So a reader that doesn't find a name there finds it among those
            // that are being claimed.
            for queue in self.table.clear() {
                self.messenger.watch_missing(queue);
            }
            items
        };
        self.messenger.wake_queues();
        self.registry.port().cast(RegistryMsg::LeftCluster);
        self.supervisor.port().cast(DistributedSupervisorMsg::LeftCluster);
        self.spawn_reclaim(items.into_iter().chain(meta).collect());
    }

    /// Called when a directory has lost too many replicas, and continues with what is left. Once the directory serves,
    /// this node claims again everything that it knows about it.
    pub(crate) fn handle_directory_lost(&self, directory: PartitionId) {
        let items = self.begin_reclaim(&[directory], |_| false);
        self.supervisor.port().cast(DistributedSupervisorMsg::DirectoryLost(directory));
        self.spawn_reclaim(items);
    }

    /// After a recovery or an accepted loss, this node's table may have more than the directories. This resubmits the
    /// difference.
    pub(crate) fn handle_snapshot(&self, snapshot: &Arc<Snapshot>) {
        let Some(previous) = self.last_snapshot.lock().replace(Arc::clone(snapshot)) else { return };
        // The table of a node that was removed is outdated.
        if self.each_side_serves || previous.cluster != snapshot.cluster || !self.table.is_member(&self.me) {
            return;
        }

        let lost: Vec<PartitionId> =
            directories().filter(|id| Era::of(snapshot, *id) > Era::of(&previous, *id)).collect();
        if !lost.is_empty() {
            let has_copy_all = previous.generation != snapshot.generation && is_copy_awaited(&previous);
            let copy_decides = |directory| has_copy_all || self.table.directory_awaits_copy(directory);
            self.spawn_reclaim(self.begin_reclaim(&lost, copy_decides));
        }
    }

    /// Returns all that this node knows of these directories, and marks it as pending. Where the arbiter's copy decides,
    /// that is only the names of hosted actors.
    fn begin_reclaim(
        &self,
        lost: &[PartitionId],
        copy_decides: impl Fn(PartitionId) -> bool,
    ) -> Vec<ReclaimItem> {
        let is_lost = |name: &Name| lost.contains(&directory_of(name));
        let claims = self.table.all_claims().into_iter().filter(|(name, _)| is_lost(name));
        let items = claims.filter_map(|(name, claim)| self.reclaim_item(&name, &claim));
        let mut items: Vec<ReclaimItem> = items.chain(self.meta_items(is_lost)).collect();
        items.retain(|one| {
            matches!(one.kind, ReclaimKind::Name { .. }) || !copy_decides(directory_of(&one.name))
        });

        let mut pending = self.reclaims.lock();
        for one in &items {
            pending.add(&one.name);
        }
        items
    }

    /// Metadata entries with matching keys.
    fn meta_items(&self, fits: impl Fn(&Name) -> bool) -> Vec<ReclaimItem> {
        let entries = self.table.select_meta(b"", META_MAX).into_iter().filter(|(key, _)| fits(key));
        entries
            .map(|(name, meta)| ReclaimItem {
                name,
                number: Some(meta.number),
                value: meta.value,
                kind: ReclaimKind::Meta,
                record: None,
            })
            .collect()
    }

    fn spawn_reclaim(&self, items: Vec<ReclaimItem>) {
        if items.is_empty() {
            return;
        }
        tracing::info!(names = items.len(), "claiming the names of this node in the joined cluster");
        let this = self.clone();
        task::spawn_on(&self.runtime, async move {
            tokio::select! {
                biased;
                () = this.reclaim(items) => {}
                () = this.messenger.wait_until_stopped() => {}
            }
        });
    }

    /// Returns what to claim again for this name. `None`: nothing.
    fn reclaim_item(&self, name: &Name, claim: &Claim) -> Option<ReclaimItem> {
        let kind = match &claim.owner {
            Owner::Actor(ActorAddress { node, actor }) => {
                let holds = *node == self.me && self.actors.holds(name, *actor);
                holds.then_some(ReclaimKind::Name { actor: *actor })
            }
            Owner::Child(child) => {
                let ran_on = child.status.node().cloned();
                // A temporary child that runs here may continue if the node only changes sides.
                let runs_on = self.each_side_serves && ran_on.as_ref() == Some(&self.me);
                let will_restart = restarts_without_node(child) || runs_on;
                let has_run = child.restarts > 0 || child.status.holder().is_some();
                will_restart.then(|| ReclaimKind::Child { spec: Arc::clone(&child.spec), ran_on, has_run })
            }
        }?;
        let record = self.table.tree_entry(name).map(|entry| entry.record);
        let record = record.map(|it| Box::new(Record::new(it.name, it.id, it.link)));
        Some(ReclaimItem {
            name: name.clone(),
            number: Some(claim.number),
            value: claim.value.clone(),
            kind,
            record,
        })
    }

    fn publish_left(&self, name: &Name, claim: &Claim, will_restart: bool) {
        let Some(holder) = claim.holder() else { return };
        let reason = if !self.each_side_serves {
            Reason::Dropped
        } else if holder.node == self.me || self.peers.has_session(&holder.node) {
            // That node will claim the name again itself.
            return;
        } else {
            Reason::NodeDown
        };
        self.table.publish(DirectoryEvent::Unregistered {
            name: name.clone(),
            claim_number: claim.number,
            holder: Some(holder.clone()),
            kind: claim.kind().cloned(),
            reason,
            will_restart,
        });
    }

    async fn reclaim(&self, items: Vec<ReclaimItem>) {
        self.reclaims.wait_until_arrived().await;
        // Claim the trees level by level, because a child that arrived before its owner would be stopped.
        let mut levels: SortedMap<u32, Vec<ReclaimItem>> = SortedMap::new();
        for one in items {
            levels.entry(one.link().map_or(0, |link| link.depth)).or_default().push(one);
        }
        for items in levels.into_values() {
            self.reclaim_level(items).await;
        }
    }

    async fn reclaim_level(&self, items: Vec<ReclaimItem>) {
        // Two streams, so that children left to other nodes for a while don't delay the names and children of this
        // node.
        let (own, others): (Vec<ReclaimItem>, Vec<ReclaimItem>) =
            items.into_iter().partition(|one| match &one.kind {
                ReclaimKind::Child { ran_on, .. } => ran_on.as_ref() == Some(&self.me),
                ReclaimKind::Name { .. } | ReclaimKind::CopiedChild(_) | ReclaimKind::Meta => true,
            });
        tokio::join!(self.reclaim_each(own), self.reclaim_each(others));
    }

    async fn reclaim_each(&self, items: Vec<ReclaimItem>) {
        futures_util::stream::iter(items)
            .for_each_concurrent(CONCURRENT_CLAIMS_MAX, |one| async move {
                self.reclaim_one(&one).await;
                self.reclaims.lock().remove(&one.name);
            })
            .await;
    }

    /// Creates the request for the directory. `None`: there is nothing left to claim.
    fn build_request(&self, one: &ReclaimItem) -> Option<Request> {
        let name = one.name.clone();
        let value = one.value.clone();
        let holder = |actor| ActorAddress { node: self.me.clone(), actor };
        let transfer_request = |actor, spec| {
            let since = self.actors.since(&one.name, actor);
            let name = one.name.clone();
            let value = one.value.clone();
            Request::TransferClaim(request::TransferredClaim {
                name,
                holder: holder(actor),
                value,
                spec,
                since,
            })
        };

        Some(match &one.kind {
            ReclaimKind::Name { actor } if !self.actors.holds(&one.name, *actor) => return None,
            ReclaimKind::Name { actor } if self.each_side_serves => transfer_request(*actor, None),
            ReclaimKind::Name { actor } => {
                // The actor may have registered a newer value since the last try.
                let value = self.actors.confirmed_value(&name, *actor).unwrap_or(value);
                Request::Claim { name, holder: holder(*actor), value }
            }
            ReclaimKind::Child { spec, has_run, .. } => match self.supervisor.orphaned_actor(&one.name) {
                Some(actor) => transfer_request(actor, Some(Arc::clone(spec))),
                // The child has exited in the meantime, and must not run again.
                None if spec.restart == tumen_core::supervision::Restart::Temporary => return None,
                None if *has_run => {
                    Request::KeepRunning { name, spec: Arc::clone(spec), value, from: self.me.clone() }
                }
                None => Request::Start { name, spec: Arc::clone(spec), value },
            },
            ReclaimKind::CopiedChild(_) => return None,
            ReclaimKind::Meta => Request::TransferMeta { key: name, value },
        })
    }

    /// Waits until this node knows the child's directory in the next cluster.
    async fn await_copied(&self, one: &ReclaimItem) {
        while self.directories.catch_up(directory_of(&one.name), Instant::now() + TRY_WITHIN).await.is_err() {
            tokio::time::sleep(RECLAIM_RETRY_AFTER).await;
        }
        if self.table.claim(&one.name).is_none() {
            self.handle_lost(one, &Refused::NotFound(one.name.clone()));
        }
    }

    async fn reclaim_one(&self, one: &ReclaimItem) {
        if matches!(one.kind, ReclaimKind::CopiedChild(_)) {
            return self.await_copied(one).await;
        }
        if !self.should_reclaim(one).await {
            return;
        }

        while let Some(request) = self.build_request(one) {
            let record = one.record.clone();
            if let Some(link) = one.link()
                && !self.may_join_owner(&one.name, link).await
            {
                return self.handle_lost(one, &Refused::NotFound(link.owner.clone()));
            }

            let request = request.in_tree(record);
            // The copy gets a directory only after its claims have ended, so they can't wait for it.
            match self.directories.commit(&request, Instant::now() + TRY_WITHIN).await {
                Ok((EntryState { number: Some(number) }, _))
                    if matches!(one.kind, ReclaimKind::Child { .. }) =>
                {
                    // If the directory started the child instead of adopting it, none continues to run here under that
                    // name.
                    let adopted = DistributedSupervisorMsg::Adopted(one.name.clone(), number);
                    self.supervisor.port().cast(adopted);
                    return;
                }
                Ok(_) | Err(NameFailure::NotVisible) => return self.release_if_unwanted(one),
                Err(NameFailure::Refused(Refused::NoMember(_))) => self.reclaims.wait_until_arrived().await,
                Err(NameFailure::Refused(err)) => return self.handle_lost(one, &err),
                Err(err) => {
                    if matches!(err, NameFailure::Call(CallError::NotReady | CallError::NoQuorum)) {
                        tracing::debug!(
                            name = %one.name, error = %err, retry_in = ?RECLAIM_RETRY_AFTER,
                            "name not claimed yet, retrying"
                        );
                    } else {
                        tracing::warn!(
                            name = %one.name, error = %err, retry_in = ?RECLAIM_RETRY_AFTER,
                            "name not claimed in the joined cluster, retrying"
                        );
                    }
                }
            }

            tokio::time::sleep(RECLAIM_RETRY_AFTER).await;
        }
    }

    /// Returns whether this node should claim it. A child that runs on another node of this side is left to that node
    /// for a while.
    async fn should_reclaim(&self, one: &ReclaimItem) -> bool {
        let ReclaimKind::Child { ran_on: Some(node), .. } = &one.kind else { return true };
        if !self.each_side_serves || *node == self.me {
            return true;
        }
        let until = Instant::now() + OTHER_NODE_HEAD_START;
        while self.peers.has_session(node) && Instant::now() < until {
            if self.table.claim(&one.name).is_some_and(|claim| Some(claim.number) != one.number) {
                return false;
            }
            tokio::time::sleep(CLAIM_CHECK_EVERY).await;
        }
        true
    }

    /// Returns false if the child's owner has lost its name to another child. If the owner has won, waits until the
    /// loser's child with the same name has stopped. That child could otherwise win the name, and then be stopped.
    async fn may_join_owner(&self, name: &Name, link: &Link) -> bool {
        let until = Instant::now() + TRY_WITHIN;
        for name in [&link.owner, name] {
            // If the directory doesn't respond, claim the child anyway. It is stopped later if its owner is missing.
            if self.directories.catch_up(directory_of(name), until).await.is_err() {
                return true;
            }
        }
        while self.table.forest(|forest| forest.is_orphan(name)) && Instant::now() < until {
            tokio::time::sleep(CLAIM_CHECK_EVERY).await;
        }
        let present = self.table.tree_entry(&link.owner).map(|owner| owner.record.id);
        present.zip(link.owner_id).is_none_or(|(present, linked)| present == linked)
    }

    /// Releases the name again if the actor has exited or released it during the claim.
    fn release_if_unwanted(&self, one: &ReclaimItem) {
        if let ReclaimKind::Name { actor } = one.kind
            && !self.actors.holds(&one.name, actor)
        {
            self.registry.release_later(&one.name, actor);
        }
    }

    /// Handles a claim that failed because another actor has the name.
    fn handle_lost(&self, one: &ReclaimItem, cause: &Refused) {
        if self.each_side_serves {
            // Only `debug`, because there may be many lost names, and each holder is informed by an event.
            tracing::debug!(name = %one.name, reason = %cause, "name lost to the other side of the cluster");
        } else {
            tracing::warn!(name = %one.name, reason = %cause, "name lost to the joined cluster");
        }

        let to = match cause {
            Refused::AlreadyRegistered { holder, .. } => Some(holder.clone()),
            _ => None,
        };
        let reason = to.clone().map_or(Reason::Dropped, Reason::Conflict);
        let me = |actor| ActorAddress { node: self.me.clone(), actor };

        let (holder, kind) = match &one.kind {
            ReclaimKind::Name { actor } => {
                let lost = NameLost { name: one.name.clone(), to: to.flatten() };
                self.actors.remove_lost(&lost, *actor);
                (Some(me(*actor)), None)
            }
            ReclaimKind::Child { spec, .. } | ReclaimKind::CopiedChild(spec) => {
                let kept = self.supervisor.orphaned_actor(&one.name);
                if kept.is_some() {
                    let message = DistributedSupervisorMsg::NameLost(one.name.clone(), reason.clone());
                    self.supervisor.port().cast(message);
                }
                (kept.map(me), Some(spec.kind.clone()))
            }
            ReclaimKind::Meta => return,
        };

        // If the child ran on another node, that node sends the event.
        if self.each_side_serves && holder.is_none() {
            return;
        }
        let Some(number) = one.number else { return };
        let name = one.name.clone();
        self.table.publish(DirectoryEvent::Unregistered {
            name,
            claim_number: number,
            holder,
            kind,
            reason,
            will_restart: false,
        });
    }

    /// Follows the names that the directories take from this node's actors. Runs for as long as the node.
    ///
    /// Watching snapshots would not be enough. A node can miss the snapshot that removed it, and a directory can free
    /// the node's names after the node has returned.
    pub(crate) async fn follow_losses(&self) {
        let mut events = self.table.events();
        let mut check_at = None;
        loop {
            let received = match check_at {
                Some(at) if at <= Instant::now() => None,
                Some(at) => tokio::time::timeout_at(at, events.recv()).await.ok(),
                None => Some(events.recv().await),
            };
            let may_lack_names = match received {
                Some(Ok(event)) => self.handle_event(&event),
                // Missed events about children are found by their numbers.
                Some(Err(RecvError::Lagged(_))) => {
                    if self.each_side_serves {
                        self.supervisor.port().cast(DistributedSupervisorMsg::CheckConflicts);
                    }
                    true
                }
                Some(Err(RecvError::Closed)) => return,
                None => {
                    let is_complete = self.reclaim_missing();
                    check_at = (!is_complete).then(|| Instant::now() + MISSING_CHECK_EVERY);
                    false
                }
            };
            if may_lack_names {
                check_at.get_or_insert_with(|| Instant::now() + RECLAIM_RETRY_AFTER);
            }
        }
    }

    /// Returns true if the event frees a name that a hosted actor still wants.
    fn handle_event(&self, event: &DirectoryEvent) -> bool {
        let DirectoryEvent::Unregistered { name, holder: Some(holder), kind, reason, .. } = event else {
            return false;
        };
        if holder.node != self.me {
            return false;
        }
        let Reason::Conflict(to) = reason else { return self.actors.holds(name, holder.actor) };

        if kind.is_some() {
            self.supervisor.port().cast(DistributedSupervisorMsg::CheckConflicts);
        } else {
            self.actors.remove_lost(&NameLost { name: name.clone(), to: to.clone() }, holder.actor);
        }
        false
    }

    /// Claims the names that hosted actors had, but that the table no longer assigns to them. Returns false if this has
    /// to be called again.
    fn reclaim_missing(&self) -> bool {
        // Under this lock the table is not cleared, so no name is claimed twice.
        let mut pending = self.reclaims.lock();
        if !self.table.is_member(&self.me) {
            return false;
        }

        let mut items = Vec::new();
        let mut is_complete = true;
        for actor in self.actors.with_names() {
            let owner = Owner::Actor(ActorAddress { node: self.me.clone(), actor });
            for name in self.actors.names_of(actor) {
                // The claim in progress may have succeeded just before the name was freed again.
                if pending.contains(&name) {
                    is_complete = false;
                } else if let Some(value) = self.actors.confirmed_value(&name, actor)
                    && self.table.claim(&name).is_none_or(|claim| claim.owner != owner)
                {
                    pending.add(&name);
                    let kind = ReclaimKind::Name { actor };
                    items.push(ReclaimItem { name, number: None, value, kind, record: None });
                }
            }
        }
        drop(pending);

        self.spawn_reclaim(items);
        is_complete
    }
}
