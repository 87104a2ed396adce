//! Commands for upgrades. `upgrade` switches the data format once all nodes run the new version.

pub(crate) mod upgrade;
