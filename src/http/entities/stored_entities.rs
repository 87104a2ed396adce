//! `GET` and `DELETE /state/entities/{kind}/{key}`: one entity as it is stored, even if this program can't read it.

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use tumen_core::entities::EntityRecord;

use crate::collections::READ_LEN_MAX;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::workers::calls::{json_response, segment};
use crate::json::untyped;

/// Number of an entity's effects that are shown with it.
const EFFECTS_SHOWN: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
struct DeleteQuery {
    force: bool,
}

pub(crate) async fn show(State(app): State<AppState>, uri: Uri) -> Result<Response, ErrorResponse> {
    let record = find(&app, &uri).await?;
    let (kind, key) = record.kind_and_key();
    let reminders = record.reminders();
    let reminders: Vec<_> = reminders
        .iter()
        .map(|it| json!({ "name": it.name, "due_unix_ms": it.due.0, "cron": it.cron() }))
        .collect();
    let partition = app.node.partition_for_key(key).ok();

    // Collections that are too large to read in one go are shown as their handles.
    let copy = app.node.entity_client().with_items(record.clone(), READ_LEN_MAX).await.ok().flatten();
    let item_bytes: Option<usize> =
        copy.as_ref().map(|copy| copy.items.values().flatten().map(|item| item.as_bytes().len()).sum());

    let mut shown = json!({
        "kind": kind,
        "key": key,
        "partition": partition.as_ref().map(|partition| &partition.name),
        "node": partition.as_ref().map(|partition| &partition.primary_node),
        "waiting_messages": app.node.message_client().backlog_of(kind, key).await.ok(),
        "state_bytes": record.state().len(),
        "item_bytes": item_bytes,
        "state_version": record.version(),
        "unreadable": app.node.entity_client().check_readable(&record).err().map(|reason| reason.to_string()),
        "reminders": reminders,
        "effects": app.node.admin().effects(Some(record.id()), "", EFFECTS_SHOWN).await.ok(),
    });
    match copy.map_or_else(|| untyped::to_json(record.state()), untyped::items::with_items) {
        Ok(state) => shown["state"] = state,
        Err(_) => shown["bytes"] = record.state().into(),
    }
    Ok(json_response(shown.to_string().into()))
}

pub(crate) async fn delete(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    let DeleteQuery { force } = query::fields(&uri)?;
    let record = find(&app, &uri).await?;
    if !force && app.node.entity_client().check_readable(&record).is_ok() {
        let message = "this entity can be read, so the application may need it; to delete it anyway, use --force \
                       or force=true";
        return Err(ErrorResponse::new(StatusCode::CONFLICT, "readable", message));
    }
    let (kind, key) = record.kind_and_key();
    app.node.entity_client().delete_entity(kind, key).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn find(app: &AppState, uri: &Uri) -> Result<EntityRecord, ErrorResponse> {
    let kind = segment(uri, 2)?;
    let key = segment(uri, 3)?;
    let record = app.node.entity_client().stored_entity(&kind, &key).await?;
    record.ok_or_else(|| {
        ErrorResponse::not_found(format!("no entity of the kind {kind:?} is stored under this key"))
    })
}
