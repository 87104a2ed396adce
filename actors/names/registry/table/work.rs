//! Finds the singletons, jobs and sets that builders have declared, and those of them that have state.

use std::collections::BTreeSet;

use tumen_core::cluster::deploys::stored_names::WorkHistory;
use tumen_core::names::children::shards;
use tumen_core::names::{Name, directories, directory_of};

use super::NameTable;

impl NameTable {
    /// Returns the history of the names that have records in the directories, and of the names in `had`.
    pub(crate) fn work_history(&self, mut had: BTreeSet<String>) -> WorkHistory {
        had.extend(self.jobs().into_iter().map(|job| job.name));
        for directory in directories() {
            had.extend(self.declarations(directory).iter().map(|it| it.name.to_string()));
            for (key, meta) in self.meta_under(directory, shards::KEY_PREFIX) {
                had.extend(shards::Record::decode(&key, &meta.value).map(|set| set.name.to_string()));
            }
        }

        let has_state = |name: &Name| {
            let has_key_under = |prefix: &String| !self.meta_under(directory_of(name), prefix).is_empty();
            // A renamed singleton has passed its state on.
            self.later_names(name).is_empty() && (self.has_state(name) || self.has_state_below(name))
                || shards::state_prefixes(name).iter().any(has_key_under)
        };
        let stored = had.iter().filter(|name| Name::new(name.as_str()).is_ok_and(|name| has_state(&name)));
        WorkHistory { stored: stored.cloned().collect(), had }
    }
}
