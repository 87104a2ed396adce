//! `GET /cluster/format` and `POST /cluster/upgrade`: the cluster's data format and version, and the step to the newest ones.

use axum::Json;
use axum::extract::State;
use tumen_core::cluster::deploys::format::{Format, UPGRADE_COMMAND};
use tumen_core::cluster::deploys::release::Release;
use tumen_core::cluster::placement::snapshot::Snapshot;

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::shapes;
use crate::node::{Node, UpgradeOutcome};

pub(crate) async fn format(State(app): State<AppState>) -> Json<shapes::ClusterFormat> {
    Json(format_of(&app.node))
}

pub(crate) async fn upgrade(
    State(app): State<AppState>,
) -> Result<Json<shapes::ClusterUpgraded>, ErrorResponse> {
    let UpgradeOutcome { format, version, changed } = app.node.admin().upgrade_cluster().await?;
    let cluster_version = app.node.admin().cluster_version();
    Ok(Json(shapes::ClusterUpgraded {
        format: format.number(),
        cluster_version,
        version: version.0,
        changed,
    }))
}

pub(crate) fn format_of(node: &Node) -> shapes::ClusterFormat {
    let newest = Format::NEWEST.number();
    let Some(snapshot) = node.snapshot() else {
        return shapes::ClusterFormat {
            format: None,
            newest,
            cluster_version: None,
            older_nodes: Vec::new(),
            advice: None,
        };
    };
    let older = snapshot.members_before(Release::CURRENT);
    let older_nodes: Vec<String> = older.iter().map(ToString::to_string).collect();
    let advice = version_advice(&snapshot, &older_nodes);
    let cluster_version = Some(snapshot.cluster_version().release.to_string());
    shapes::ClusterFormat {
        format: Some(snapshot.format().number()),
        newest,
        cluster_version,
        older_nodes,
        advice,
    }
}

fn version_advice(snapshot: &Snapshot, older_nodes: &[String]) -> Option<String> {
    let version = snapshot.cluster_version();
    let current = Release::CURRENT;
    if version.release == current {
        None
    } else if version.is_raising() {
        Some(format!("the upgrade to {current} is in progress"))
    } else if older_nodes.is_empty() {
        Some(format!(
            "run `{UPGRADE_COMMAND}` to raise the cluster's version to {current}; the cluster then can't go back to tumen {}",
            version.release
        ))
    } else {
        Some(format!("upgrade tumen to {current} on {}", older_nodes.join(", ")))
    }
}
