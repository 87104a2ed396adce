//! Sent messages: durable messages between entities, which are delivered through an outbox.
//! [`tumen_core::entities::messages`] defines their stored form.
//!
//! A message from one entity to another goes through these steps:
//!
//! 1. The sender's handler adds it to `scope/outgoing`. `store` logs it with the handler's state, and keeps it in memory.
//! 2. If the message has a delay, `store` moves it to the outbox when it is due. `delayed` counts, lists and drops
//!    delayed messages.
//! 3. `quorum_waits` withholds the message until a write quorum has its entry, so that no failover can undo the send.
//! 4. `outbox` sends it to the receiver's partition in a batch, and deletes it after the receipt.
//! 5. There, `inbox` drops duplicates, logs the other messages, and sends the receipt.
//! 6. `host/messages` runs the receiver's handler, whose log entry also deletes the message.
//! 7. After a failure, `retries` decides whether to retry the message, return it to the sender, or make it a dead
//!    letter.
//! 8. `dead_letters` lists dead letters for an operator, whose commands `host/orders` carries out.
//!    `diverged` reports those whose retry has made other calls.

pub(crate) mod dead_letters;
pub(crate) mod delayed;
pub(crate) mod diverged;
pub(crate) mod inbox;
pub(crate) mod outbox;
pub(crate) mod owners;
pub(crate) mod quorum_waits;
pub(crate) mod retries;
pub(crate) mod store;
