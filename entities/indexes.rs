//! Indexes: rows by which entities are found. `docs/internals/indexes.md` has the rules.
//!
//! A write, and a later lookup, go through these steps:
//!
//! 1. After a handler, `changes` compares the indexed values of the previous and the new state. The changed rows go
//!    into the handler's log entry.
//! 2. A lookup reaches `maintenance`, which admits it only if the index is complete and its rows match this program's index
//!    function.
//! 3. `per_node/index_rows` reads the rows from the partition's table. Most lookups skip step 2, because `maintenance` has
//!    published the index in `per_node/open_indexes`.
//!
//! A new primary may run another program than the one that wrote the rows:
//!
//! 1. `upkeep/opening` decides which stored indexes stay.
//! 2. `sample` chooses a few rows and entities, and `comparison` compares them with this program's function.
//! 3. If they differ, `upkeep/maintained` rebuilds the index in `rounds` of a few entities each.

pub(crate) mod changes;
pub(crate) mod comparison;
pub(crate) mod index;
pub(crate) mod maintenance;
pub(crate) mod rounds;
pub(crate) mod sample;
