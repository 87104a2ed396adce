//! The view of a node of 0.1.1, which has no route for it.

use tumen::http::shapes::{Cluster, ClusterHealth, Health, NodeView};

use crate::commands::client::{CliError, Client};
use crate::commands::health::doctor::{not_ready_reason, violations};

/// Assembles the view from other routes. The node lists no connections, and reports a missing one only after some seconds.
pub(crate) fn view_of_older(client: &Client) -> Result<NodeView, CliError> {
    let health = client.get::<Health>("/health")?.value;
    let cluster = client.get::<Cluster>("/cluster")?.value;
    let mut view = NodeView::default();
    view.name = health.name;
    view.boot = health.boot;
    view.cluster_id = cluster.id;
    view.version = cluster.version;
    view.leader = cluster.leader;
    view.not_ready = not_ready_reason(client)?;
    view.violations = violations(client)?.violations;
    view.reasons = client.get::<ClusterHealth>("/health/cluster")?.value.reasons;
    let unreachable = view.reasons.iter().filter(|reason| reason.code == "node_unreachable");
    view.disconnected = unreachable.filter_map(|reason| reason.node.clone()).collect();
    Ok(view)
}
