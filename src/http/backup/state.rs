//! `GET /state`, `GET /state/kv/{partition}` and `POST /state`: the state of a cluster in parts that fit into a request.

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, Uri};

use crate::error::Error;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body::{self, Parser};
use crate::http::requests::query;
use crate::http::shapes::{Gaps, Import};
use crate::state::{ClusterState, FailedImport, Imported, KvState, user_partition};
use crate::worker::Worker;
use crate::worker::kv::Kv;

/// Maximum length of a part in bytes. A value of the maximum length fits as hexadecimal digits.
const PIECE_LEN_MAX: usize = 12 << 20;

/// Body of `GET /state/kv/{partition}`.
#[derive(serde::Serialize)]
pub(crate) struct KvPage {
    #[serde(flatten)]
    state: KvState,
    #[serde(flatten)]
    gaps: Gaps,
}

pub(crate) async fn state(State(app): State<AppState>) -> Json<ClusterState> {
    Json(app.node.admin().state())
}

/// Returns the entries of a partition after `?after=KEY`. `exact` is `true` in the last part. With `gaps=true`
/// it names lost rows instead of failing.
pub(crate) async fn page(
    State(app): State<AppState>,
    name: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Result<Json<KvPage>, ErrorResponse> {
    let Path(name) = name.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let partition = user_partition(&app.node, &name)?;
    let after = query::bytes(&uri, "after");
    let mut gaps = Gaps::default();
    let page = if query::flag(&uri, "gaps")? {
        app.node
            .kv_data()
            .scan_readable(app.node.backups(), partition.id, after.unwrap_or_default(), &mut gaps)
            .await?
    } else {
        app.node.kv_data().scan(partition.id, after).await?
    };
    Ok(Json(KvPage { state: KvState { partition: partition.name, ..page }, gaps }))
}

pub(crate) async fn import(State(app): State<AppState>, body: Body) -> Result<Json<Imported>, ErrorResponse> {
    if !app.node.hosts(Kv::KIND) {
        return Err(ErrorResponse::not_found("this node does not host kv; add .kv() to its builder"));
    }

    let (body, _permit) = json_body::read(&app, body, PIECE_LEN_MAX, "this part of the state").await?;
    let Import { format, entries, overwrite, dry_run } = Parser::new().parse(&body).map_err(|err| {
        ErrorResponse::bad_request(format!("the body is not part of an exported state: {err}"))
    })?;
    ClusterState { format, ..ClusterState::default() }.check()?;

    if !overwrite {
        let error_response = |err: Error| match err.code() {
            "rejected" => ErrorResponse::new(StatusCode::CONFLICT, "exists", err.to_string()),
            _ => err.into(),
        };
        app.node.kv_data().reject_existing(&entries).await.map_err(error_response)?;
    }

    if dry_run {
        return Ok(Json(Imported::default()));
    }
    match app.node.kv_data().import_entries(&entries, overwrite).await {
        Ok(done) => Ok(Json(done)),
        Err(FailedImport { done, why: err }) if done.changed => {
            Err(ErrorResponse::from(err).after_partial_change())
        }
        Err(FailedImport { why: err, .. }) => Err(err.into()),
    }
}
