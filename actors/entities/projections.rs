//! Projections: ordered effects whose body is a cursor into an entity's stored events.
//!
//! The way of an event to a read model:
//!
//! 1. `writes` sees that a handler has emitted events. If the entity has no cursor, one joins the handler's log entry.
//! 2. The cursor is an effect, so `effects` begins an attempt when a permit is free.
//! 3. `reader` reads the events behind the cursor for that attempt. Until then, it keeps them from being trimmed.
//! 4. After a success, `cursors` advances the cursor, or ends it if nothing is left.
//!
//! A new projection, or a higher version, owes all entities a start. `rebuild` gives them cursors, a few at a time, and a
//! write gives its entity one at once.

pub(crate) mod cursors;
pub(crate) mod reader;
pub(crate) mod rebuild;
pub(crate) mod writes;
