//! `GET` and `DELETE /state/entities/{kind}/{key}`: one entity as it is stored, even if this program can't read it.

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use tumen_actors::task;
use tumen_core::entities::{EntityRecord, KEY_LEN_MAX, split_id};

use crate::collections::READ_LEN_MAX;
use crate::entity::schedule_name;
use crate::error::Error;
use crate::http::app::AppState;
use crate::http::backup::one_entity::read_choice;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::workers::calls::{json_response, segment};
use crate::json::untyped;
use crate::node::backup::one_entity::{Choice, OverdueChoice, Request, Restored};
use crate::node::entities::deletion;

/// Number of an entity's effects that are shown with it.
const EFFECTS_SHOWN: usize = 100;

const NEEDS_CHOICE: &str = "this entity may have waiting messages, effects or dead letters, which would outlive it; nothing changed; \
    `tumen effects list` and `tumen messages` show them; drop them with --drop-messages or drop_messages=true, or let them run with \
    --keep-messages or keep_messages=true";

#[derive(Default, Deserialize)]
#[serde(default)]
struct DeleteQuery {
    force: bool,
    skip_overdue: bool,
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
    let DeleteQuery { force, skip_overdue } = query::fields(&uri)?;
    let choice = read_choice(&uri)?;
    app.node.partition_client().check_not_restoring()?;

    let kind = segment(&uri, 2)?;
    let key = segment(&uri, 3)?;
    let id = format!("{kind}/{key}");
    let record = app.node.entity_client().stored_entity(&kind, &key).await?;
    if !force && record.as_ref().is_some_and(|record| app.node.entity_client().check_readable(record).is_ok())
    {
        let message = "this entity can be read, so the application may need it; to delete it anyway, use --force \
                       or force=true";
        return Err(ErrorResponse::new(StatusCode::CONFLICT, "readable", message));
    }
    // An entity that is deleted already may have left messages, so their removal needs no record.
    let is_valid = split_id(&id) == Some((&kind, &key)) && kind.len().max(key.len()) <= KEY_LEN_MAX;
    if record.is_none() && !(is_valid && force && choice == Some(Choice::Drop)) {
        return Err(not_stored(&kind));
    }

    let request = Request {
        record: EntityRecord::deletion(&id),
        items: Vec::new(),
        keys: None,
        sent_messages: Vec::new(),
        is_check: false,
        choice,
        overdue: skip_overdue.then_some(OverdueChoice::Skip),
        schedule_name,
    };
    // The entity would stay held if the client's disconnect stopped the deletion between two steps.
    let node = app.node.clone();
    let running = task::spawn(async move { deletion::delete(&node, &request).await });
    match running.await.map_err(Error::failed)?? {
        Restored::Done(outcome) if record.is_none() && outcome.sent_messages.is_empty() => {
            Err(not_stored(&kind))
        }
        Restored::Done(_) => Ok(StatusCode::NO_CONTENT),
        Restored::NeedsChoice => {
            Err(ErrorResponse::new(StatusCode::CONFLICT, "messages_waiting", NEEDS_CHOICE))
        }
        Restored::NeedsOverdueChoice(names) => {
            let message = format!(
                "these schedules of the entity are overdue, and would never run: {}; nothing changed; to delete it anyway, use \
                 --skip-overdue or skip_overdue=true",
                names.join(", ")
            );
            Err(ErrorResponse::new(StatusCode::CONFLICT, "schedules_overdue", message))
        }
    }
}

async fn find(app: &AppState, uri: &Uri) -> Result<EntityRecord, ErrorResponse> {
    let kind = segment(uri, 2)?;
    let key = segment(uri, 3)?;
    let record = app.node.entity_client().stored_entity(&kind, &key).await?;
    record.ok_or_else(|| not_stored(&kind))
}

fn not_stored(kind: &str) -> ErrorResponse {
    ErrorResponse::not_found(format!("no entity of the kind {kind:?} is stored under this key"))
}
