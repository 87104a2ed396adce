//! The stable identity of replicated kinds: which kind an id in a log stands for, and when a kind may run.
//!
//! ```text
//!  kinds with which the cluster began, sorted, then the entities ─▶ 0, 1, 2
//!  every later kind ──────────────────────────────────────────────▶ its name    in each log entry and state snapshot
//! ```
//!
//! A cluster's table of kind ids ([`KindIdTable`]) never changes, and every snapshot records it. Older versions recorded
//! none, so [`KnownKinds`] derives it from what their nodes announced.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use crate::SortedMap;
use crate::cluster::membership::greeting::Greeting;
use crate::cluster::membership::member::Member;
use crate::cluster::membership::start_marks::Mark;
use crate::cluster::placement::snapshot::{Mode, Snapshot};
use crate::ids::{ClusterId, GroupId, Kind, KindId, KindIndex, NodeBoot, PartitionId};
pub use crate::migrations::UnknownKindIds;
use crate::table::entities::WORKER_KIND;

/// The table of kind ids: the kinds that one cluster's log entries and state snapshots refer to by a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KindIdTable {
    /// The replicated workers, sorted, and then the entities' kind.
    kinds: Arc<[Kind]>,
}

impl KindIdTable {
    /// Numbers these replicated kinds. The entities have the last number, whether they are among them or not.
    pub fn new(kinds: impl IntoIterator<Item = Kind>) -> Self {
        let workers: BTreeSet<Kind> = kinds.into_iter().filter(|kind| kind.as_str() != WORKER_KIND).collect();
        Self { kinds: workers.into_iter().chain(Kind::new(WORKER_KIND)).collect() }
    }

    /// The kinds in the order of their numbers.
    pub fn kinds(&self) -> &[Kind] {
        &self.kinds
    }

    /// The kinds without that of the entities.
    pub fn workers(&self) -> &[Kind] {
        &self.kinds[..self.kinds.len() - 1]
    }

    /// Returns how log entries name a kind.
    pub fn id_of(&self, kind: &Kind) -> KindId {
        let index = (0..=u16::MAX).zip(self.kinds()).find(|(_, numbered)| *numbered == kind);
        index.map_or_else(|| KindId::Name(kind.clone()), |(index, _)| KindIndex(index).into())
    }

    /// Returns the kind that a log entry names. `None`: no kind has this number.
    #[inline]
    pub fn kind_of<'a>(&'a self, id: &'a KindId) -> Option<&'a Kind> {
        match id {
            KindId::Index(index) => self.kinds.get(usize::from(index.0)),
            KindId::Name(kind) => Some(kind),
        }
    }
}

impl fmt::Display for KindIdTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.workers().iter().map(Kind::as_str).collect();
        write!(f, "[{}]", names.join(", "))
    }
}

/// What one node knows about the kinds of its own program, of its peers and of its cluster.
#[derive(Clone, Debug, Default)]
pub struct KnownKinds {
    pub(crate) own: Program,
    pub(crate) peers: SortedMap<NodeBoot, PeerKinds>,
    /// The snapshot that this node found on its disk, if it records no table of kind ids.
    pub(crate) stored: Option<Arc<Snapshot>>,
    pub(crate) adopted: Option<Adopted>,
}

/// The table of kind ids with which a node reads its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adopted {
    /// The cluster to which the replicas belong.
    pub cluster: ClusterId,
    /// That cluster's table of kind ids.
    pub kind_ids: KindIdTable,
}

/// The kinds of workers in one program. `true`: the kind is replicated.
pub(crate) type Program = SortedMap<Kind, bool>;

/// The kinds in the greeting of a connected node.
#[derive(Clone, Debug)]
pub(crate) struct PeerKinds {
    /// `None` for a witness.
    pub(crate) program: Option<Program>,
    pub(crate) replicated: KindIdTable,
    pub(crate) adopted: Option<Adopted>,
}

impl KnownKinds {
    /// Starts with the kinds of this program. `true`: the kind is replicated.
    pub fn new(own: impl IntoIterator<Item = (Kind, bool)>) -> Self {
        Self { own: own.into_iter().collect(), ..Self::default() }
    }

    /// The table that this program's replicated kinds would get.
    pub fn own_kind_ids(&self) -> KindIdTable {
        let replicated = self.own.iter().filter(|(_, is_replicated)| **is_replicated);
        KindIdTable::new(replicated.map(|(kind, _)| kind.clone()))
    }

