//! The state of a cluster as one value, which can be imported into another cluster.
//!
//! ```text
//!  Admin::state ─▶ members and partitions            Admin::export_state ─▶ the same and the data of kv
//!  Admin::import_state ◀─ the data of kv, by ordinary writes: the other cluster may have another number of partitions
//! ```
//!
//! Members and partitions are for information only. An import does not apply them, because each cluster assigns its
//! partitions itself. An export contains the data of the built-in worker `kv`. It does not contain the data of your own
//! workers.

use serde::{Deserialize, Serialize};
#[cfg(feature = "http")]
use tumen_core::GroupId;
use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::placement::snapshot::Mode;

use crate::error::{Error, Result};
#[cfg(feature = "http")]
use crate::node::Node;
use crate::node::{Admin, Partition};

mod kv_data;
mod kv_entry;

pub(crate) use kv_data::FailedImport;
pub use kv_entry::{KvEntry, Octets};

/// Newest format of [`ClusterState`] that this version writes. This version also reads all older formats.
pub const FORMAT: u32 = 1;

/// The state of a cluster as one node knows it. An exported state also contains the data of the worker `kv`.
///
/// Readers of the JSON ignore unknown fields and treat missing fields as empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// Format of this value: [`FORMAT`] or an older one.
    pub format: u32,
    /// The cluster's name.
    pub cluster: String,
    /// Random identity of the cluster, 16 hexadecimal digits. Empty before the first snapshot.
    pub id: String,
    /// Version of the snapshot that this state describes. 0 before the first snapshot.
    pub version: u64,
    /// Term of the leader that computed the snapshot.
    pub term: u64,
    /// Time at which the snapshot was computed, in milliseconds since 1970.
    pub computed_at_ms: u64,
    /// Durability mode, which defines what the acknowledgement of a write guarantees: `async`, `sync` or `strong`.
    pub mode: String,
    /// Desired number of replicas of each partition.
    pub replication: u32,
    /// Name of the strategy that places the replicas.
    pub strategy: String,
    /// The members, by name.
    pub nodes: Vec<NodeState>,
    /// The partitions and their nodes, by index.
    pub partitions: Vec<PartitionState>,
    /// The data of `kv`, by partition. Empty if it was not exported.
    pub kv: Vec<KvState>,
}

/// One member of a [`ClusterState`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeState {
    /// Name of the node.
    pub name: String,
    /// `up`, `silent`, `leaving`, `away` or `lost`. The state is `unreachable` if the responding node can
    /// reach neither this node nor the majority. It is `restarted` if the node has a new process, which has
    /// not been admitted yet.
    pub state: String,
    /// Address of the node's cluster port.
    pub address: String,
    /// The node's failure domain, if one is configured.
    pub zone: Option<String>,
    /// The node's share of the partitions, relative to the weights of the other nodes.
    pub weight: u32,
    /// The kinds of worker that the node hosts.
    pub services: Vec<String>,
}

/// One partition of a [`ClusterState`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionState {
    /// Name of the partition, such as `partition-7`.
    pub id: String,
    /// Name of the primary node, if there is one.
    pub primary: Option<String>,
    /// Names of the nodes that hold the other replicas.
    pub replicas: Vec<String>,
    /// Epoch of the partition, which increases each time the primary changes.
    pub epoch: u64,
}

/// The data of `kv` in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KvState {
    /// Name of the partition.
    pub partition: String,
    /// Epoch of the last change that is included. Together with `sequence` it is the position in the partition's log.
    pub epoch: u64,
    /// Sequence number of the last change that is included.
    pub sequence: u64,
    /// `true` if this is the partition's exact data at that position. If `false`, the partition changed while its pages were
    /// read, and each entry has a value that it had at some moment before.
    pub exact: bool,
    /// The entries in the order of their keys.
    pub entries: Vec<KvEntry>,
}

/// Result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Imported {
    /// Number of keys that were written.
    pub written: u64,
    /// Number of written keys that had a value before. 0 unless the import was allowed to overwrite.
    pub overwritten: u64,
    /// `true` if anything changed.
    pub changed: bool,
}

