//! Follows the cluster's [lease setting](tumen_core::cluster::consensus::lease::Setting).

use tumen_core::cluster::placement::snapshot::Snapshot;

use crate::node::parts::NodeParts;

/// Handles a snapshot before it counts as applied.
pub(crate) fn handle_snapshot(parts: &NodeParts, previous: Option<&Snapshot>, snapshot: &Snapshot) {
    let known = &parts.identity.lease;
    let before = known.setting();
    known.handle_snapshot(snapshot);
    let setting = known.setting();
    parts.transport.set_lease(setting.length);
    if previous.is_some() && setting.length != before.length {
        tracing::info!(
            from_ms = before.length.as_millis() as u64,
            to_ms = setting.length.as_millis() as u64,
            origin = setting.origin.name(),
            "lease changed"
        );
    }
}
