//! Routes for sent messages, effects and projections. `backlog` lists the work that is waiting or failing, and retries or drops it.

pub(crate) mod backlog;
