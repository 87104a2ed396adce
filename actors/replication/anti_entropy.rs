//! Keeps the replicas of the application's workers equal, by comparing their hashes and replacing a state that differs.
//! [`tumen_core::partitions::anti_entropy`] explains why they can differ.
//!
//! A replica always compares *itself* with a [source](following), and takes the source's state:
//!
//! | The replica | Its source | When |
//! |---|---|---|
//! | a secondary | the primary's committed state | under each new primary, and at intervals while the log grows |
//! | the primary | its running worker, the [fork](forks) | at intervals while the worker runs handlers |
//! | a new primary | the replica that has followed the latest primary | before its worker starts, unless it has itself |
//!
//! Only nodes that run the same program compare their states. This file decides which comparisons run, and [`offers`]
//! responds to other nodes.

mod following;
mod forks;
mod offers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tumen_core::cluster::health::Troubled;
use tumen_core::ids::{GroupId, Kind, NodeName, PartitionId};
use tumen_core::partitions::anti_entropy::{Cause, Due, Lineage, Origin, StateReply, Unavailable, Wanted};
use tumen_core::partitions::fence::Fence;
use tumen_core::sorting::SharedSort;
use tumen_core::time::MonotonicTime;
use tumen_core::wire::stable_hash;

use self::following::Source;
pub(crate) use self::forks::{Fork, Inspection};
use self::offers::Offer;
use super::driver::Driver;
use super::leadership::kinds::{ReplicatedKind, ReplicatedKinds};
use super::local_node::LocalNode;
use super::peers::Peers;
use super::replica::LocalReplica;
use super::replica_table::ReplicaTable;
use super::store::records;
use super::store::storage::ReplicaStorage;
use crate::crashes::build_id;
use crate::store::Batch;
use crate::{maintenance_timer, task};

/// Interval of the search for states that weren't compared under their primary yet.
const FIRST_SCAN_EVERY: Duration = Duration::from_millis(500);
/// Number of such states that are compared concurrently.
const FIRST_AT_ONCE: usize = 4;
/// Interval of the search for all other comparisons, and the number of bytes that those may hash in this time.
const ROUTINE_SCAN_EVERY: Duration = Duration::from_secs(1);
const ROUTINE_LEN: i64 = 2 << 20;
/// A comparison counts as at least this many bytes, for its round trip.
const COMPARISON_LEN_MIN: u64 = 16 << 10;
/// Number of times that a new primary tries to get a later state, before it continues with its own.
const ADOPTION_TRIES: u32 = 3;
/// Time for which health reports a difference. Its repair takes only a moment, but its cause remains.
const REPORTED_FOR: Duration = Duration::from_secs(600);

/// Compares and repairs the states of this node's replicas.
pub(crate) struct AntiEntropy {
    local: Arc<LocalNode>,
    replicas: Arc<ReplicaTable>,
    peers: Arc<Peers>,
    storage: Arc<ReplicaStorage>,
    driver: Arc<Driver>,
    /// Identifies this program.
    program: u64,
    /// The program that has computed all states on this node's disk, if one has.
    stored_program: Mutex<Option<u64>>,
    /// The kinds whose hash changes when a state is merely written and read, so that a different hash proves nothing.
    unsteady_kinds: Mutex<BTreeSet<usize>>,
    forks: Mutex<BTreeMap<(PartitionId, usize), Weak<Fork>>>,
    offers: Mutex<BTreeMap<(PartitionId, NodeName), Offer>>,
    differences: Mutex<BTreeMap<PartitionId, Difference>>,
}

/// One replica's state of one kind, under one primary.
#[derive(Clone)]
struct Subject {
    replica: Arc<LocalReplica>,
    kind: usize,
    fence: Fence,
}

struct Difference {
    kind: Kind,
    cause: Cause,
    found_at: MonotonicTime,
}

impl AntiEntropy {
    pub(super) fn new(
        local: &Arc<LocalNode>,
        replicas: &Arc<ReplicaTable>,
        peers: &Arc<Peers>,
        storage: &Arc<ReplicaStorage>,
        driver: &Arc<Driver>,
    ) -> Self {
        // The versions of a test cluster share one executable, and differ only in their types.
        let types = replicas.kinds().of(GroupId::Users).compared().filter_map(|(_, kind)| kind.state_type);
        let program = types.fold(build_id(), |id, name| id.rotate_left(1) ^ stable_hash(name.as_bytes()));
        let stored_program = storage.disk().and_then(|disk| records::read_program(&disk.store));
        Self {
            local: Arc::clone(local),
            replicas: Arc::clone(replicas),
            peers: Arc::clone(peers),
            storage: Arc::clone(storage),
            driver: Arc::clone(driver),
            program,
            stored_program: Mutex::new(stored_program),
            unsteady_kinds: Mutex::default(),
            forks: Mutex::default(),
            offers: Mutex::default(),
            differences: Mutex::default(),
        }
    }

