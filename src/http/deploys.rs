//! Routes for upgrades. `upgrade` shows the data format, and switches it once all nodes run the new version.
//! `kinds` deletes the data of a kind that a deploy has removed.

pub(crate) mod kinds;
pub(crate) mod upgrade;
