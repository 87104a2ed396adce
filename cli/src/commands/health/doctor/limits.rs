//! Findings about concurrency limits: a declared one that is full, and a method that needs one.

use tumen::limits::TopLimit;
use tumen::supervision::{ClusterTop, Trouble};

use super::Finding;
use crate::commands::client::Client;
use crate::commands::health::top::printable;

const DECLARE: &str = "The actor's handlers are probably waiting for a pool. Declare a limit with the size of that \
    pool (`Builder::limit`), and apply it to the method with #[limit]. If the service is only \
    slow, give the method a longer deadline.";
const RESIZE: &str = "`tumen top` shows the limit's heaviest tenants. If the protected resource has spare capacity, \
    raise the limit, as in `tumen limits resize NAME 40`. If permits are free, one tenant has used \
    up its share: add `--per-tenant`. Otherwise send less, or make the handlers faster.";

/// Lists the limits that shed calls, if an overload persists.
pub(super) fn findings(client: &Client, found: &[Finding]) -> Vec<Finding> {
    if !found.iter().any(|finding| finding.code == Trouble::Overloaded.code()) {
        return Vec::new();
    }
    let Ok(top) = client.get::<ClusterTop>("/cluster/top?sort=refused") else { return Vec::new() };
    top.value.limits.iter().filter(|limit| limit.refused_per_second > 0.0).map(finding).collect()
}

fn finding(limit: &TopLimit) -> Finding {
    let TopLimit { node, refused_per_second, .. } = limit;
    let name = printable(&limit.name);
    let finding = match &limit.last_resort_for {
        Some(kind) => {
            let what = format!(
                "Calls to {name} (kind {kind}) kept timing out, so {node} limits them as a last resort."
            );
            Finding::new("limit_missing", what, DECLARE)
        }
        None => {
            let what =
                format!("The limit {name} rejects {refused_per_second:.1} calls per second on {node}.");
            Finding::new("limit_full", what, RESIZE)
        }
    };
    finding.about(node.as_str())
}
