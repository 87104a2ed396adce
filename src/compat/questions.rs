//! The keywords with which one node sends a [`PeerQuery`] to another.
//!
//! All queries use the service for loads, which each version has. A node responds to an unknown keyword with its load.

use tumen_actors::transport::Service;

use crate::node::membership::peer_query::PeerQuery;

/// The service that handles these queries.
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
