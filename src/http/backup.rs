//! `/backup`: reads all data of the cluster as records of one line each, and writes such records back.
//!
//! ```text
//!  GET  /backup                              kinds of worker, and number of partitions
//!  GET  /backup/kinds/{kind}/{partition}     state of one kind in a partition: {"key":..,"change":..} .. {"end":COUNT}
//!  POST /backup/cuts                         a copy of all data at one moment, which `?cut=ID` reads
//!  GET  /backup/{config|meta|children|keys|names}
//!  PUT  /backup/last                         notes that a backup is complete
//!  POST /backup/kinds/{kind}                 records; each goes to the partition of its key in this cluster
//!  POST /backup/{config|meta|children}?existing=count|keep|replace|remove
//!  POST /backup/keys                         idempotency keys; DELETE drops the present ones
//!  POST /backup/entity                       one entity with its keys, while the application runs
//!  POST /backup/states/{kind}                a salvaged state
//!  POST /backup/kinds/{kind}/{partition}/clear
//! ```
//!
//! Records are written during a [restore](self::restore), whose id is the parameter `restore`.
//!
//! With `gaps=true` a response names lost rows in lines {"missing":..}, and continues. Without it they are an error.
//!
//! A node reads the next page of records after the client has received the page before. Neither side holds more than a few
//! MiB.

mod consistent_snapshots;
pub(crate) mod holds;
mod keys;
// Only for the package `tumen-cli`; it may change in every version.
pub(crate) mod lost_rows;
#[cfg(feature = "entities")]
pub(crate) mod one_entity;
mod records;
pub(crate) mod restore;
mod restoring;
// Only for the package `tumen-cli`; it may change in every version.
pub(crate) mod salvage;
mod selection;
mod settings;
pub(crate) mod state;
mod text;
mod workers;

use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;
use serde::Serialize;
use tokio::sync::Semaphore;
use tumen_actors::codec::STATE_LEN_MAX;
use tumen_core::backup::KeyOrder;
use tumen_core::cluster::backup::restore::{Clear, Note, Stage};
use tumen_core::cluster::deploys::programs::Programs;
use tumen_core::entities::WORKER_KIND;
use tumen_core::{GroupId, Kind, PartitionId};

use self::records::{Page, RecordScope};
use self::restoring::Existing;
use self::selection::{Selection, parse_partitions};
use self::workers::Target;
use super::app::{AppState, no_snapshot};
use super::requests::error_response::ErrorResponse;
use super::requests::json_body::{self, Parser};
use super::requests::query;
use super::workers::calls::segment;

use super::shapes::{
    self, Cleared, CompleteBackup, ConsistentSnapshot, EndOfRecords, ErrorBody, Gaps, KeptByKind, LastBackup,
    Restored,
};
use crate::error::{Error, Result};
use crate::state::{Octets, user_partition};
use crate::text::text_of;

/// Format of the records. A node also reads all older formats.
const FORMAT: u32 = 1;

/// Maximum length of a body with records, in bytes. A record with a key of 64 KiB and a change of 8 MiB fits, at three
/// characters per byte.
const RECORDS_LEN_MAX: usize = 26 << 20;

/// Maximum length of a [`Cleared`] in bytes. The longest key fits with escapes.
const CLEARED_LEN_MAX: usize = 512 << 10;
/// Maximum time for the upload of a salvaged state.
const UPLOAD_WITHIN: Duration = Duration::from_secs(300);
/// A salvaged state can exceed the memory for all other bodies, so a process reads one at a time.
static STATE_UPLOADS: Semaphore = Semaphore::const_new(1);

/// Body of `GET /backup`.
#[derive(Serialize)]
pub(super) struct Contents {
    #[serde(flatten)]
    contents: shapes::BackupContents,
    #[serde(flatten)]
    unregistered: shapes::UnregisteredKinds,
    #[serde(flatten)]
    support: shapes::RestoreSupport,
    #[serde(flatten)]
    settings: shapes::BackupSettings,
    #[serde(flatten)]
    names: shapes::BackupNames,
    #[serde(flatten)]
    earlier: shapes::EarlierIds,
}

