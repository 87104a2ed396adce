//! `POST /backup/entity`: the [restore of one entity](tumen_core::entities::backup::one_entity).

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tumen_core::cluster::backup::restore::Stage;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::backup::one_entity::{EntityRestore, Fate, Pending};
use tumen_core::entities::messages::Letter;
use tumen_core::entities::split_id;
use tumen_core::partitions::session::keys::owners_of_entity;

use super::keys::KeyRecord;
use super::records::PartRecord;
use super::{RECORDS_LEN_MAX, restore};
use crate::entity::schedule_name;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body::{self, Parser};
use crate::http::requests::query;

/// Records of a backup. Those of other entities are ignored.
#[derive(Deserialize)]
struct Upload {
    entity: String,
    records: Vec<PartRecord>,
    /// `None`: the entity keeps its idempotency keys.
    keys: Option<Vec<KeyRecord>>,
}

#[derive(Default, Serialize)]
pub(crate) struct Report {
    /// Names of the schedules whose time has passed since the backup.
    overdue: Vec<String>,
    /// The entity's messages and effects in the cluster and in the backup.
    pending: Vec<Pending>,
    /// The partitions that were not searched for them.
    unanswered: Vec<String>,
}

pub(crate) async fn restore_entity(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<Report>, ErrorResponse> {
    let (body, _permit) = json_body::read(&app, body, RECORDS_LEN_MAX, "the entity").await?;
    let upload: Upload = Parser::new()
        .parse(&body)
        .map_err(|why| ErrorResponse::bad_request(format!("the body is invalid ({why}); nothing changed")))?;
    let is_check = query::flag(&uri, "check")?;
    restore::check_piece(&app, &uri, Stage::Data)?;
    if !is_check && restore::requested(&app, &uri)?.is_none() {
        app.node.partition_client().check_not_restoring()?;
    }
    if !app.node.backups().all_have_safe_restores() {
        let message = "restoring one entity needs 0.1.13 on all nodes, and the present data format; nothing changed; upgrade first";
        return Err(ErrorResponse::new(StatusCode::CONFLICT, "older_nodes", message));
    }

    let mut report = Report::default();
    let mut request = read_upload(&app, upload, query::flag(&uri, "run_overdue")?, &mut report)?;
    if is_check {
        request.parts.clear();
    } else {
        request.drops = query::flag(&uri, "drop_messages")?;
    }

    let (waiting, unanswered) = app.node.backups().restore_entity(request).await?;
    Pending::update(&mut report.pending, waiting);
    report.unanswered = unanswered.iter().map(ToString::to_string).collect();
    Ok(Json(report))
}

/// Returns the request for the entity's partition. Adds the overdue schedules and the backup's messages to the report.
fn read_upload(
    app: &AppState,
    Upload { entity: id, records, keys }: Upload,
    runs_overdue: bool,
    report: &mut Report,
) -> Result<EntityRestore, ErrorResponse> {
    let invalid = |why: &str| ErrorResponse::bad_request(format!("{why}; nothing changed"));
    let (kind, key) = split_id(&id).ok_or_else(|| invalid("entity must be KIND/KEY, such as account/ann"))?;
    let owners = owners_of_entity(kind, key);
    let keys = keys.map(|keys| super::keys::owned_by(keys, &owners)).transpose()?;

    let mut record = None;
    let mut items = Vec::new();
    for PartRecord { change, .. } in records {
        match ExportPart::decode(&change.0).ok_or_else(|| invalid("a record is damaged"))? {
            ExportPart::Letter { change, .. } => {
                for (tray, _, bytes) in ExportPart::letters_in(change) {
                    let letter = Letter::decode(&bytes);
                    report
                        .pending
                        .extend(letter.and_then(|it| Pending::of(&id, tray, &it, Fate::NotSentAgain)));
                }
            }
            part if part.id() != id => {}
            ExportPart::Record(found) => record = Some(found),
            ExportPart::Items { .. } => items.push(change.0.clone()),
        }
    }
    let mut record = record.ok_or_else(|| invalid(&format!("the records have no entity {id:?}")))?;

    let mut reminders = record.reminders();
    let overdue = reminders.skip_overdue(app.node.runtime().lease_guard().clock().unix());
    report.overdue = overdue.iter().map(|stored| schedule_name(stored).to_owned()).collect();
    if !runs_overdue {
        record = record.with_reminders(&reminders);
    }

    let parts = [vec![Bytes::from_owner(record)], items].concat();
    let in_backup = report.pending.iter().map(|it| it.fingerprint).collect();
    Ok(EntityRestore { id, parts, keys, in_backup, ..EntityRestore::default() })
}
