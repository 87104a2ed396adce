//! Finds the kinds whose state a backup can contain.

use std::collections::BTreeMap;

use tumen_actors::calls::Kinds;
use tumen_core::Kind;
use tumen_core::sorting::CollectOrdered;

use crate::message::backup::read_id;

/// Returns the replicated kinds by name. The value is `true` if the kind can be backed up.
pub(crate) fn replicated_kinds(kinds: &Kinds) -> BTreeMap<Kind, bool> {
    let replicated = kinds.iter().filter(|worker_kind| worker_kind.is_replicated());
    replicated
        .map(|worker_kind| {
            let id = read_id(worker_kind.name.as_str());
            let has_parts = worker_kind.messages.iter().any(|(handled, _)| *handled == id);
            (worker_kind.name.clone(), has_parts || worker_kind.runs_entities())
        })
        .collect_map()
}
