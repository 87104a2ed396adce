//! The queries that one node sends to another, for an operator or for a lookup in an index.

use tumen_actors::transport::Service;

/// A request to the [`PeerQueryHandler`](super::peer_query_handler::PeerQueryHandler) of a node. Each is sent as its keyword in [`WORDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerQuery {
    /// Its load.
    Load,
    /// Its wall clock, in milliseconds since 1970.   It also measures the round trip.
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

/// The service that handles these queries. A node responds to an unknown keyword with its load.
pub(crate) const SERVICE: Service = Service::Load;

/// The first match counts, so longer words precede their beginnings. The question for the load has none.
const WORDS: [(PeerQuery, &str); 16] = [
    (PeerQuery::Ping, "ping"),
    (PeerQuery::Work, "work"),
    (PeerQuery::Margin, "margin "),
    (PeerQuery::Singletons, "singletons"),
    (PeerQuery::View, "view"),
    (PeerQuery::RemoveSetAside, "set-aside remove "),
    (PeerQuery::ReadSetAside, "set-aside restore "),
    (PeerQuery::ListSetAside, "set-aside"),
    (PeerQuery::BeginPurge { has_all_keys: true }, "purge begin with all keys"),
    (PeerQuery::BeginPurge { has_all_keys: false }, "purge begin"),
    (PeerQuery::LastPurge, "purge"),
    (PeerQuery::Find, "find "),
    (PeerQuery::Top, "top "),
    (PeerQuery::Tree, "tree "),
    (PeerQuery::Restart, "restart "),
    (PeerQuery::DeleteWorker, "delete-worker "),
];

/// Returns the bytes of a question and its argument.
pub(crate) fn encode(question: PeerQuery, argument: &[u8]) -> Vec<u8> {
    let words = WORDS.iter().find(|(it, _)| *it == question).map_or("", |(_, words)| words);
    [words.as_bytes(), argument].concat()
}

/// Returns the question in these bytes, and its argument.
pub(crate) fn decode(bytes: &[u8]) -> (PeerQuery, &[u8]) {
    let known = WORDS.iter().find_map(|(it, words)| Some((*it, bytes.strip_prefix(words.as_bytes())?)));
    known.unwrap_or((PeerQuery::Load, &[]))
}
