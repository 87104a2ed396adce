//! `GET /health/cluster`, `/health/nodes`, `/health/partitions`: the result of this node's last health check.
//! `GET /cluster/views`: the results of other nodes too.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use tumen_core::GroupId;
use tumen_core::cluster::backup::restore::Note;
use tumen_core::cluster::health::{About, Assessment, NodeHealth, PartitionHealth, Status};
use tumen_core::cluster::membership::local_view::LocalView;
use tumen_core::cluster::placement::snapshot::Snapshot;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::shapes;
use crate::node::health::cluster_health::{reason_shape, two_clusters};
use crate::node::workers::partition::partition_name;

pub(crate) async fn cluster(State(app): State<AppState>) -> Json<shapes::ClusterHealth> {
    let (health, ago) = app.node.cluster().last_health();
    let snapshot = app.node.snapshot();
    let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let interval_ms = millis(app.node.runtime().health().interval());
    let mut shape = cluster_shape(snapshot.as_deref(), &health, millis(ago), interval_ms);
    if let Some(reason) = two_clusters(app.node.runtime(), &app.node.config().cluster) {
        shape.status = shape.status.max(reason.status);
        // This reason comes first, because it is the most urgent one.
        shape.reasons.insert(0, reason);
    }
    if app.node.restores().note(Note::WorkHeld).is_some() {
        shape.reasons.push(work_held());
    }
    Json(shape)
}

/// A pause is no fault, so it leaves the status as it is. But a restored cluster must not look as if it were in service.
fn work_held() -> shapes::HealthReason {
    let message = "schedules, timers, tasks and effects are held until `tumen effects release`; calls, sent messages and children \
        still run";
    shapes::HealthReason {
        code: "effects_held".into(),
        status: Status::Healthy,
        message: message.into(),
        node: None,
        partition: None,
        numbers: std::collections::BTreeMap::new(),
    }
}

pub(crate) async fn views(State(app): State<AppState>) -> Json<shapes::NodeViews> {
    Json(shapes::NodeViews { views: app.node.views().all().await })
}

pub(crate) async fn nodes(State(app): State<AppState>) -> Json<shapes::NodesHealth> {
    let health = app.node.health();
    let known = app.node.cluster().view();
    let view = known.as_ref().map(|known| known.view());
    let nodes: Vec<_> = health.nodes.iter().map(|node| node_shape(view, node)).collect();
    let status = nodes.iter().map(|node| node.status).max().unwrap_or_default();
    Json(shapes::NodesHealth { status, count: nodes.len(), nodes })
}

pub(crate) async fn partitions(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<shapes::PartitionsHealth>, ErrorResponse> {
    let query: shapes::PartitionsQuery = query::fields(&uri)?;
    let health = app.node.health();
    let snapshot = app.node.snapshot();
    let wanted = |one: &&PartitionHealth| !query.lost || one.status() == Status::Critical;
    let partitions: Vec<_> = (health.partitions_of(query.group).filter(wanted))
        .map(|one| partition_shape(snapshot.as_deref(), one))
        .collect();
    let (healthy_replicas, total_replicas) = health.replicas(query.group);
    Ok(Json(shapes::PartitionsHealth {
        status: partitions.iter().map(|one| one.status).max().unwrap_or_default(),
        total_replicas,
        healthy_replicas,
        count: partitions.len(),
        partitions,
    }))
}

fn cluster_shape(
    snapshot: Option<&Snapshot>,
    health: &Assessment,
    checked_ms_ago: u64,
    interval_ms: u64,
) -> shapes::ClusterHealth {
    let users = || health.partitions_of(GroupId::Users);
    let mut nodes = [0; 3];
    health.nodes.iter().for_each(|node| nodes[node.status as usize] += 1);
    let slowest = users().filter(|one| one.behind > 0).max_by_key(|one| one.behind);
    let (healthy, total) = health.replicas(GroupId::Users);
    let balance = health.balance.iter().find(|(group, _)| *group == GroupId::Users);
    let balance = balance.map(|(_, balance)| *balance).unwrap_or_default();

    shapes::ClusterHealth {
        status: health.status,
        reasons: health.reasons.iter().map(|reason| reason_shape(snapshot, reason)).collect(),
        version: health.version.0,
        looked_ms_ago: checked_ms_ago,
        interval_ms,
        nodes: tally(health.status_of(About::Nodes), nodes),
        partitions: tally(health.status_of(About::Partitions), health.tally(GroupId::Users)),
        replicas: shapes::ReplicaHealth { total, healthy },
        lag: shapes::LagHealth {
            status: health.status_of(About::Lag),
            entries: slowest.map_or(0, |one| one.behind),
            partition: slowest.map(|one| partition_name(snapshot, one.id)),
            waiting: users().map(|one| one.waiting).max().unwrap_or(0),
            limit: health.lag_limit,
        },
        balance: shapes::BalanceHealth {
            status: health.status_of(About::Balance),
            judged: balance.judged,
            primary_moves: balance.primary_moves,
            copy_moves: balance.copy_moves,
            imbalance_primaries: balance.imbalance_primaries,
            imbalance_copies: balance.imbalance_copies,
            zone_violations: balance.zone_violations,
        },
    }
}

fn tally(status: Status, [healthy, degraded, critical]: [u64; 3]) -> shapes::HealthTally {
    // The numbers show a problem before its reason counts, and the status must not contradict them.
    let status = if degraded + critical > 0 { status.max(Status::Degraded) } else { status };
    shapes::HealthTally { status, total: healthy + degraded + critical, healthy, degraded, critical }
}

fn node_shape(view: Option<LocalView<'_>>, node: &NodeHealth) -> shapes::NodeHealth {
    let snapshot = view.map(|view| view.snapshot());
    let state = view.map_or(node.membership.name(), |view| view.state_of(&node.id, node.membership));
    shapes::NodeHealth {
        name: node.id.node.to_string(),
        status: node.status,
        state: state.to_owned(),
        boot: format!("{:x}", node.id.boot.0),
        reasons: node.reasons.iter().map(|reason| reason_shape(snapshot, reason)).collect(),
        primaries: node.primaries,
        replicas: node.replicas,
    }
}

fn partition_shape(snapshot: Option<&Snapshot>, partition: &PartitionHealth) -> shapes::PartitionHealth {
    shapes::PartitionHealth {
        id: partition_name(snapshot, partition.id),
        status: partition.status(),
        state: partition.standing.name().to_owned(),
        total_replicas: partition.total,
        healthy_replicas: partition.healthy,
        lag_entries: partition.behind,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tally_is_healthy_only_if_all_that_it_counts_are() {
        assert_eq!(tally(Status::Healthy, [8, 0, 0]).status, Status::Healthy);
        assert_eq!(tally(Status::Healthy, [0, 8, 0]).status, Status::Degraded);
        assert_eq!(tally(Status::Healthy, [7, 0, 1]).status, Status::Degraded);
        assert_eq!(tally(Status::Critical, [7, 0, 1]).status, Status::Critical);
    }
}