    /// Runs the comparisons. The routine ones can wait for a busy worker, so they have a loop of their own.
    pub(super) async fn run(&self) {
        if self.kinds().compared().next().is_some() {
            tokio::join!(biased; self.run_first_comparisons(), self.run_routine_comparisons());
        }
    }

    async fn run_first_comparisons(&self) {
        loop {
            maintenance_timer::pause(FIRST_SCAN_EVERY).await;
            let due = self.find_due(|due| due == Due::First);
            let compare = async |subject| {
                self.compare(subject).await;
            };
            stream::iter(due).for_each_concurrent(FIRST_AT_ONCE, compare).await;
        }
    }

    async fn run_routine_comparisons(&self) {
        let mut budget = 0;
        loop {
            maintenance_timer::pause(ROUTINE_SCAN_EVERY).await;
            budget = ROUTINE_LEN.min(budget + ROUTINE_LEN);
            for subject in self.find_due(|due| due != Due::First) {
                if budget <= 0 {
                    break;
                }
                budget -= self.compare(subject).await.max(COMPARISON_LEN_MIN) as i64;
            }

            self.expire_offers();
            self.store_program().await;
        }
    }

    /// Returns the states that are due for a comparison, those that have waited longest first.
    fn find_due(&self, is_wanted: impl Fn(Due) -> bool) -> Vec<Subject> {
        let now = self.local.now();
        let mut found = Vec::new();
        for replica in self.replicas.all().iter().filter(|it| it.partition.group == GroupId::Users) {
            for (kind, _) in self.kinds().compared() {
                let Some(standing) = replica.worker_standing(kind) else { continue };
                let Some(due) = standing.agreement.due(now, &standing.fence).filter(|due| is_wanted(*due))
                else {
                    continue;
                };

                let subject = Subject { replica: Arc::clone(replica), kind, fence: standing.fence };
                let has_work = if standing.previous_primary.is_some() {
                    due == Due::First || self.fork_of(&subject).is_some_and(|fork| fork.may_have_changed())
                } else {
                    // The first entry only opens the partition.
                    standing.position.sequence > 1
                        && standing.position.epoch == standing.fence.epoch
                        && standing.agreement.has_changed(standing.position)
                        && self.primary_to_follow(&standing.fence).is_some()
                };
                if has_work {
                    found.push((due, subject));
                }
            }
        }
        found.shared_sort_by_key(|(due, _)| *due);
        found.into_iter().map(|(_, subject)| subject).collect()
    }

    /// Returns the primary of this fence, if it is another node, and the cluster wants this node's replica.
    fn primary_to_follow(&self, fence: &Fence) -> Option<NodeName> {
        let snapshot = self.local.newest_snapshot()?;
        let (primary, epoch) = snapshot.primary_of(fence.partition)?;
        let assignment = snapshot.assignment(fence.partition)?;
        let me = snapshot.member_index(self.local.me.as_str())? as u32;
        let is_wanted = assignment.copies.contains(&me) || assignment.is_in_sync(&self.local.me);
        (is_wanted && epoch == fence.epoch && primary.node != self.local.me).then(|| primary.node.clone())
    }

    /// Runs a comparison that is due. Returns the number of bytes that it has read.
    async fn compare(&self, subject: Subject) -> u64 {
        let Subject { replica, kind, fence } = &subject;
        let Some(standing) = replica.worker_standing(*kind) else { return 0 };
        let followed = match self.primary_to_follow(fence) {
            Some(primary) => self.follow(&subject, &Source::Node(primary, Lineage::first_of(fence))).await,
            None if standing.agreement.due(self.local.now(), fence) == Some(Due::First) => {
                self.adopt(*fence, *kind).await;
                return 0;
            }
            None => self.follow_fork(&subject, false).await,
        };

        if followed != Err(Unavailable::NotYet) {
            let now = self.local.now();
            replica.update_agreement(fence, *kind, |it| it.handle_compared(now, *fence, standing.position));
        }
        followed.unwrap_or(0)
    }

