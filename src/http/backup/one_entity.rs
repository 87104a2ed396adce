//! `POST /backup/entity`: the [restore of one entity](tumen_core::entities::backup::one_entity).

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use serde::{Deserialize, Serialize};
use tumen_actors::task;
use tumen_core::cluster::backup::restore::Stage;
use tumen_core::entities::backup::ExportPart;
use tumen_core::entities::backup::one_entity::{Fate, Found, InBackup};
use tumen_core::entities::effects::is_effect;
use tumen_core::entities::messages::{DurableMessage, MessageLocation};
use tumen_core::entities::split_id;
use tumen_core::partitions::session::keys::owners_of_entity;

use super::keys::KeyRecord;
use super::records::PartRecord;
use super::{RECORDS_LEN_MAX, restore};
use crate::entity::schedule_name;
use crate::error::Error;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::json_body::{self, Parser};
use crate::http::requests::query;
use crate::node::backup::one_entity::{
    Choice, EntityRestoreOutcome, OverdueChoice, OverdueSchedule, Request, Restored,
};
use crate::node::backup::restorer::Restorer;
use crate::node::messages::client::parameters_of;

const NEEDS_CHOICE: &str = "messages or effects may be waiting whose causes the restore would roll back; nothing changed; list them \
    with check=true, and then set drop_messages=true or keep_messages=true";

/// Records of a backup. Those of other entities are ignored.
#[derive(Deserialize)]
struct Upload {
    entity: String,
    records: Vec<PartRecord>,
    /// `None`: the entity keeps its idempotency keys.
    keys: Option<Vec<KeyRecord>>,
    /// True if the backup may be missing messages that were waiting.
    #[serde(default)]
    incomplete: bool,
}

#[derive(Serialize)]
pub(crate) struct Report {
    /// Names of the schedules whose time has passed since the backup.
    overdue: Vec<String>,
    /// The same, each with its fate.
    schedules: Vec<OverdueSchedule>,
    /// The entity's messages and effects in the cluster and in the backup.
    pending: Vec<Pending>,
    /// Those whose fate is not certain. They have their own list, because released commands reject a fate that they don't know.
    unknown: Vec<Pending>,
    /// The partitions whose messages and effects are not all listed.
    unanswered: Vec<String>,
    /// True if idempotency keys were left alone, because they don't record their messages.
    has_unknown_keys: bool,
}

/// A message from or to the entity, or one of its effects.
#[derive(Serialize)]
struct Pending {
    /// Its sort, for people, such as `delayed message`.
    what: &'static str,
    /// Name of its method.
    name: String,
    /// Empty if no entity sent it.
    from: String,
    /// Empty for an effect.
    to: String,
    fate: Fate,
    /// Its identity, in hexadecimal digits.
    id: Option<String>,
    /// A part of its identity, or 0.
    fingerprint: u64,
    found_in: &'static str,
    /// True if `from` has rejected it.
    is_returned: bool,
    /// Its parameters, unless they are long.
    message: serde_json::Value,
}

