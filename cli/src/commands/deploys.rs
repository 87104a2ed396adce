//! Commands for upgrades. `upgrade` switches the data format once all nodes run the new version.

#[cfg(test)]
mod released_lines;
pub(crate) mod upgrade;
