//! `/backup`: reads all data of the cluster as records of one line each, and writes such records back.
//!
//! ```text
//!  GET  /backup                              kinds of worker, and number of partitions
//!  GET  /backup/kinds/{kind}/{partition}     state of one kind in a partition: {"key":..,"change":..} .. {"end":COUNT}
//!  POST /backup/cuts                         one consistent copy of all entities and messages, which `?cut=ID` reads
//!  GET  /backup/{config|meta|children|names}
//!  POST /backup/kinds/{kind}                 records; each goes to the partition of its key in this cluster
//!  POST /backup/{config|meta|children}?existing=count|keep|replace
//! ```
//!
//! Records are written during a [restore](super::restore), whose id is the parameter `restore`.
//!
//! A node reads the next page of records after the client has received the page before. Neither side holds more than a few
//! MiB.

mod records;
mod restoring;
mod text;

use std::convert::Infallible;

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
use tumen_core::Kind;
use tumen_core::cluster::restore::Stage;
use tumen_core::entities::WORKER_KIND;

use self::records::{Page, Subject};
use self::restoring::Existing;
use super::app::{AppState, no_snapshot};
use super::error_response::ErrorResponse;
use super::messages::segment;
use super::shapes::{self, BackupCut, EndOfRecords, ErrorBody, KeptByKind, Restored};
use super::{kv, restore};
use crate::error::{Error, Result};
use crate::state::user_partition;
use crate::text::text_of;

/// Format of the records. A node also reads all older formats.
const FORMAT: u32 = 1;

/// Maximum length of a body with records, in bytes. A record with a key of 64 KiB and a change of 8 MiB fits, at three
/// characters per byte.
const RECORDS_LEN_MAX: usize = 26 << 20;

/// Body of `GET /backup`.
#[derive(Serialize)]
pub(super) struct Contents {
    #[serde(flatten)]
    contents: shapes::BackupContents,
    #[serde(flatten)]
    unregistered: shapes::UnregisteredKinds,
}

pub(super) async fn contents(State(app): State<AppState>) -> Result<Json<Contents>, ErrorResponse> {
    let snapshot = app.node.snapshot().ok_or_else(no_snapshot)?;
    let kinds = app.node.replicated_kinds().iter();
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
    let unregistered = app.node.runtime().replication().cluster_kinds().unregistered();
    let unregistered = unregistered.iter().map(ToString::to_string).collect();
    Ok(Json(Contents { contents, unregistered: shapes::UnregisteredKinds { unregistered } }))
}

