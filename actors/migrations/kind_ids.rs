//! Reads the data directory of a version before 0.1.2.

use tumen_core::cluster::deploys::kinds::KindIdTable;
use tumen_core::cluster::membership::member::workers_of;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::Kind;

use crate::replication::store::offline::{StoredNode, VALUES_KIND};

impl StoredNode {
    /// Guesses the table of kind ids. Versions before 0.1.2 stored neither that table nor which workers were
    /// replicated.
    pub(crate) fn guess_kind_ids(&mut self, snapshot: &Snapshot) -> KindIdTable {
        let workers = snapshot.members.iter().flat_map(|member| workers_of(&member.info));
        let kind_ids = KindIdTable::new(workers.filter_map(|name| Kind::new(name).ok()));
        if kind_ids.workers().iter().any(|kind| kind.as_str() != VALUES_KIND) {
            self.missing.push((
                None,
                format!(
                    "the names of its kinds: the data is right only if all of {kind_ids} were replicated"
                ),
            ));
        }
        kind_ids
    }
}
