//! `DELETE /cluster/kinds/{kind}`: deletes the data of a kind that no member declares.

use axum::extract::State;
use axum::http::{StatusCode, Uri};

use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::workers::calls::segment;

pub(crate) async fn remove(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.admin().delete_kind(&segment(&uri, 2)?).await?;
    Ok(StatusCode::NO_CONTENT)
}
