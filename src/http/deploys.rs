//! Routes for upgrades. `upgrade` shows the data format, and switches it once all nodes run the new version.

pub(crate) mod upgrade;