pub(crate) async fn restore_entity(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<Report>, ErrorResponse> {
    let (body, permit) = json_body::read(&app, body, RECORDS_LEN_MAX, "the entity").await?;
    let upload: Upload = Parser::new()
        .parse(&body)
        .map_err(|err| ErrorResponse::bad_request(format!("the body is invalid ({err}); nothing changed")))?;
    let is_complete = !upload.incomplete;
    let request = read_upload(upload, &uri)?;

    restore::check_piece(&app, &uri, Stage::Data)?;
    if !request.is_check && restore::requested(&app, &uri)?.is_none() {
        app.node.partition_client().check_not_restoring()?;
    }

    let backup = InBackup::of(request.record.id(), &request.sent_messages, is_complete);
    let restorer = Restorer { partitions: app.node.partition_client().clone(), backup };
    // The entity would stay held if the client's disconnect stopped the restore between two steps.
    let running = task::spawn(async move {
        let _permit = permit;
        restorer.run(&request).await
    });
    match running.await.map_err(Error::failed)?? {
        Restored::Done(outcome) => Ok(Json(Report::of(outcome))),
        Restored::NeedsChoice => {
            Err(ErrorResponse::new(StatusCode::CONFLICT, "messages_waiting", NEEDS_CHOICE))
        }
        Restored::NeedsOverdueChoice(names) => {
            let message = format!(
                "these schedules are overdue, and would never run: {}; nothing changed; set run_overdue=true or skip_overdue=true",
                names.join(", ")
            );
            Err(ErrorResponse::new(StatusCode::CONFLICT, "schedules_overdue", message))
        }
    }
}

fn read_upload(
    Upload { entity: id, records, keys, .. }: Upload,
    uri: &Uri,
) -> Result<Request, ErrorResponse> {
    let invalid = |reason: &str| ErrorResponse::bad_request(format!("{reason}; nothing changed"));
    let (kind, key) = split_id(&id).ok_or_else(|| invalid("entity must be KIND/KEY, such as account/ann"))?;
    let owners = owners_of_entity(kind, key);
    let keys = keys.map(|keys| super::keys::owned_by(keys, &owners)).transpose()?;

    let mut record = None;
    let mut items = Vec::new();
    let mut messages = Vec::new();
    for PartRecord { change, .. } in records {
        match ExportPart::decode(&change.0).ok_or_else(|| invalid("a record is damaged"))? {
            ExportPart::SentMessage { change, .. } => {
                for (location, number, bytes) in ExportPart::messages_in(change) {
                    messages.extend(
                        DurableMessage::decode(&bytes).and_then(|it| Found::of(&id, location, number, &it)),
                    );
                }
            }
            part if part.id() != id => {}
            ExportPart::Record(found) => record = Some(found),
            ExportPart::Items { .. } => items.push(change.0.clone()),
        }
    }

    let overdue = match (query::flag(uri, "run_overdue")?, query::flag(uri, "skip_overdue")?) {
        (true, true) => return Err(invalid("run_overdue and skip_overdue exclude each other")),
        (true, false) => Some(OverdueChoice::Run),
        (false, true) => Some(OverdueChoice::Skip),
        (false, false) => None,
    };

    Ok(Request {
        record: record.ok_or_else(|| invalid(&format!("the records have no entity {id:?}")))?,
        items,
        keys,
        sent_messages: messages,
        is_check: query::flag(uri, "check")?,
        choice: read_choice(uri)?,
        overdue,
        schedule_name,
    })
}

/// Reads what the operator wants for an entity's waiting messages.
pub(crate) fn read_choice(uri: &Uri) -> Result<Option<Choice>, ErrorResponse> {
    match (query::flag(uri, "drop_messages")?, query::flag(uri, "keep_messages")?) {
        (true, true) => Err(ErrorResponse::bad_request(
            "drop_messages and keep_messages exclude each other; nothing changed",
        )),
        (true, false) => Ok(Some(Choice::Drop)),
        (false, true) => Ok(Some(Choice::Keep)),
        (false, false) => Ok(None),
    }
}

impl Report {
    fn of(
        EntityRestoreOutcome { sent_messages: messages, schedules, unanswered, has_unknown_keys }: EntityRestoreOutcome,
    ) -> Self {
        let all = messages.iter().filter_map(Pending::of);
        let (unknown, pending) = all.partition(|it| matches!(it.fate, Fate::Unknown | Fate::MaybeDropped));
        Self {
            overdue: schedules.iter().map(|it| it.name.clone()).collect(),
            schedules,
            pending,
            unknown,
            unanswered: unanswered.iter().map(ToString::to_string).collect(),
            has_unknown_keys,
        }
    }
}

impl Pending {
    fn of(found: &Found) -> Option<Self> {
        let message = DurableMessage::decode(&found.sent_message)?;
        let what = match found.location {
            MessageLocation::Dead => "dead letter",
            _ if is_effect(message.to) => "effect",
            MessageLocation::Delayed(_) => "delayed message",
            MessageLocation::Inbox | MessageLocation::Outbox(_) => "message",
        };
        Some(Self {
            what,
            name: message.name.to_owned(),
            from: message.from.to_owned(),
            to: if is_effect(message.to) { "" } else { message.to }.to_owned(),
            fate: found.fate,
            id: found.id.map(|id| format!("{id:032x}")),
            fingerprint: found.id.unwrap_or_default() as u64,
            found_in: if found.partition.is_some() { "cluster" } else { "backup" },
            is_returned: message.is_returned(),
            message: parameters_of(&message),
        })
    }
}
