//! The words in which one node asks another a [`Question`].
//!
//! All questions use the service for loads, which each release has. A node answers words that it doesn't know with its load.

use tumen_actors::transport::Service;

use crate::node::membership::peer_query::Question;

/// The service that answers questions.
pub(crate) const SERVICE: Service = Service::Load;

/// The first match counts, so longer words precede their beginnings. The question for the load has none.
const WORDS: [(Question, &str); 15] = [
    (Question::Ping, "ping"),
    (Question::Work, "work"),
    (Question::Margin, "margin "),
    (Question::Singletons, "singletons"),
    (Question::View, "view"),
    (Question::RemoveSetAside, "set-aside remove "),
    (Question::ReadSetAside, "set-aside restore "),
    (Question::ListSetAside, "set-aside"),
    (Question::BeginPurge { has_all_keys: true }, "purge begin with all keys"),
    (Question::BeginPurge { has_all_keys: false }, "purge begin"),
    (Question::LastPurge, "purge"),
    (Question::Find, "find "),
    (Question::Top, "top "),
    (Question::Tree, "tree "),
    (Question::Restart, "restart "),
];

/// Returns the bytes of a question and its argument.
pub(crate) fn encode(question: Question, argument: &[u8]) -> Vec<u8> {
    let words = WORDS.iter().find(|(it, _)| *it == question).map_or("", |(_, words)| words);
    [words.as_bytes(), argument].concat()
}

/// Returns the question in these bytes, and its argument.
pub(crate) fn decode(bytes: &[u8]) -> (Question, &[u8]) {
    let known = WORDS.iter().find_map(|(it, words)| Some((*it, bytes.strip_prefix(words.as_bytes())?)));
    known.unwrap_or((Question::Load, &[]))
}