    /// Gives a new primary the state that clients have last seen, if another replica has it. This must complete before the
    /// worker starts. It asks no other node if this replica has followed the previous primary.
    pub(crate) async fn adopt(&self, fence: Fence, kind: usize) {
        let Some(replica) = self.replicas.get(fence.partition) else { return };
        let subject = Subject { replica: Arc::clone(&replica), kind, fence };
        let _one_at_a_time = replica.adoption.lock().await;
        let Some(standing) = replica.worker_standing(kind).filter(|it| it.fence == fence) else { return };
        let Some(previous) = standing.previous_primary else { return };
        if standing.agreement.has_followed(&fence) {
            return;
        }

        let may_be_outdated =
            previous.epoch > Default::default() && !standing.agreement.has_followed(&previous);
        if may_be_outdated {
            let lineage_min = standing.agreement.lineage().map_or_else(Lineage::default, Lineage::next);
            for _ in 0..ADOPTION_TRIES {
                let Some(source) = self.find_latest_state(&subject, lineage_min).await else { break };
                if self.follow(&subject, &source).await != Err(Unavailable::NotYet) {
                    break;
                }
            }
        }

        let now = self.local.now();
        replica.update_agreement(&fence, kind, |agreement| {
            agreement.origin = Origin::Primary(Lineage::first_of(&fence));
            agreement.handle_compared(now, fence, standing.position);
        });
    }

    /// Returns the other replica that has followed the latest primary.
    async fn find_latest_state(&self, subject: &Subject, lineage_min: Lineage) -> Option<Source> {
        let snapshot = self.local.newest_snapshot()?;
        let mut nodes: Vec<NodeName> =
            subject.replica.read_primary(|logic| logic.progress().map(|(node, _)| node.clone()).collect())?;
        // A failover must not wait for the node that has caused it.
        nodes.retain(|node| {
            let member = snapshot.member(node.as_str());
            member.is_some_and(|it| it.status.may_serve() && !snapshot.is_silent(it))
                && self.peers.is_connected(node)
        });

        let lineages = nodes.into_iter().map(|node| async move {
            match self.ask(subject, &node, lineage_min, 0, Wanted::Lineage).await {
                Ok(StateReply::Lineage(lineage)) => Some((lineage, node)),
                Ok(_) | Err(_) => None,
            }
        });
        let (lineage, node) = task::join_all(lineages).await.into_iter().flatten().max()?;
        Some(Source::Node(node, lineage))
    }

    /// Records on disk that this program has computed all states, once that is so.
    async fn store_program(&self) {
        let Some(disk) = self.storage.disk().filter(|_| self.is_disk_of_other_program()) else { return };
        let is_own = |replica: &Arc<LocalReplica>| {
            let mut standings = self.kinds().compared().filter_map(|(kind, _)| replica.worker_standing(kind));
            replica.partition.group != GroupId::Users
                || (replica.are_workers_compared()
                    && standings.all(|it| it.position.sequence <= 1 || it.agreement.lineage().is_some()))
        };
        if self.replicas.all().iter().all(is_own)
            && disk.store.write(records::put_program(self.program, Batch::new())).await.is_ok()
        {
            *self.stored_program.lock() = Some(self.program);
        }
    }

    fn is_disk_of_other_program(&self) -> bool {
        *self.stored_program.lock() != Some(self.program)
    }

    fn record_difference(&self, subject: &Subject, cause: Cause) {
        let partition = subject.replica.partition;
        let kind = self.kind(subject.kind).name.clone();
        let mut differences = self.differences.lock();
        if differences.is_empty() {
            tracing::error!(%partition, %kind, %cause, "replicas of a worker differ, the primary's state replaces the other");
        }
        differences.insert(partition, Difference { kind, cause, found_at: self.local.now() });
    }

    /// The partitions in which this node has recently found a difference, and the most specific cause.
    pub(crate) fn differences(&self) -> Option<(Troubled, String)> {
        let now = self.local.now();
        let mut differences = self.differences.lock();
        differences.retain(|_, difference| now.since(difference.found_at) < REPORTED_FOR);
        let (first, Difference { kind, cause, .. }) = differences.iter().min_by_key(|(_, it)| it.cause)?;
        Some((Troubled { partitions: differences.len() as u64, first: *first }, format!("{kind}: {cause}")))
    }

    fn kinds(&self) -> &ReplicatedKinds {
        self.replicas.kinds().of(GroupId::Users)
    }

    fn kind(&self, index: usize) -> &ReplicatedKind {
        self.kinds().iter().nth(index).expect("the index is that of a kind")
    }
}
