//! Commands for upgrades. `upgrade` switches the data format once all nodes run the new version.
//! `kinds` deletes the data of a kind that a deploy has removed.

pub(crate) mod kinds;
#[cfg(test)]
mod released_lines;
pub(crate) mod upgrade;
