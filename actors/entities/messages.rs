//! Sent messages. The code calls a stored one a *letter*, and [`tumen_core::entities::messages`] has its forms.
//!
//! The way of a message from one entity to another:
//!
//! 1. The sender's handler adds it to `scope/outgoing`. `store` logs it with the handler's state, and keeps it in memory.
//! 2. If it has a delay, `store` moves it on when it is due. `delayed` counts, lists and drops such letters.
//! 3. `quorum_waits` holds it back until a write quorum has the entry, so that no failover can undo its sending.
//! 4. `outbox` sends it to the receiver's partition in a batch, and deletes it after the receipt.
//! 5. There, `inbox` drops repetitions, logs the rest, and sends the receipt.
//! 6. `host/messages` runs the receiver's handler, whose log entry also deletes the letter.
//! 7. After a failure, `retries` decides: another try, back to the sender, or a dead letter.
//! 8. `dead_letters` lists those for an operator, whose orders `host/orders` carries out.

pub(crate) mod dead_letters;
pub(crate) mod delayed;
pub(crate) mod inbox;
pub(crate) mod outbox;
pub(crate) mod quorum_waits;
pub(crate) mod retries;
pub(crate) mod store;
