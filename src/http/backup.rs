//! `/backup`: reads all data of the cluster as records of one line each, and writes such records back.
//!
//! ```text
//!  GET  /backup                              kinds of worker, and number of partitions
//!  GET  /backup/kinds/{kind}/{partition}     state of one kind in a partition: {"key":..,"change":..} .. {"end":COUNT}
//!  POST /backup/cuts                         one consistent copy of all entities and messages, which `?cut=ID` reads
//!  GET  /backup/{config|meta|children|names}
//!  POST /backup/kinds/{kind}                 records; each goes to the partition of its key in this cluster
//!  POST /backup/{config|meta|children}?existing=count|keep|replace|remove
//!  POST /backup/states/{kind}                a salvaged state
//!  POST /backup/kinds/{kind}/{partition}/clear
//! ```
//!
//! Records are written during a [restore](super::restore), whose id is the parameter `restore`.
//!
//! With `gaps=true` a response names lost rows in lines {"missing":..}, and continues. Without it they are an error.
//!
//! A node reads the next page of records after the client has received the page before. Neither side holds more than a few
//! MiB.

// Only for the package `tumen-cli`; it may change in every version.
#[doc(hidden)]
pub mod lost_rows;
mod records;
mod restoring;
// Only for the package `tumen-cli`; it may change in every version.
#[doc(hidden)]
pub mod salvage;
mod selection;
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
use tumen_core::Kind;
use tumen_core::cluster::feature::Feature;
use tumen_core::cluster::programs::Programs;
use tumen_core::cluster::restore::{Clear, Stage};
use tumen_core::entities::WORKER_KIND;

use self::records::{Page, Subject};
use self::restoring::Existing;
use self::selection::{Selection, parse_partitions};
use self::workers::Target;
use super::app::{AppState, no_snapshot};
use super::error_response::ErrorResponse;
use super::json_body::{self, Parser};
use super::messages::segment;
use super::restore;
use super::shapes::{self, BackupCut, Cleared, EndOfRecords, ErrorBody, Gaps, KeptByKind, Restored};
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
    let unregistered = unregistered.iter().map(ToString::to_string).collect();
    let support = shapes::RestoreSupport { can_replace: can_replace(&app) };
    Ok(Json(Contents { contents, unregistered: shapes::UnregisteredKinds { unregistered }, support }))
}

/// Returns whether all members can read the log entries of a [`Clear`].
fn can_replace(app: &AppState) -> bool {
    app.node.snapshot().is_some_and(|snapshot| snapshot.has_tables() && snapshot.all_have(Feature::Repairs))
}

/// Returns the value of a parameter that needs no decoding.
pub(super) fn parameter<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the value of a parameter that is `true` or `false`.
pub(super) fn flag(uri: &Uri, name: &str) -> Result<bool, ErrorResponse> {
    // A client that sends `?check` alone does not mean `false`.
    let is_bare = uri.query().unwrap_or_default().split('&').any(|pair| pair == name);
    let value = parameter(uri, name).unwrap_or(if is_bare { "" } else { "false" }).parse();
    value.map_err(|_| ErrorResponse::bad_request(format!("{name} must be true or false")))
}