pub(super) async fn contents(State(app): State<AppState>) -> Result<Json<Contents>, ErrorResponse> {
    let snapshot = app.node.snapshot().ok_or_else(no_snapshot)?;
    let own = app.node.runtime().info();
    if (own.is_caller() || own.runs_nothing()) && !Programs::of(&snapshot.members).lacking_on(own).is_empty()
    {
        return Err(ErrorResponse::bad_request(
            "this node's program lacks kinds of its cluster, so a backup or restore through it would be incomplete; \
             nothing changed; use another node",
        ));
    }

    let kinds = app.node.backups().replicated_kinds().iter();
    let kinds =
        kinds.map(|(kind, backs_up)| shapes::BackupKind { kind: kind.to_string(), backs_up: *backs_up });
    let contents = shapes::BackupContents {
        format: FORMAT,
        cluster: snapshot.name.to_string(),
        id: snapshot.cluster.to_string(),
        version: snapshot.version.0,
        partitions: snapshot.users().spec.partitions,
        mode: snapshot.users().spec.mode.to_string(),
        kinds: kinds.collect(),
    };

    let unregistered = app.node.backups().unregistered_kinds().await;
    let support = shapes::RestoreSupport { has_cuts: true };
    let settings = shapes::BackupSettings { settings: settings::of(&app.node) };
    let runtime = app.node.runtime();
    let names = shapes::BackupNames {
        recorded_names: runtime.name_record(),
        program_names: runtime.program_names().clone(),
    };
    Ok(Json(Contents {
        contents,
        unregistered: shapes::UnregisteredKinds {
            unregistered: unregistered.kinds.iter().map(ToString::to_string).collect(),
            unanswered: unregistered.unanswered.iter().map(ToString::to_string).collect(),
        },
        support,
        settings,
        names,
        earlier: shapes::EarlierIds {
            earlier_ids: runtime.earlier_clusters().iter().map(ToString::to_string).collect(),
        },
    }))
}

