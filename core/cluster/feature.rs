//! Features: abilities that earlier versions don't have. They let old and new nodes work in one cluster during an
//! upgrade.
//!
//! A node announces its features, and older nodes ignore those that they don't know. Data that an older node could not
//! read is written only once every member of the committed snapshot has the feature.

use crate::cluster::placement::snapshot::Snapshot;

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
    /// The node reports its lagging replicas, and the progress of the transfers that it sends.
    CatchUp,
    /// The node takes the ids of kinds from its cluster, reads kinds by name, and keeps the data of kinds that it
    /// doesn't have.
    KindNames,
    /// The node reads calls whose idempotency key has a note.
    KeyNotes,
    /// The node runs nothing while a restore is unfinished.
    RestorePause,
    /// The node knows message types by their movable and exact ids.
    MovableIds,
    /// The node reads [format 3](super::deploys::format::Format::Tables). That is written once [`Snapshot::has_tables`] is true.
    Tables,
    /// The node relays between two others, and accepts relayed sessions.
    Relays,
    /// The node receives a table as a stream of rows, and hashes tables row by row.
    TableFiles,
    /// The node quarantines replicas instead of deleting them, repairs damaged ranges, and obeys the minimum write
    /// quorum.
    Repairs,
    /// The node supervises users' code by its kind's policy, reports unhealthy actors, and knows caller nodes.
    Supervision,
    /// The node knows trees of children, durable schedules and effects, and reports its supervision tree.
    Trees,
    /// The node takes the lease from snapshots, and reports its last contact with a leader when it votes.
    LeaseSetting,
    /// The node stores the attempts of effects, and obeys their cancellations and pauses.
    EffectControl,
    /// The node knows saved state, named arguments and declarations, and stops its children when their directory loses
    /// data.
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
    /// The node keeps the saved state of children whose owner is suspended.
    KeptState,
    /// The node reads an arbiter's copy that is stored in parts.
    CopyParts,
    /// The node moves its children when it leaves, and its directories accept the commands of movers.
    Mover,
    /// The node moves a child between two handlers if a mover offers that, fetches large handovers, and reads requests for
    /// optional releases.
    OptionalMoves,
    /// The node reads calls that carry their id, and reports of dropped calls.
    CallIds,
    /// The node takes reports and events from the attempt of an effect that runs on another node.
    DetachedAttempts,
    /// The node reads messages of topics that carry their publisher's trace.
    TopicTraces,
    /// The node knows sets of shards with another mapping of keys.
    ShardMappings,
    /// The node sends and reads streamed replies.
    Streams,
    /// The node reads failures and the headers of calls as [tagged fields](crate::fields).
    TaggedFields,
    /// The node reads the times at which the requests of a data lane were made.
    RequestTimes,
    /// The node's directories read the report of a child that has exited because tumen rejected one of its requests.
    RefusedEnds,
    /// The node reports its busiest actors, keys and methods.
    Top,
    /// The node reads the entries of rooms.
    Presence,
    /// The node reports the work of its actors, and obeys [pins](super::placement::pins).
    Pins,
    /// The node parks [waits](crate::entities::watches::waits) for events and queries, and reports their results on
    /// subscriptions.
    Waits,
    /// The node keeps the unread events of [projections](crate::entities::projections).
    Projections,
    /// The node takes part in a [consistent snapshot](crate::backup) of all data, restores idempotency keys, reads the
    /// ids of durable messages, and obeys a pause of all work.
    Cuts,
    /// The node derives the ids of effects from the parameters of messages, and obeys the
    /// [floor of numbers](super::configuration::FLOOR_KEY).
    SafeRestores,
    /// The node knows the records of [jobs](crate::names::children::jobs), and obeys their pauses.
    Jobs,
    /// The node gives every durable message an id, and takes the steps that restore [one
    /// entity](crate::entities::backup::one_entity).
    LetterIdentities,
}

impl Feature {
    /// Every feature of this build.
    pub const ALL: [Self; 47] = [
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
        Self::KeptState,
        Self::CopyParts,
        Self::Mover,
        Self::OptionalMoves,
        Self::CallIds,
        Self::DetachedAttempts,
        Self::TopicTraces,
        Self::ShardMappings,
        Self::Streams,
        Self::TaggedFields,
        Self::RequestTimes,
        Self::RefusedEnds,
        Self::Top,
        Self::Presence,
        Self::Pins,
        Self::Waits,
        Self::Projections,
        Self::Cuts,
        Self::SafeRestores,
        Self::Jobs,
        Self::LetterIdentities,
    ];
}

impl Snapshot {
    /// Returns whether every member supports this feature. Data that relies on the feature may be written
    /// only then.
    pub fn all_have(&self, feature: Feature) -> bool {
        self.members.iter().all(|member| member.info.has(feature))
    }
}
