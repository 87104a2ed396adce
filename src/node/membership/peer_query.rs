//! The queries that one node sends to another, for an operator or for a lookup in an index.

/// A request to the [`PeerQueryHandler`](super::peer_query_handler::PeerQueryHandler) of a node. Each has its words in `compat::questions`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerQuery {
    /// Its load.
    Load,
    /// Its wall clock, in milliseconds since 1970. The answer of an older node is empty. It also measures the round trip.
    Ping,
    /// The work of its actors, for placement by load.
    Work,
    /// The margin, from the leader. The argument is the query as JSON.
    Margin,
    /// Its declarations.
    Singletons,
    /// Its view of the cluster.
    View,
    /// The data that the node has quarantined.
    ListSetAside,
    /// Removes the entry that the argument names.
    RemoveSetAside,
    /// The piece of an entry that the argument names, for a restore.
    ReadSetAside,
    /// Begins a purge.
    BeginPurge { has_all_keys: bool },
    /// The report of its last purge.
    LastPurge,
    /// The rows of an index that the argument selects.
    Find,
    /// Its busiest actors, keys and methods. The argument is the query as JSON.
    Top,
    /// Its supervision tree. The argument is the query as JSON.
    Tree,
    /// Restarts an actor. The argument is its id as JSON.
    Restart,
    /// Deletes the data of a removed worker in the partitions that it serves. The argument is the worker's kind.
    DeleteWorker,
}