pub(super) async fn stored_example(
    State(app): State<AppState>,
    kind: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Result<Json<KeptByKind>, ErrorResponse> {
    let Path(kind) = kind.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let partitions = Selection::of(&app.node, &uri)?.of_users(&app.node);
    let found = app.node.backups().any_part(&kind, &partitions).await?;
    let mut example = found.map(|part| text_of(&part.key));
    if example.is_none() && kind.as_str() == WORKER_KIND {
        let backlogs = app.node.restored_messages().backlogs_when_served(&partitions).await?;
        example = backlogs
            .iter()
            .any(|it| it.waiting + it.delayed + it.dead > 0)
            .then(|| "sent messages".to_owned());
    }
    Ok(Json(KeptByKind { kind: kind.to_string(), example }))
}

pub(super) async fn take_consistent_snapshot(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<ConsistentSnapshot>, ErrorResponse> {
    app.node.partition_client().check_not_restoring()?;
    let without = parse_partitions(&app.node, &query::text(&uri, "without")?.unwrap_or_default())?;
    let mut places = app.node.consistent_snapshots().places();
    places.retain(|place| !without.contains(place));

    let snapshot_id = app.node.consistent_snapshots().take(&places).await?;
    Ok(Json(ConsistentSnapshot { cut: snapshot_id, is_one_moment: true }))
}

pub(super) async fn keep_consistent_snapshot(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<StatusCode, ErrorResponse> {
    let snapshot_id = snapshot_id(&segment(&uri, 2)?)?;
    app.node.consistent_snapshots().keep(snapshot_id).await;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn end_consistent_snapshot(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<StatusCode, ErrorResponse> {
    let snapshot_id = snapshot_id(&segment(&uri, 2)?)?;
    app.node.consistent_snapshots().end(snapshot_id).await;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn last_backup(State(app): State<AppState>) -> Json<LastBackup> {
    Json(LastBackup { age_ms: app.node.restores().backup_age().map(|age| age.as_millis() as u64) })
}

/// Notes that a backup is complete, unless a later one is noted already.
pub(super) async fn note_backup(
    State(app): State<AppState>,
    body: Body,
) -> Result<StatusCode, ErrorResponse> {
    let order = json_body::read_order(&app, body).await?;
    let CompleteBackup { id, age_ms } = order.parse(r#"{"id":"5f0c3a9e1b7d2c44","age_ms":60000}"#)?;
    let own = app.node.snapshot().ok_or_else(no_snapshot)?.cluster.to_string();
    if id != own {
        return Err(ErrorResponse::bad_request(format!(
            "this is the cluster {own}, and not that of the backup"
        )));
    }

    let restores = app.node.restores();
    if restores.backup_age().is_none_or(|last| last > Duration::from_millis(age_ms)) {
        let at_ms = app.node.runtime().lease_guard().clock().unix().0.saturating_sub(age_ms);
        restores.write_note(Note::LastBackup, Some(&at_ms.to_string())).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn drop_keys(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    let id = restore::require_writing(&app, &uri)?;
    let selection = Selection::of(&app.node, &uri)?;
    let mut partitions = app.node.consistent_snapshots().places();
    partitions.retain(|place| place.group == GroupId::Users && selection.has(*place));

    let orders = partitions.into_iter().map(|partition| (partition, KeyOrder::Clear(id)));
    app.node
        .backups()
        .change_keys(orders)
        .await
        .map_err(|err| ErrorResponse::from(err).after_partial_change())?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn restore_keys(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let (lines, _permit) = json_body::read(&app, body, RECORDS_LEN_MAX, "this part of the backup").await?;
    restore::check_piece(&app, &uri, Stage::Data)?;
    let written = keys::write(&app.node, &lines, &Selection::of(&app.node, &uri)?).await?;
    Ok(Json(Restored { written, ..Restored::default() }))
}

pub(super) async fn read_keys(state: State<AppState>, uri: Uri) -> Result<Response, ErrorResponse> {
    read_subject(state, Ok(Path("keys".to_owned())), uri).await
}

fn snapshot_id(text: &str) -> Result<u64, ErrorResponse> {
    text.parse()
        .map_err(|_| ErrorResponse::bad_request("a cut has the number that POST /backup/cuts returned"))
}

pub(super) async fn drop_messages(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<StatusCode, ErrorResponse> {
    restore::require_writing(&app, &uri)?;
    let partitions = Selection::of(&app.node, &uri)?.of_users(&app.node);
    app.node
        .restored_messages()
        .drop_messages(partitions)
        .await
        .map_err(|err| ErrorResponse::from(err).after_partial_change())?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn read_kind(
    State(app): State<AppState>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
) -> Result<Response, ErrorResponse> {
    let Path((kind, partition)) = path.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let partition = user_partition(&app.node, &partition)?;
    let subject = RecordScope::Worker(kind, partition.id);
    app.node.partition_client().check_not_restoring()?;
    stream_records(Source::new(app, subject, &uri)?).await
}

pub(super) async fn read_subject(
    State(app): State<AppState>,
    subject: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Result<Response, ErrorResponse> {
    let subject = find_subject(subject)?;
    // A restore reads these records to find those that are not in its backup.
    if restore::requested(&app, &uri)?.is_none() {
        app.node.partition_client().check_not_restoring()?;
    }
    stream_records(Source::new(app, subject, &uri)?).await
}

pub(super) async fn restore_kind(
    State(app): State<AppState>,
    kind: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let Path(kind) = kind.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let (lines, _permit) = json_body::read(&app, body, RECORDS_LEN_MAX, "this part of the backup").await?;
    let written =
        target(&app, kind, &uri)?.write_records(&lines).await.map_err(ErrorResponse::of_several_writes)?;
    Ok(Json(Restored { written, ..Restored::default() }))
}

pub(super) async fn restore_state(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let kind = find_kind(&app, &segment(&uri, 2)?)?;
    let _permit = STATE_UPLOADS.try_acquire().map_err(|_| {
        ErrorResponse::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "overloaded",
            "another state is being read; retry later",
        )
    })?;
    let upload = tokio::time::timeout(UPLOAD_WITHIN, axum::body::to_bytes(body, STATE_LEN_MAX)).await;
    let stored = upload.map_err(|err| err.to_string()).and_then(|read| read.map_err(|err| err.to_string()));
    let stored =
        stored.map_err(|err| ErrorResponse::bad_request(format!("the body cannot be read: {err}")))?;
    let written =
        target(&app, kind, &uri)?.write_state(stored).await.map_err(ErrorResponse::of_several_writes)?;
    Ok(Json(Restored { written, ..Restored::default() }))
}

fn target<'a>(app: &'a AppState, kind: Kind, uri: &Uri) -> Result<Target<'a>, ErrorResponse> {
    restore::check_piece(app, uri, Stage::Data)?;
    let forgets_keys = query::flag(uri, "forget_keys")?;
    Ok(Target {
        forgets_keys,
        node: &app.node,
        kind,
        selection: Selection::of(&app.node, uri)?,
        is_check: query::flag(uri, "check")?,
        drops_unknown_fields: query::flag(uri, "drop_unknown_fields")?,
    })
}

pub(super) async fn clear_kind(
    State(app): State<AppState>,
    uri: Uri,
    body: Body,
) -> Result<Json<Cleared>, ErrorResponse> {
    let kind = find_kind(&app, &segment(&uri, 2)?)?;
    let partition = user_partition(&app.node, &segment(&uri, 3)?)?.id;
    let (body, _permit) = json_body::read(&app, body, CLEARED_LEN_MAX, "the last deleted key").await?;
    let Cleared { after } = Parser::new().parse(&body).map_err(|err| {
        ErrorResponse::bad_request(format!("the body is invalid ({err}); send {{}}, and then each response"))
    })?;
    let clear = Clear { restore: restore::require_writing(&app, &uri)?, after: after.unwrap_or_default().0 };
    let last = app.node.backups().clear_parts(&kind, partition, &clear).await?;
    Ok(Json(Cleared { after: (!last.is_empty()).then_some(Octets(last)) }))
}

pub(super) async fn restore_subject(
    State(app): State<AppState>,
    subject: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let subject = find_subject(subject)?;
    let existing = match query::text(&uri, "existing")?.as_deref() {
        Some("count") => Existing::Count,
        None | Some("keep") => Existing::Keep,
        Some("replace") => Existing::Replace,
        Some("remove") => Existing::Remove,
        Some(_) => return Err(ErrorResponse::bad_request("existing must be count, keep, replace or remove")),
    };

    let (lines, _permit) = json_body::read(&app, body, RECORDS_LEN_MAX, "this part of the backup").await?;
    match (existing, &subject) {
        (Existing::Remove, _) => restore::require_writing(&app, &uri).map(drop),
        (_, RecordScope::Children) => restore::check_piece(&app, &uri, Stage::Children),
        _ => restore::check_piece(&app, &uri, Stage::Data),
    }?;

    match restoring::restore(&app.node, &subject, &lines, existing, &Selection::of(&app.node, &uri)?).await {
        Ok(done) => Ok(Json(done)),
        Err(failed) => {
            let (done, response) = *failed;
            Err(if done.written > 0 || existing == Existing::Remove {
                response.after_partial_change()
            } else {
                response
            })
        }
    }
}

fn find_kind(app: &AppState, name: &str) -> Result<Kind, ErrorResponse> {
    match app.node.backups().replicated_kinds().iter().find(|(kind, _)| kind.as_str() == name) {
        Some((kind, true)) => Ok(kind.clone()),
        Some((kind, false)) => {
            let message = format!(
                "workers of the kind {kind} cannot be backed up; implement tumen::worker::Backup for them and register them with .backs_up()"
            );
            Err(ErrorResponse::new(StatusCode::UNPROCESSABLE_ENTITY, "no_backup", message))
        }
        None => Err(ErrorResponse::not_found(format!(
            "this node hosts no workers of the kind {name:?} with state"
        ))),
    }
}

fn find_subject(name: Result<Path<String>, PathRejection>) -> Result<RecordScope, ErrorResponse> {
    let Path(name) = name.map_err(|err| ErrorResponse::bad_request(err.body_text()))?;
    RecordScope::named(&name).ok_or_else(|| {
        ErrorResponse::not_found(format!(
            "a backup has no part {name:?}; expected config, meta, children, keys, names or kinds"
        ))
    })
}

/// The records that a request selects.
struct Source {
    app: AppState,
    subject: RecordScope,
    cut: Option<u64>,
    /// The partitions that are missing from the consistent snapshot.
    without: Vec<PartitionId>,
    accepts_gaps: bool,
}

impl Source {
    fn new(app: AppState, subject: RecordScope, uri: &Uri) -> Result<Self, ErrorResponse> {
        let snapshot_id = query::text(uri, "cut")?.as_deref().map(snapshot_id).transpose()?;
        let without = parse_partitions(&app.node, &query::text(uri, "without")?.unwrap_or_default())?;
        Ok(Self {
            app,
            subject,
            cut: snapshot_id,
            without: without.into_iter().collect(),
            accepts_gaps: query::flag(uri, "gaps")?,
        })
    }

    /// Reads a page, and adds the line about its gaps. A client that expects none would take its backup for complete.
    async fn read_page(&self, after: Bytes) -> Result<Page> {
        let Self { app, subject, cut: snapshot_id, without, accepts_gaps } = self;
        let mut page = match snapshot_id {
            Some(snapshot_id) => {
                consistent_snapshots::read_page(&app.node, *snapshot_id, without, subject, after).await?
            }
            None => Page::read(&app.node, subject, after).await?,
        };
        let missing = std::mem::take(&mut page.missing);
        match missing.first() {
            None => {}
            Some(_) if *accepts_gaps => page.lines.extend(json_line(&Gaps { missing })),
            Some(first) => {
                return Err(Error::failed(format!(
                    "{} lacks {}; `tumen backup` of 0.1.6 or later saves the rest",
                    first.partition, first.what
                )));
            }
        }
        Ok(page)
    }
}

/// State of a response: the page that is sent next.
struct RecordStream {
    source: Source,
    page: Page,
    records: u64,
}

/// Sends all records of a subject. An error on the first page is an error response. A later error becomes the last line.
async fn stream_records(source: Source) -> Result<Response, ErrorResponse> {
    let page = source.read_page(Bytes::new()).await?;
    let first = Some(RecordStream { source, page, records: 0 });

    let pages = stream::unfold(first, move |previous| async move {
        let RecordStream { source, page: Page { mut lines, records, next, .. }, records: before } = previous?;
        let records = before + records;
        let Some(next) = next else {
            lines.extend(json_line(&EndOfRecords { end: records }));
            return Some((Ok::<_, Infallible>(lines), None));
        };
        let read = source.app.stopping.run_until_cancelled(source.read_page(next)).await;
        let rest = match read.unwrap_or(Err(Error::Stopped)) {
            Ok(page) => Some(RecordStream { source, page, records }),
            Err(err) => {
                let error = shapes::Error {
                    code: err.code().to_owned(),
                    message: err.to_string(),
                    changed: Some(false),
                };
                lines.extend(json_line(&ErrorBody { error }));
                None
            }
        };
        Some((Ok(lines), rest))
    });

    let lines = HeaderValue::from_static("application/x-ndjson");
    Ok(([(CONTENT_TYPE, lines)], Body::from_stream(pages)).into_response())
}

fn json_line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("our shapes have text keys and no failing parts");
    line.push(b'\n');
    line
}
