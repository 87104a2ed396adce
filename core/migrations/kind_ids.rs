//! Kind ids in the data of versions before 0.1.2, which number the kinds of their own program and record nothing.

use crate::cluster::deploys::kinds::{KindIdTable, KnownKinds, Program};
use crate::cluster::membership::member::{NodeInfo, workers_of};
use crate::cluster::placement::snapshot::Snapshot;
use crate::ids::{Kind, NodeName};
use crate::table::entities::WORKER_KIND;

/// Reason why the kinds in a cluster's data can't be told apart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownKindIds {
    /// The previous program had a kind that this program doesn't have. If that kind was replicated, it shifted the ids
    /// of the others.
    #[error(
        "tumen 0.1.1 or older stored this cluster's data without the names of its kinds, and {node} then had the \
         worker `{kind}`, which this program lacks; nothing changed; deploy a program that still has `{kind}`, and \
         remove it in the next deploy"
    )]
    Removed {
        /// A node that ran the previous program.
        node: NodeName,
        /// The kind.
        kind: String,
    },
    /// Nodes of an older version have different replicated kinds.
    #[error(
        "nodes of tumen 0.1.1 or older have different replicated workers, {} on {} and {} on {}, and read each \
         other's data as other kinds; nothing changed; run the program that wrote the data on all nodes, then upgrade",
        .0.1, .0.0, .1.1, .1.0
    )]
    Differ((NodeName, KindIdTable), (NodeName, KindIdTable)),
    /// No node is known that wrote the data.
    #[error(
        "tumen 0.1.1 or older stored this cluster's data without the names of its kinds, and no node that wrote it is \
         known here; nothing changed; start a node with the former program or with its data directory"
    )]
    NoWriter,
    /// This node read its replicas with other kind ids than the cluster records.
    #[error(
        "this node took the first replicated workers of its cluster for {ours}, but the cluster records {recorded}; \
         restart it with an empty data directory"
    )]
    Contradicted {
        /// The kind ids that this node used.
        ours: KindIdTable,
        /// The cluster's.
        recorded: KindIdTable,
    },
}

impl KnownKinds {
    /// Returns the numbering of a snapshot's cluster.
    ///
    /// # Errors
    /// None is recorded, and the data may have been written with different ones.
    pub fn kind_ids_of(&self, snapshot: &Snapshot) -> Result<KindIdTable, UnknownKindIds> {
        let mut adopted = self.adopted.iter().chain(self.peers.values().flat_map(|peer| &peer.adopted));
        let adopted = || Some(adopted.find(|it| it.cluster == snapshot.cluster)?.kind_ids.clone());
        if let Some(kind_ids) = KindIdTable::recorded_in(snapshot).or_else(adopted) {
            return Ok(kind_ids);
        }

        let mut writers = older_holders(snapshot);
        if let Some(stored) = &self.stored
            && writers.is_empty()
            && stored.cluster == snapshot.cluster
        {
            writers = older_holders(stored);
        }

        let has_data = snapshot.users().assignments.iter().any(|assignment| !assignment.members.is_empty());
        let infer = |info: &&NodeInfo| Ok((info.name().clone(), self.infer_kind_ids(info, has_data)?));
        let found: Vec<_> = writers.iter().map(infer).collect::<Result<_, _>>()?;

        let Some(first) = found.first() else {
            return if has_data { Err(UnknownKindIds::NoWriter) } else { Ok(self.own_kind_ids()) };
        };
        match found.iter().find(|(_, kind_ids)| *kind_ids != first.1) {
            Some(other) => Err(UnknownKindIds::Differ(first.clone(), other.clone())),
            None => Ok(first.1.clone()),
        }
    }

    /// Derives the numbering of a node that no longer runs, by this program or else by that of a peer. This node may be a
    /// witness, which needs none of the application's kinds.
    fn infer_kind_ids(&self, node: &NodeInfo, has_data: bool) -> Result<KindIdTable, UnknownKindIds> {
        infer_kind_ids(node, &self.own, has_data).or_else(|err| {
            let mut programs = self.peers.values().flat_map(|peer| &peer.program);
            programs.find_map(|program| infer_kind_ids(node, program, has_data).ok()).ok_or(err)
        })
    }
}

/// A snapshot lists the workers of a node, but not which of them are replicated. These are taken to be the same as in
/// `program`.
fn infer_kind_ids(node: &NodeInfo, program: &Program, has_data: bool) -> Result<KindIdTable, UnknownKindIds> {
    let mut replicated = Vec::new();
    for name in node.hosted().filter(|name| *name != WORKER_KIND) {
        match Kind::new(name).ok().and_then(|kind| program.get_key_value(&kind)) {
            Some((kind, true)) => replicated.push(kind.clone()),
            None if has_data && workers_of(node).any(|worker| worker == name) => {
                return Err(UnknownKindIds::Removed { node: node.name().clone(), kind: name.clone() });
            }
            Some((_, false)) | None => {}
        }
    }
    Ok(KindIdTable::new(replicated))
}

/// The members that hold data and run a version before 0.1.2: those that may serve, if there are any.
fn older_holders(snapshot: &Snapshot) -> Vec<&NodeInfo> {
    let older = || {
        let members = snapshot.members.iter();
        members.filter(|member| member.info.weight > 0 && !member.info.announces("kind-names"))
    };
    let any_serves = older().any(|member| member.status.may_serve());
    older().filter(|member| member.status.may_serve() == any_serves).map(|member| &member.info).collect()
}
