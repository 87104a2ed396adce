//! The restarts and the last error of single actors. They outlive an instance.

use tumen_core::SortedMap;
use tumen_core::supervision::ActorName;

/// At least this many of the most recently failed actors are remembered, and at most twice as many.
const ACTORS_MAX: usize = 2048;

#[derive(Clone, Default)]
pub(super) struct History {
    recent: SortedMap<ActorName, Past>,
    older: SortedMap<ActorName, Past>,
}

#[derive(Clone, Default)]
pub(super) struct Past {
    pub(super) restarts: u64,
    pub(super) last_error: Option<String>,
}

impl History {
    pub(super) fn entry(&mut self, actor: &ActorName) -> &mut Past {
        let past = self.recent.remove(actor).or_else(|| self.older.remove(actor)).unwrap_or_default();
        if self.recent.len() >= ACTORS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.entry(actor.clone()).or_insert(past)
    }

    pub(super) fn remove(&mut self, actor: &ActorName) {
        self.recent.remove(actor);
        self.older.remove(actor);
    }

    pub(super) fn get(&self, actor: &ActorName) -> Option<&Past> {
        self.recent.get(actor).or_else(|| self.older.get(actor))
    }
}