impl ClusterState {
    fn of(view: LocalView<'_>) -> Self {
        let snapshot = view.snapshot();
        let nodes = snapshot.members.iter().map(|member| NodeState {
            name: member.name().to_string(),
            state: view.state_of(member.id(), member.status).to_owned(),
            address: member.info.address.clone(),
            zone: member.info.zone.as_ref().map(ToString::to_string),
            weight: member.info.weight,
            services: member.info.hosted().cloned().collect(),
        });
        let partitions = Partition::all(view).into_iter().map(|partition| PartitionState {
            id: partition.name,
            primary: partition.primary_node.map(|node| node.to_string()),
            replicas: partition.replica_nodes.iter().map(ToString::to_string).collect(),
            epoch: partition.epoch.0,
        });

        let spec = &snapshot.users().spec;
        Self {
            format: FORMAT,
            cluster: snapshot.name.to_string(),
            id: snapshot.cluster.to_string(),
            version: snapshot.version.0,
            term: snapshot.term.0,
            computed_at_ms: snapshot.computed_at.0,
            mode: spec.mode.to_string(),
            replication: spec.replication,
            strategy: spec.strategy.clone(),
            nodes: nodes.collect(),
            partitions: partitions.collect(),
            kv: Vec::new(),
        }
    }

    /// Checks that this version can read the state.
    ///
    /// # Errors
    /// A newer version wrote the state in a format that this version does not know.
    pub fn check(&self) -> Result<()> {
        if self.format > FORMAT {
            let format = self.format;
            return Err(Error::runtime_rejection(format!(
                "the state has format {format}, but this version of tumen reads formats up to {FORMAT}; use a newer version"
            )));
        }
        Ok(())
    }

    /// Returns the entries of all partitions.
    pub fn entries(&self) -> impl Iterator<Item = &KvEntry> {
        self.kv.iter().flat_map(|partition| &partition.entries)
    }
}

/// # Export and import
impl Admin<'_> {
    /// Returns the members and partitions that this node knows, without any data. It sends no request to other nodes.
    pub fn state(self) -> ClusterState {
        self.node.cluster().view().map_or_else(
            || ClusterState {
                format: FORMAT,
                cluster: self.node.config().cluster.to_string(),
                mode: Mode::to_string(&self.node.config().mode),
                ..ClusterState::default()
            },
            |known| ClusterState::of(known.view()),
        )
    }

    /// Like [`Admin::state`], but also returns the data of the worker `kv`. The method reads from the
    /// primaries one at a time, and keeps all data in memory.
    ///
    /// # Errors
    /// A primary doesn't respond, no snapshot is known yet, or this node doesn't host `kv`. Nothing changed.
    pub async fn export_state(self) -> Result<ClusterState> {
        let mut state = self.state();
        for partition in self.list_partitions() {
            state.kv.push(self.node.kv_data().export_partition(&partition).await?);
        }
        Ok(state)
    }

    /// Imports the data of `kv` from another cluster into this one, using ordinary writes. Each key goes to
    /// its partition in this cluster, and gets a new version. Without `overwrite`, the import first checks
    /// that none of the keys has a value here.
    ///
    /// # Errors
    /// - `overwrite` is `false`, and some keys already have a value. If the initial check finds these keys,
    ///   nothing is written. If another client writes a key during the import, that client's value is kept.
    /// - A primary doesn't respond.
    ///
    /// [`Error::changed`] returns whether anything was written. To write the rest, retry the import with
    /// `overwrite`.
    pub async fn import_state(self, state: &ClusterState, overwrite: bool) -> Result<Imported> {
        state.check()?;
        if !overwrite {
            for partition in &state.kv {
                self.node.kv_data().reject_existing(&partition.entries).await?;
            }
        }

        let mut done = Imported::default();
        for partition in &state.kv {
            let (one, failed) = match self.node.kv_data().import_entries(&partition.entries, overwrite).await
            {
                Ok(one) => (one, None),
                Err(FailedImport { done, why: reason }) => (done, Some(reason)),
            };
            done.written += one.written;
            done.overwritten += one.overwritten;
            done.changed |= one.changed;

            match failed {
                Some(reason) if done.changed => {
                    let written = done.written;
                    return Err(Error::failed(format!(
                        "{written} keys were written before this error: {reason}"
                    )));
                }
                Some(reason) => return Err(reason),
                None => {}
            }
        }

        Ok(done)
    }
}

