//! The settings that a backup records, so that a restore can name those that differ.

use std::collections::BTreeMap;

use crate::node::Node;

/// Returns the settings of this node's cluster, by name.
pub(super) fn of(node: &Node) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    for (name, value) in crate::http::configuration::settings::values(node) {
        settings.insert(name.to_owned(), value);
    }
    settings.insert("idempotency_retention".to_owned(), format!("{:?}", node.config().idempotency_retention));

    let limits = node.admin().limits();
    for limit in limits.limits {
        let per_tenant =
            limit.per_tenant.map(|count| format!(", {count} for each tenant")).unwrap_or_default();
        settings.insert(format!("limit {}", limit.name), format!("{}{per_tenant}", limit.concurrent));
    }
    let shedding = match (limits.shedding, limits.shedding_off_for.join(", ")) {
        (false, _) => "off".to_owned(),
        (true, kinds) if kinds.is_empty() => "on".to_owned(),
        (true, kinds) => format!("off for {kinds}"),
    };
    settings.insert("shedding".to_owned(), shedding);
    settings
}