    /// Returns the table for a new cluster of these members. This node may be a witness, which has none of the kinds.
    pub fn first_kind_ids(&self, members: &[Member]) -> KindIdTable {
        let first = members.iter().find(|member| member.info.weight > 0);
        let greeted = first.and_then(|member| self.peers.get(member.id()));
        greeted.map_or_else(|| self.own_kind_ids(), |peer| peer.replicated.clone())
    }

    /// This snapshot was stored alongside the replicas on this node.
    pub fn handle_stored(&mut self, snapshot: Arc<Snapshot>) {
        match KindIdTable::recorded_in(&snapshot) {
            Some(kind_ids) => self.adopted = Some(Adopted { cluster: snapshot.cluster, kind_ids }),
            None => self.stored = Some(snapshot),
        }
    }

    /// A session with a node opened.
    pub fn handle_peer_up(&mut self, peer: &Greeting) {
        let replicated = peer.replicated_kinds();
        let hosted = peer.info.hosted().filter_map(|name| Kind::new(name).ok());
        let program = hosted.map(|kind| (kind.clone(), replicated.kinds().contains(&kind)));
        let program = (peer.info.weight > 0).then(|| program.collect());
        let kinds = PeerKinds { program, replicated, adopted: peer.kind_ids() };
        self.peers.insert(peer.info.id.clone(), kinds);
    }

    /// The session with a node was closed.
    pub fn handle_peer_down(&mut self, peer: &NodeBoot) {
        self.peers.remove(peer);
    }

    /// Adopts the kind ids of a snapshot's cluster. If the snapshot doesn't record them, they are derived only if it
    /// lists this boot, because any other snapshot may be outdated.
    ///
    /// # Errors
    /// This node can't use the replicas of the users' partitions.
    pub fn handle_snapshot(&mut self, snapshot: &Snapshot, me: &NodeBoot) -> Result<(), UnknownKindIds> {
        self.adopted.take_if(|adopted| adopted.cluster != snapshot.cluster);
        if KindIdTable::recorded_in(snapshot).is_none() && !snapshot.names(me) {
            return Ok(());
        }
        let kind_ids = self.kind_ids_of(snapshot)?;
        let adopt = || Adopted { cluster: snapshot.cluster, kind_ids: kind_ids.clone() };
        let ours = &self.adopted.get_or_insert_with(adopt).kind_ids;
        if *ours != kind_ids {
            return Err(UnknownKindIds::Contradicted { ours: ours.clone(), recorded: kind_ids });
        }
        Ok(())
    }

    /// This node left its cluster and deleted its replicas.
    pub fn handle_left(&mut self) {
        self.stored = None;
        self.adopted = None;
    }

    /// The cluster and the table of kind ids with which this node reads its replicas.
    pub const fn adopted(&self) -> Option<&Adopted> {
        self.adopted.as_ref()
    }
}

impl Snapshot {
    /// Returns whether the user partitions must keep replicated state from now on, because a member has
    /// registered the first replicated kind.
    pub fn gets_replicated_state(&self) -> bool {
        !self.users().spec.replicated && self.members.iter().any(|member| member.info.shows(Mark::Replicates))
    }

    /// Returns whether a partition has a log. A cluster may have begun with replicated kinds although its
    /// settings didn't require a log.
    pub fn has_log(&self, partition: PartitionId, kind_ids: Option<&KindIdTable>) -> bool {
        partition.group != GroupId::Users
            || self.users().spec.replicated
            || kind_ids.is_some_and(|kind_ids| !kind_ids.workers().is_empty())
            || self.assignment(partition).is_some_and(|assignment| !assignment.members.is_empty())
    }

    /// Returns why a replicated kind that declares this mode must not run in the user partitions yet.
    pub fn kind_obstacle(&self, kind: &Kind, mode: Option<Mode>) -> Option<&'static str> {
        let spec = &self.users().spec;
        // A replica waits for its disk only if a kind of its own program demands that.
        let lacks_kind = |member: &Member| {
            member.status.may_serve()
                && member.info.weight > 0
                && member.info.hosted().all(|hosted| hosted != kind.as_str())
                && !self.leaves_out(member)
        };
        (mode == Some(Mode::Strong) && spec.mode != Mode::Strong && self.members.iter().any(lacks_kind))
            .then_some("its mode `strong` needs all nodes to register it")
    }
}

#[cfg(test)]
mod tests;
