//! `DELETE /cluster/kinds/{kind}`: deletes the data of a kind that no member declares. `POST …/rewrite` writes the
//! values of a declared kind again.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde_json::{Value, json};

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::workers::calls::segment;
use crate::stored_state::rewriting::Unknown;

pub(crate) async fn remove(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().delete_kind(&segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn rewrite(State(app): State<AppState>, uri: Uri) -> Result<Json<Value>, ErrorResponse> {
    let unknown = if query::flag(&uri, "drop_unknown_fields")? { Unknown::Drop } else { Unknown::Keep };
    let count = app.node.admin().rewrite_kind(&segment(&uri, 2)?, unknown).await?;
    Ok(Json(json!({ "rewritten": count })))
}
