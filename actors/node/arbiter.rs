//! Follows the arbiter: an external tie-breaker that lets a survivor take over without a majority.
//!
//! In a takeover, `arbitration` reads the arbiter's `record`, finds that nobody renews it, and claims it. It then
//! restores the children from the `cluster_copy`. `outage` distinguishes an unreachable arbiter from a lost majority.
//! `consent` keeps an isolated leader from continuing alone.
//!
//! The node that renews the record also writes the copy, based on its own name table. It uses a separate task and
//! separate connections for the copy, so a large copy doesn't delay a renewal. In `strong` without disks, a change is
//! acknowledged only once the copy has it (A24). After a takeover, a directory that is empty or outdated doesn't serve
//! until it has loaded the copy.
//!
//! `actors/node/arbiter/cluster_copy/text.rs` splits the copy into a *head* and several *parts*. Every write goes
//! through `Places::overwrite`, and must state its reason there. The head normally contains up to 1 KiB of the latest
//! changes. It contains the whole copy in these cases:
//!
//! - The copy is smaller than 2 KiB.
//! - The store doesn't accept parts.
//! - The node is stopping.
//! - A takeover happened within the last two windows. The *window* is the time for which one renewal of the record is
//!   valid.

pub(crate) mod arbitration;
pub(crate) mod cluster_copy;
pub(crate) mod consent;
pub(crate) mod outage;
pub(crate) mod record;
