//! Follows the arbiter: an external tie-breaker that lets a survivor take over without a majority.
//!
//! In a takeover, `arbitration` reads the arbiter's `record`, finds that nobody renews it, and claims it. It then
//! restores the children from the `cluster_copy`. `outage` distinguishes an unreachable arbiter from a lost majority.
//! `consent` keeps an isolated leader from continuing alone.

pub(crate) mod arbitration;
pub(crate) mod cluster_copy;
pub(crate) mod consent;
pub(crate) mod outage;
pub(crate) mod record;
