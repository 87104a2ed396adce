//! Reads the data directory of a version before 0.1.2.

use tumen_core::cluster::deploys::kinds::Numbering;
use tumen_core::cluster::membership::member::workers_of;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::ids::Kind;

use crate::replication::store::offline::{StoredNode, VALUES_KIND};

impl StoredNode {
    /// Guesses the table of kind ids. Versions before 0.1.2 stored neither that table nor which workers were
    /// replicated.
    pub(crate) fn guess_numbering(&mut self, snapshot: &Snapshot) -> Numbering {
        let workers = snapshot.members.iter().flat_map(|member| workers_of(&member.info));
        let numbering = Numbering::new(workers.filter_map(|name| Kind::new(name).ok()));
        if numbering.workers().iter().any(|kind| kind.as_str() != VALUES_KIND) {
            self.missing.push((
                None,
                format!(
                    "the names of its kinds: the data is right only if all of {numbering} were replicated"
                ),
            ));
        }
        numbering
    }
}
