//! Routes for the registry. `names` lists the registered names, `name_events` streams their changes, and `meta` reads and writes the
//! cluster-wide metadata.

pub(crate) mod meta;
pub(crate) mod name_events;
pub(crate) mod names;
