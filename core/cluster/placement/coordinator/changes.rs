//! What else changes with a snapshot: accepted losses, settings, the lease, the version and the ids of kinds.

pub(super) mod kinds;
pub(super) mod lease_change;
pub(super) mod losses;
pub(super) mod setting_change;
pub(super) mod version_raise;
