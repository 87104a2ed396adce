//! `/cluster/settings`: the settings of the users' partitions on which the whole cluster agreed. `GET` returns them together
//! with the different values with which the answering node was started. `PUT /cluster/settings/{name}` changes one while the
//! cluster runs. `GET /cluster/lease` explains the lease in force, and `GET /cluster/arbiter` checks the rights in the arbiter.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use serde::Serialize;
use tumen_core::cluster::configuration::settings::{ClusterSetting, InvalidSetting};
use tumen_core::cluster::placement::coordinator::AskError;
use tumen_core::cluster::replication::quorum_floor;
use tumen_core::sorting::CollectOrdered;

use crate::config::{Config, Effective, Value, lease_setting};
use crate::error::Error;
use crate::http::app::{AppState, no_snapshot};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body;
use crate::http::shapes;
use crate::node::{LeaseReason, LeaseStatus, Node};

/// Returns the response to `GET /config`: the node's configuration with the effective settings of the cluster.
pub(crate) fn effective_config(node: &Node) -> impl Serialize {
    /// The settings, and the different values with which the node was started.
    struct ConfigResponse {
        config: Config,
        started_with: BTreeMap<String, String>,
    }
    impl Serialize for ConfigResponse {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            #[derive(Serialize)]
            struct Fields<'a> {
                #[serde(flatten)]
                config: Effective<'a>,
                #[serde(skip_serializing_if = "BTreeMap::is_empty")]
                started_with: &'a BTreeMap<String, String>,
            }
            Fields { config: self.config.effective(), started_with: &self.started_with }.serialize(serializer)
        }
    }
    let differences = node.admin().setting_differences().into_iter();
    let started_with = differences.map(|one| (one.setting, one.started_with)).collect_map();
    ConfigResponse { config: node.cluster_settings().effective_config(), started_with }
}

/// The cluster's settings, with their names.
pub(crate) fn values(node: &Node) -> [(&'static str, String); 7] {
    let config = node.cluster_settings().effective_config();
    [
        ("mode", config.mode.to_string()),
        ("replication", config.replication.to_string()),
        ("strategy", config.strategy),
        ("partitions", config.partitions.to_string()),
        ("partitioner", config.partitioner.to_string()),
        (quorum_floor::SETTING, node.admin().min_replicas().to_string()),
        (lease_setting::NAME, config.lease.show()),
    ]
}

pub(crate) async fn list(State(app): State<AppState>) -> Json<shapes::ClusterSettings> {
    let differences = app.node.admin().setting_differences();
    let shown = values(&app.node).map(|(name, value)| {
        let difference = differences.iter().find(|one| one.setting == name);
        shapes::ClusterSetting {
            name: name.to_owned(),
            value,
            started_with: difference.map(|one| one.started_with.clone()),
            advice: difference.map(ToString::to_string),
        }
    });
    Json(shapes::ClusterSettings { version: app.node.admin().current_epoch().0, settings: shown.into() })
}

pub(crate) async fn put(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
    body: Body,
) -> Result<Json<shapes::ClusterSettingChanged>, ErrorResponse> {
    let Path(name) = name.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let request: shapes::SetClusterSetting =
        json_body::read_order(&app, body).await?.parse(r#"{"value":"strong"}"#)?;
    // The value may be a JSON number or a text.
    let value = request.value.as_str().map_or_else(|| request.value.to_string(), str::to_owned);
    let value = crate::config::cluster_value(&name, &value);
    let invalid = |err: InvalidSetting| Error::from(AskError::from(err));
    let done = if name.replace('_', "-") == quorum_floor::SETTING {
        app.node.admin().set_min_replicas(quorum_floor::parse(&value).map_err(invalid)?).await?
    } else if name == lease_setting::NAME {
        app.node.admin().set_lease(lease_setting::parse(&value).map_err(invalid)?).await?
    } else {
        app.node.admin().set_cluster_setting(ClusterSetting::parse(&name, &value).map_err(invalid)?).await?
    };
    let version = done.version.0;
    let changed = done.changed;
    Ok(Json(shapes::ClusterSettingChanged { name, value, version, changed }))
}

pub(crate) async fn lease(State(app): State<AppState>) -> Result<Json<shapes::ClusterLease>, ErrorResponse> {
    let lease = app.node.admin().lease().ok_or_else(no_snapshot)?;
    let millis = |length: Duration| u64::try_from(length.as_millis()).unwrap_or(u64::MAX);
    Ok(Json(shapes::ClusterLease {
        length_ms: millis(lease.length),
        reason: lease.reason.code().to_owned(),
        changing_to_ms: lease.changing_to.map(millis),
        older_nodes: Vec::new(),
        message: lease_message(&lease),
    }))
}

pub(crate) async fn arbiter(State(app): State<AppState>) -> Json<shapes::ClusterArbiter> {
    Json(shapes::ClusterArbiter { parts_refused: app.node.runtime().arbiter_parts_rejection().await })
}

fn lease_message(lease: &LeaseStatus) -> String {
    let length = lease.length.show();
    let reason = match lease.reason {
        LeaseReason::Automatic => "automatic",
        LeaseReason::Lengthened => {
            "automatic, lengthened for slow round trips or disks, late renewals or many members"
        }
        LeaseReason::Set => "set by a user",
        LeaseReason::Inherited => {
            "as in older versions; `tumen cluster set lease auto` lets the cluster adapt it"
        }
    };
    match lease.changing_to {
        Some(target) => format!("{length}, {reason}; the change to {} is under way", target.show()),
        None => format!("{length}, {reason}"),
    }
}