/// Finds a partition of the users' group by its name.
#[cfg(feature = "http")]
pub(crate) fn user_partition(node: &Node, name: &str) -> Result<Partition> {
    let partition = node.admin().partition(name)?;
    debug_assert!(partition.id.group == GroupId::Users, "only users' partitions have names here");
    Ok(partition)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn octets() -> impl Strategy<Value = Octets> {
        prop_oneof![
            ".{0,12}".prop_map(|text| Octets(text.into())),
            proptest::collection::vec(any::<u8>(), 0..12).prop_map(|bytes| Octets(bytes.into())),
        ]
    }

    prop_compose! {
        fn node()(name in "[a-z]{1,4}", state in "up|lost", zone in proptest::option::of("[a-z]{1,3}"), weight in any::<u32>())
            -> NodeState
        {
            NodeState { name, state, zone, weight, services: vec!["kv".into()], address: "a:1".into() }
        }
    }

    prop_compose! {
        fn kv()(epoch in any::<u64>(), sequence in any::<u64>(), exact in any::<bool>(),
            entries in proptest::collection::vec((octets(), octets(), ".{0,8}"), 0..4)) -> KvState
        {
            let entries = entries.into_iter().map(|(key, value, content_type)| KvEntry { key, value, content_type });
            KvState { partition: "partition-0".into(), epoch, sequence, exact, entries: entries.collect() }
        }
    }

    prop_compose! {
        fn state()(version in any::<u64>(), nodes in proptest::collection::vec(node(), 0..4),
            primary in proptest::option::of("[a-z]{1,3}"), epoch in any::<u64>(),
            kv in proptest::collection::vec(kv(), 0..3)) -> ClusterState
        {
            let partition = PartitionState { id: "partition-0".into(), primary, replicas: vec!["b".into()], epoch };
            let partitions = vec![partition];
            ClusterState { format: FORMAT, cluster: "c".into(), version, nodes, partitions, kv, ..ClusterState::default() }
        }
    }

    proptest! {
        #[test]
        fn a_state_that_is_written_and_read_is_the_same(state in state()) {
            let json = serde_json::to_string(&state).unwrap();
            prop_assert_eq!(serde_json::from_str::<ClusterState>(&json).unwrap(), state);
        }
    }

    #[test]
    fn what_a_reader_does_not_know_is_ignored_and_what_is_missing_is_empty() {
        let json = r#"{"format":1,"cluster":"c","later":{"a":[1]},"nodes":[{"name":"n","later":1}],
            "kv":[{"partition":"partition-0","entries":[
                {"key":"a","value":{"hex":"ff00"},"content_type":"t","later":true}]}]}"#;
        let state: ClusterState = serde_json::from_str(json).unwrap();
        assert_eq!((&*state.cluster, state.version, &*state.nodes[0].name), ("c", 0, "n"));
        let entry = state.entries().next().unwrap();
        assert_eq!((&entry.key.0[..], &entry.value.0[..]), (&b"a"[..], &[0xff, 0][..]));
        for bad in [r#"{"hex":"f"}"#, r#"{"hex":"zz"}"#, "1"] {
            assert!(serde_json::from_str::<Octets>(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_newer_form_is_rejected() {
        let newer = ClusterState { format: FORMAT + 1, ..ClusterState::default() };
        assert_eq!(newer.check().unwrap_err().changed(), Some(false));
        assert!(ClusterState::default().check().is_ok());
    }
}