pub(super) async fn stored_example(
    State(app): State<AppState>,
    kind: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Result<Json<KeptByKind>, ErrorResponse> {
    let Path(kind) = kind.map_err(|why| ErrorResponse::bad_request(why.body_text()))?;
    let kind = find_kind(&app, &kind)?;
    let partitions = Selection::of(&app.node, &uri)?.of_users(&app.node);
    let found = app.node.backups().any_part(&kind, &partitions).await?;
    let mut example = found.map(|part| text_of(&part.key));
    if example.is_none() && kind.as_str() == WORKER_KIND {
        let backlogs = app.node.cuts().backlogs_when_served(&partitions).await?;
        example = backlogs
            .iter()
            .any(|it| it.waiting + it.delayed + it.dead > 0)
            .then(|| "sent messages".to_owned());
    }
    Ok(Json(KeptByKind { kind: kind.to_string(), example }))
}

pub(super) async fn take_cut(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<BackupCut>, ErrorResponse> {
    app.node.partition_client().check_not_restoring()?;
    let without = parse_partitions(&app.node, parameter(&uri, "without").unwrap_or_default())?;
    let mut partitions = Selection::All.of_users(&app.node);
    partitions.retain(|partition| !without.contains(partition));
    Ok(Json(BackupCut { cut: app.node.cuts().take_cut(&partitions).await? }))
}

pub(super) async fn keep_cut(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.cuts().keep_cut(cut_id(&segment(&uri, 2)?)?).await;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn end_cut(State(app): State<AppState>, uri: Uri) -> Result<StatusCode, ErrorResponse> {
    app.node.cuts().end_cut(cut_id(&segment(&uri, 2)?)?).await;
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
    restore::require_writing(&app, &uri)?;
    let partitions = Selection::of(&app.node, &uri)?.of_users(&app.node);
    app.node
        .cuts()
        .drop_messages(partitions)
        .await
        .map_err(|why| ErrorResponse::from(why).after_partial_change())?;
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
    let subject = match parameter(&uri, "cut").map(cut_id).transpose()? {
        None => Subject::Worker(kind, partition.id),
        Some(cut) if kind.as_str() == WORKER_KIND => Subject::Cut(cut, partition.id),
        Some(_) => return Err(ErrorResponse::bad_request("only entities are read from a cut")),
    };
    app.node.partition_client().check_not_restoring()?;
    stream_records(app, subject, flag(&uri, "gaps")?).await
}

pub(super) async fn read_subject(
    State(app): State<AppState>,
    subject: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Result<Response, ErrorResponse> {
    let subject = find_subject(subject)?;
    // A restore reads these records to find those that its backup lacks.
    if restore::requested(&app, &uri)?.is_none() {
        app.node.partition_client().check_not_restoring()?;
    }
    stream_records(app, subject, flag(&uri, "gaps")?).await
}

pub(super) async fn restore_kind(
    State(app): State<AppState>,
    kind: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ErrorResponse> {
    let Path(kind) = kind.map_err(|why| ErrorResponse::bad_request(why.body_text()))?;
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
    let stored = upload.map_err(|why| why.to_string()).and_then(|read| read.map_err(|why| why.to_string()));
    let stored =
        stored.map_err(|why| ErrorResponse::bad_request(format!("the body cannot be read: {why}")))?;
    let written =
        target(&app, kind, &uri)?.write_state(stored).await.map_err(ErrorResponse::of_several_writes)?;
    Ok(Json(Restored { written, ..Restored::default() }))
}

fn target<'a>(app: &'a AppState, kind: Kind, uri: &Uri) -> Result<Target<'a>, ErrorResponse> {
    restore::check_piece(app, uri, Stage::Data)?;
    Ok(Target {
        node: &app.node,
        kind,
        selection: Selection::of(&app.node, uri)?,
        is_check: flag(uri, "check")?,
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
    let Cleared { after } = Parser::new().parse(&body).map_err(|why| {
        ErrorResponse::bad_request(format!("the body is invalid ({why}); send {{}}, and then each response"))
    })?;
    let clear = Clear { restore: restore::require_writing(&app, &uri)?, after: after.unwrap_or_default().0 };
    if !can_replace(&app) {
        let message = "deleting data for a restore needs 0.1.6 on all nodes, and the present data format; upgrade first";
        return Err(ErrorResponse::new(StatusCode::CONFLICT, "older_nodes", message));
    }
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
    let existing =
        match uri.query().unwrap_or_default().split('&').find(|pair| {
            !pair.is_empty() && !pair.starts_with("restore=") && !pair.starts_with("partitions=")
        }) {
            Some("existing=count") => Existing::Count,
            None | Some("existing=keep") => Existing::Keep,
            Some("existing=replace") => Existing::Replace,
            Some("existing=remove") => Existing::Remove,
            Some(other) => {
                let message = format!("expected existing=count, keep, replace or remove, not {other}");
                return Err(ErrorResponse::bad_request(message));
            }
        };

    let (lines, _permit) = json_body::read(&app, body, RECORDS_LEN_MAX, "this part of the backup").await?;
    match (existing, &subject) {
        (Existing::Remove, _) => restore::require_writing(&app, &uri).map(drop),
        (_, Subject::Children) => restore::check_piece(&app, &uri, Stage::Children),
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
async fn stream_records(
    app: AppState,
    subject: Subject,
    accepts_gaps: bool,
) -> Result<Response, ErrorResponse> {
    let page = read_page(&app, &subject, Bytes::new(), accepts_gaps).await?;
    let first = Some(RecordStream { app, subject, page, records: 0 });

    let pages = stream::unfold(first, move |previous| async move {
        let RecordStream { app, subject, page: Page { mut lines, records, next, .. }, records: before } =
            previous?;
        let records = before + records;
        let Some(next) = next else {
            lines.extend(json_line(&EndOfRecords { end: records }));
            return Some((Ok::<_, Infallible>(lines), None));
        };
        let read = app.stopping.run_until_cancelled(read_page(&app, &subject, next, accepts_gaps)).await;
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

/// Reads a page, and adds the line about its gaps. A client that expects none would take its backup for complete.
async fn read_page(app: &AppState, subject: &Subject, after: Bytes, accepts_gaps: bool) -> Result<Page> {
    let mut page = Page::read(&app.node, subject, after).await?;
    let missing = std::mem::take(&mut page.missing);
    match missing.first() {
        None => {}
        Some(_) if accepts_gaps => page.lines.extend(json_line(&Gaps { missing })),
        Some(first) => {
            return Err(Error::failed(format!(
                "{} lacks {}; `tumen backup` of 0.1.6 or later saves the rest",
                first.partition, first.what
            )));
        }
    }
    Ok(page)
}

fn json_line(value: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(value).expect("our shapes have text keys and no failing parts");
    line.push(b'\n');
    line
}
