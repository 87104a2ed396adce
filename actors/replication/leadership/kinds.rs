//! The replicated kinds in this node's program, and the encoding and kind ids with which their data is written.

use std::sync::Arc;

use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::ids::{GroupId, Kind};
use tumen_core::partitions::entry::{KindId, KindIndex};
use tumen_core::partitions::request::MessageId;

use crate::calls::ClusterKinds;
use crate::calls::state_machine::StateMachineFactory;
use crate::calls::worker::{Kinds, KindsByGroup, WorkerFactory};

/// The replicated kinds of one group in this program.
#[derive(Clone)]
pub(crate) struct ReplicatedKinds {
    kinds: Arc<[ReplicatedKind]>,
    /// `None`: every program has the same kinds in this group.
    cluster_kinds: Option<ClusterKinds>,
}

/// The replicated kinds of each group.
#[derive(Clone)]
pub(crate) struct ReplicatedKindsByGroup {
    users: ReplicatedKinds,
    names: ReplicatedKinds,
    cluster_kinds: ClusterKinds,
}

impl ReplicatedKindsByGroup {
    pub(crate) fn of(&self, group: GroupId) -> &ReplicatedKinds {
        match group {
            GroupId::Users => &self.users,
            GroupId::Names => &self.names,
        }
    }

    pub(crate) fn new(kinds: &KindsByGroup, cluster_kinds: ClusterKinds) -> Self {
        let users = ReplicatedKinds::new(&kinds.users, Some(cluster_kinds.clone()));
        let names = ReplicatedKinds::new(&kinds.names, None);
        Self { users, names, cluster_kinds }
    }

    pub(crate) const fn cluster_kinds(&self) -> &ClusterKinds {
        &self.cluster_kinds
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.names.is_empty()
    }
}

/// One replicated kind of this program.
#[derive(Clone)]
pub(crate) struct ReplicatedKind {
    pub(crate) name: Kind,
    pub(super) can_merge: bool,
    pub(crate) factory: StateMachineFactory,
    messages: Arc<[(MessageId, &'static str)]>,
    pub(crate) mode: Option<Mode>,
    /// See [`WorkerKind::state_type`](crate::calls::WorkerKind::state_type).
    pub(crate) state_type: Option<&'static str>,
}

impl ReplicatedKinds {
    fn new(kinds: &Kinds, cluster_kinds: Option<ClusterKinds>) -> Self {
        let replicated = kinds.iter().filter_map(|kind| match &kind.factory {
            WorkerFactory::Replicated(factory) => {
                let messages = kind.messages.as_slice().into();
                let name = kind.name.clone();
                let can_merge = kind.can_merge;
                let factory = Arc::clone(factory);
                Some(ReplicatedKind {
                    name,
                    can_merge,
                    factory,
                    messages,
                    mode: kind.mode,
                    state_type: kind.state_type,
                })
            }
            WorkerFactory::Unreplicated(_) => None,
        });
        Self { kinds: replicated.collect(), cluster_kinds }
    }

    /// The kinds in the order of their [`KindIndex`] in this program.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ReplicatedKind> {
        self.kinds.iter()
    }

    /// The kinds whose replicas compare their states, with their indexes.
    pub(crate) fn compared(&self) -> impl Iterator<Item = (usize, &ReplicatedKind)> {
        self.iter().enumerate().filter(|(_, kind)| kind.state_type.is_some())
    }

    /// The table of kind ids for the group's data, if this node knows it.
    pub(crate) fn kind_ids(&self) -> Option<KindIdTable> {
        match &self.cluster_kinds {
            Some(cluster_kinds) => cluster_kinds.kind_ids(),
            None => Some(KindIdTable::new(self.iter().map(|kind| kind.name.clone()))),
        }
    }

    /// Returns how log entries name a kind of this program, if this node knows the numbering.
    pub(crate) fn id_of(&self, index: KindIndex) -> Option<KindId> {
        Some(self.kind_ids()?.id_of(&self.kinds.get(usize::from(index.0))?.name))
    }

    /// Records that a replica has data of a kind that this program doesn't have.
    pub(crate) fn record_unregistered(&self, kind: &Kind) {
        if let Some(cluster_kinds) = &self.cluster_kinds {
            cluster_kinds.record_unregistered(kind);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Returns whether one of the kinds merges.
    pub(crate) fn any_can_merge(&self) -> bool {
        self.kinds.iter().any(|kind| kind.can_merge)
    }

    /// Index of the kind with this name.
    #[inline]
    pub(crate) fn index_of(&self, name: &Kind) -> Option<usize> {
        self.kinds.iter().position(|kind| kind.name == *name)
    }

    /// Index of the kind that handles a message.
    pub(crate) fn kind_of(&self, message: MessageId) -> Option<usize> {
        let find =
            |id| self.kinds.iter().position(|kind| kind.messages.iter().any(|(known, _)| *known == id));
        find(message)
            .or_else(|| find(message.find_moved(self.kinds.iter().flat_map(|it| &*it.messages).copied())?))
    }

    /// Replication mode of this kind in a group with this mode.
    pub(crate) fn mode_of(&self, index: KindIndex, group: Mode) -> Mode {
        self.kinds.get(usize::from(index.0)).and_then(|kind| kind.mode).unwrap_or(group)
    }

    /// Mode of the log that all kinds share: the strictest of their modes.
    pub(crate) fn mode_of_log(&self, group: Mode) -> Mode {
        self.kinds.iter().map(|kind| kind.mode.unwrap_or(group)).max().unwrap_or(group)
    }
}
