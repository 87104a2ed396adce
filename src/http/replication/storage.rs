//! `GET /cluster/storage`: the stored bytes and the free capacity of each node.

use axum::Json;
use axum::extract::State;
use tumen_core::sorting::CollectOrdered;

use crate::http::app::AppState;
use crate::http::shapes::ClusterStorage;

pub(crate) async fn list(State(app): State<AppState>) -> Json<ClusterStorage> {
    let loads = app.node.loads().all().await.into_iter();
    let nodes = loads.filter_map(|(name, mut load)| {
        Some((name, serde_json::from_value(load.get_mut("storage")?.take()).ok()?))
    });
    Json(ClusterStorage { nodes: nodes.collect_map() })
}
