//! Features: abilities that earlier versions lack. They let old and new nodes work in one cluster during an upgrade.
//!
//! A node lists its features among the services of its [`NodeInfo`], where version 0.1.0 ignores them. Data that an
//! older node could not read is written only once every member of the committed snapshot has the feature.

use crate::cluster::member::NodeInfo;
use crate::cluster::snapshot::Snapshot;

/// First character of a service that is a feature. No name of a worker or a child may contain it.
pub(super) const PREFIX: char = '+';

/// One ability that a cluster may rely on once all its members have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Feature {
    /// The node reads users' state, changes and messages that are encoded with field names.
    NamedFields,
    /// The node reports what its replicas hold before a cluster is recovered from one node.
    Recovery,
    /// The node changes settings of a running cluster as leader, and applies a snapshot that changes them.
    ClusterSettings,
    /// The node reads committed requests of an operator about a node: its weight, and a drain with its number of moves.
    NodeOrders,
    /// The node reads calls that carry their call chain.
    CallChains,
    /// The node accepts the control lane's messages on a connection of their own.
    ControlBypass,
    /// The node reads state snapshots that are compressed as an LZ4 frame.
    StateFrames,
    /// The node reports its replicas that lag, and the progress of the copies that it sends.
    CatchUp,
    /// The node takes the numbers of kinds from its cluster, reads kinds by name, and keeps the data of kinds that it lacks.
    KindNames,
    /// The node reads calls whose idempotency key has a note.
    KeyNotes,
    /// The node runs nothing while a restore is unfinished.
    RestorePause,
    /// The node knows message types by their movable and exact ids.
    MovableIds,
    /// The node reads [format 3](super::format::Format::Tables). That is written once [`Snapshot::has_tables`] is true.
    Tables,
    /// The node relays between two others, and accepts relayed sessions.
    Relays,
    /// The node receives a table as a stream of rows, and hashes tables row by row.
    TableFiles,
    /// The node sets replicas aside instead of deleting them, repairs damaged ranges, and keeps the floor of write quorums.
    Repairs,
    /// The node supervises users' code by its kind's policy, reports troubled actors, and knows callers.
    Supervision,
    /// The node knows trees of children, durable schedules and effects, and reports its supervision tree.
    Trees,
    /// The node takes the lease from snapshots, and reports its last contact with a leader when it votes.
    LeaseSetting,
    /// The node stores the attempts of effects, and obeys their cancellations and holds.
    EffectControl,
    /// The node knows saved state, named arguments and declarations, and ends its children when their directory loses data.
    Singletons,
    /// The node reads casts to workers in batches, and heartbeats in rounds.
    Batches,
    /// The node knows silent members, and expects the name directories on the voters.
    Grace,
    /// The node names an index by its address, and takes samples of indexes.
    IndexSamples,
    /// The node reads casts to a plain worker in runs.
    CastRuns,
    /// The node knows labels and sets of shards.
    Shards,
}

impl Feature {
    /// Every feature of this build.
    pub const ALL: [Self; 26] = [
        Self::NamedFields,
        Self::Recovery,
        Self::ClusterSettings,
        Self::NodeOrders,
        Self::CallChains,
        Self::ControlBypass,
        Self::StateFrames,
        Self::CatchUp,
        Self::KindNames,
        Self::KeyNotes,
        Self::RestorePause,
        Self::MovableIds,
        Self::Tables,
        Self::Relays,
        Self::TableFiles,
        Self::Repairs,
        Self::Supervision,
        Self::Trees,
        Self::LeaseSetting,
        Self::Singletons,
        Self::EffectControl,
        Self::Batches,
        Self::Grace,
        Self::IndexSamples,
        Self::CastRuns,
        Self::Shards,
    ];

    /// The feature's name on the wire. It never changes.
    const fn name(self) -> &'static str {
        match self {
            Self::NamedFields => "named-fields",
            Self::Recovery => "recovery",
            Self::ClusterSettings => "cluster-settings",
            Self::NodeOrders => "node-orders",
            Self::CallChains => "call-chains",
            Self::ControlBypass => "control-bypass",
            Self::StateFrames => "state-frames",
            Self::CatchUp => "catch-up",
            Self::KindNames => "kind-names",
            Self::KeyNotes => "key-notes",
            Self::RestorePause => "restore-pause",
            Self::MovableIds => "movable-ids",
            Self::Tables => "tables",
            Self::Relays => "relays",
            Self::TableFiles => "table-files",
            Self::Repairs => "repairs",
            Self::Supervision => "supervision",
            Self::Trees => "trees",
            Self::LeaseSetting => "lease-setting",
            Self::Singletons => "singletons",
            Self::EffectControl => "effect-control",
            Self::Batches => "batches",
            Self::Grace => "grace",
            Self::IndexSamples => "index-samples",
            Self::CastRuns => "cast-runs",
            Self::Shards => "shards",
        }
    }

    /// The service entry that announces the feature.
    pub fn service(self) -> String {
        format!("{PREFIX}{}", self.name())
    }
}

impl NodeInfo {
    /// Returns whether the node has this feature.
    pub fn has(&self, feature: Feature) -> bool {
        let named = |service: &String| service.strip_prefix(PREFIX) == Some(feature.name());
        self.services.iter().any(named)
    }

    /// The worker kinds that the node hosts: its services without features and marks.
    pub fn hosted(&self) -> impl Iterator<Item = &String> {
        self.services.iter().filter(|service| !service.starts_with(PREFIX))
    }
}

impl Snapshot {
    /// Returns whether every member has this feature. Only then may data be written that relies on it.
    pub fn all_have(&self, feature: Feature) -> bool {
        self.members.iter().all(|member| member.info.has(feature))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::release::Release;
    use crate::ids::{Boot, NodeBoot, NodeName};

    fn node(services: &[&str]) -> NodeInfo {
        NodeInfo {
            id: NodeBoot::new(NodeName::new("a").unwrap(), Boot::ZERO),
            address: "a:1".into(),
            http: None,
            zone: None,
            weight: 1,
            services: services.iter().map(|service| (*service).to_owned()).collect(),
            protocol: 1,
        }
    }

    #[test]
    fn features_tell_the_release() {
        let services = Feature::ALL.map(Feature::service);
        for count in 0..=services.len() {
            let expected = match count {
                0..7 => Release::V0_1_0,
                7..15 => Release::V0_1_1,
                15..19 => Release::V0_1_2,
                _ => Release::V0_1_6,
            };
            assert_eq!(NodeInfo { services: services[..count].to_vec(), ..node(&[]) }.release(), expected);
        }
    }

    #[test]
    fn a_node_of_0_1_0_has_no_feature_and_features_are_not_hosted() {
        let plain: Vec<&str> = Feature::ALL.iter().map(|feature| feature.name()).collect();
        let marked: Vec<String> = Feature::ALL.iter().map(|feature| feature.service()).collect();
        let old = node(&[&["kv"], &plain[..]].concat());
        let new = node(&marked.iter().map(String::as_str).chain(["kv"]).collect::<Vec<_>>());
        for feature in Feature::ALL {
            assert!(!old.has(feature));
            assert!(new.has(feature));
            assert!(NodeName::new(&feature.service()).is_err(), "no worker can be called so");
        }
        assert_eq!(new.hosted().collect::<Vec<_>>(), ["kv"]);
    }
}
