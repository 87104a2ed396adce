//! Projections: ordered effects whose body is a cursor into an entity's stored events.
//!
//! An event reaches a read model in these steps:
//!
//! 1. `writes` sees that a handler has emitted events. If the entity has no cursor, a new cursor is added to the
//!    handler's log entry.
//! 2. The cursor is an effect, so `effects` begins an attempt when a permit is free.
//! 3. `reader` reads the events after the cursor for that attempt. Until then, it keeps them from being trimmed.
//! 4. After a success, `cursors` advances the cursor, or removes it if nothing is left to read.
//!
//! A new projection, or a new version of one, has to *start over* with every entity. An entity with which it has yet to
//! start over is called *owed*. `rebuild` gives cursors to the owed entities, in *rounds* of a few at a time. An owed
//! entity that is written gets its cursor immediately.

pub(crate) mod cursors;
pub(crate) mod reader;
pub(crate) mod rebuild;
pub(crate) mod writes;