pub(super) async fn stored_example(
    State(app): State<AppState>,
    kind: Result<Path<String>, PathRejection>,
) -> Result<Json<KeptByKind>, ErrorResponse> {
    let Path(kind) = kind.map_err(|why| ErrorResponse::bad_request(why.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let found = app.node.any_part(&kind).await?;
    let mut example = found.map(|part| text_of(&part.key));
    if example.is_none() && kind.as_str() == WORKER_KIND {
        let backlog = app.node.admin().message_backlog().await?;
        example = (backlog.waiting + backlog.delayed + backlog.dead > 0).then(|| "sent messages".to_owned());
    }
    Ok(Json(KeptByKind { kind: kind.to_string(), example }))
}

pub(super) async fn take_cut(State(app): State<AppState>) -> Result<Json<BackupCut>, ErrorResponse> {
    app.node.check_not_restoring()?;
    Ok(Json(BackupCut { cut: app.node.take_cut().await? }))
}

pub(super) async fn keep_cut(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.keep_cut(cut_id(&segment(&uri, 2)?)?).await;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn end_cut(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.end_cut(cut_id(&segment(&uri, 2)?)?).await;
    Ok(StatusCode::NO_CONTENT)
}

fn cut_id(text: &str) -> Result<u64, ErrorResponse> {
    text.parse()
        .map_err(|_| ErrorResponse::bad_request("a cut has the number that POST /backup/cuts returned"))
}

pub(super) async fn drop_messages(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<StatusCode, ErrorResponse> {
    if !uri.query().is_some_and(|query| query.starts_with("restore=")) {
        return Err(ErrorResponse::bad_request("the parameter restore=ID is missing"));
    }
    restore::check_piece(&app, &uri, Stage::Data)?;
    app.node.drop_all_messages().await.map_err(|why| ErrorResponse::from(why).after_partial_change())?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn read_kind(
    State(app): State<AppState>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
) -> Result<Response, ErrorResponse> {
    let Path((kind, partition)) = path.map_err(|why| ErrorResponse::bad_request(why.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let partition = user_partition(&app.node, &partition)?;
    let cut = uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("cut="));
    let subject = match cut.map(cut_id).transpose()? {
        None => Subject::Worker(kind, partition.id),
        Some(cut) if kind.as_str() == WORKER_KIND => Subject::Cut(cut, partition.id),
        Some(_) => return Err(ErrorResponse::bad_request("only entities are read from a cut")),
    };
    stream_records(app, subject).await
}

pub(super) async fn read_subject(
    State(app): State<AppState>,
    subject: Result<Path<String>, PathRejection>,
) -> Result<Response, ErrorResponse> {
    let subject = find_subject(subject)?;
    stream_records(app, subject).await
}

pub(super) async fn restore_kind(
    State(app): State<AppState>,
    kind: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let Path(kind) = kind.map_err(|why| ErrorResponse::bad_request(why.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let (lines, _permit) = kv::read_body(&app, body, RECORDS_LEN_MAX, "this part of the backup").await?;
    restore::check_piece(&app, &uri, Stage::Data)?;
    Ok(Json(restoring::restore_parts(&app.node, &kind, &lines).await?))
}

pub(super) async fn restore_subject(
    State(app): State<AppState>,
    subject: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let subject = find_subject(subject)?;
    let existing = match uri
        .query()
        .unwrap_or_default()
        .split('&')
        .find(|pair| !pair.is_empty() && !pair.starts_with("restore="))
    {
        Some("existing=count") => Existing::Count,
        None | Some("existing=keep") => Existing::Keep,
        Some("existing=replace") => Existing::Replace,
        Some(other) => {
            let message = format!("expected existing=count, existing=keep or existing=replace, not {other}");
            return Err(ErrorResponse::bad_request(message));
        }
    };
    let (lines, _permit) = kv::read_body(&app, body, RECORDS_LEN_MAX, "this part of the backup").await?;
    restore::check_piece(
        &app,
        &uri,
        if matches!(subject, Subject::Children) { Stage::Children } else { Stage::Data },
    )?;
    match restoring::restore(&app.node, &subject, &lines, existing).await {
        Ok(done) => Ok(Json(done)),
        Err(failed) => {
            let (done, why) = *failed;
            let response = ErrorResponse::from(why);
            Err(if done.written > 0 { response.after_partial_change() } else { response })
        }
    }
}

fn find_kind(app: &AppState, name: &str) -> Result<Kind, ErrorResponse> {
    match app.node.replicated_kinds().iter().find(|(kind, _)| kind.as_str() == name) {
        Some((kind, true)) => Ok(kind.clone()),
        Some((kind, false)) => {
            let message = format!(
                "workers of the kind {kind} cannot be backed up; implement tumen::Backup for them and register them with .backs_up()"
            );
            Err(ErrorResponse::new(StatusCode::UNPROCESSABLE_ENTITY, "no_backup", message))
        }
        None => Err(ErrorResponse::not_found(format!(
            "this node hosts no workers of the kind {name:?} with state"
        ))),
    }
}

fn find_subject(name: Result<Path<String>, PathRejection>) -> Result<Subject, ErrorResponse> {
    let Path(name) = name.map_err(|why| ErrorResponse::bad_request(why.body_text()))?;
    Subject::named(&name).ok_or_else(|| {
        ErrorResponse::not_found(format!(
            "a backup has no part {name:?}; expected config, meta, children, names or kinds"
        ))
    })
}

/// State of a response: the page that is sent next.
struct RecordStream {
    app: AppState,
    subject: Subject,
    page: Page,
    records: u64,
}

/// Sends all records of a subject. An error on the first page is an error response. A later error becomes the last line.
async fn stream_records(app: AppState, subject: Subject) -> Result<Response, ErrorResponse> {
    app.node.check_not_restoring()?;
    let page = Page::read(&app.node, &subject, Bytes::new()).await?;
    let first = Some(RecordStream { app, subject, page, records: 0 });
    let pages = stream::unfold(first, |previous| async move {
        let RecordStream { app, subject, page: Page { mut lines, records, next }, records: before } =
            previous?;
        let records = before + records;
        let Some(next) = next else {
            lines.extend(json_line(&EndOfRecords { end: records }));
            return Some((Ok::<_, Infallible>(lines), None));
        };
        let read = app.stopping.run_until_cancelled(Page::read(&app.node, &subject, next)).await;
        let rest = match read.unwrap_or(Err(Error::Stopped)) {
            Ok(page) => Some(RecordStream { app, subject, page, records }),
            Err(why) => {
                let error = shapes::Error {
                    code: why.code().to_owned(),
                    message: why.to_string(),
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
