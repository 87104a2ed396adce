//! `GET /cluster/format` and `POST /cluster/upgrade`: the format of the cluster's data, and the switch to the newest one.

use axum::Json;
use axum::extract::State;
use tumen_core::cluster::deploys::format::{Format, SwitchStage, UPGRADE_COMMAND, older_members};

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
    Ok(Json(shapes::ClusterUpgraded { format: format.number(), version: version.0, changed }))
}

pub(crate) fn format_of(node: &Node) -> shapes::ClusterFormat {
    let newest = Format::NEWEST.number();
    let Some(snapshot) = node.snapshot() else {
        return shapes::ClusterFormat { format: None, newest, older_nodes: Vec::new(), advice: None };
    };
    let older_nodes: Vec<String> = older_members(&snapshot).iter().map(ToString::to_string).collect();
    let advice = match snapshot.switch_stage() {
        SwitchStage::Done => None,
        SwitchStage::Closed => Some(format!("the switch to format {newest} is under way")),
        SwitchStage::Open if older_nodes.is_empty() => Some(format!(
            "run `{UPGRADE_COMMAND}` to switch to format {newest}; the cluster then can't go back to tumen 0.1.1"
        )),
        SwitchStage::Open => {
            Some(format!("upgrade tumen on {}, then run `{UPGRADE_COMMAND}`", older_nodes.join(", ")))
        }
    };
    shapes::ClusterFormat { format: Some(snapshot.format().number()), newest, older_nodes, advice }
}
