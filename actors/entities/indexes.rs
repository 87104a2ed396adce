//! Indexes: rows by which entities are found. `docs/internals/indexes.md` has the rules.
//!
//! The way of a write and of its lookup:
//!
//! 1. After a handler, `changes` compares the values of the former and the next state. The rows join the handler's log entry.
//! 2. A lookup reaches `upkeep`, which admits it only if the index is complete and its rows have this program's meaning.
//! 3. `index` reads the rows from the partition's table.
//!
//! A new primary may run another program than the one that wrote the rows:
//!
//! 1. `upkeep/opening` decides which stored indexes stay.
//! 2. `sample` chooses a few rows and entities, and `comparison` compares them with this program's function.
//! 3. After a difference, `upkeep/maintained` builds the index again, in the `rounds` of a few entities each.

pub(crate) mod changes;
pub(crate) mod comparison;
pub(crate) mod index;
pub(crate) mod rounds;
pub(crate) mod sample;
pub(crate) mod upkeep;
