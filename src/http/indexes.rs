//! `GET /indexes/{kind}/{index}` looks entities up. `/cluster/indexes` reports and verifies the indexes.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::{Request, State};
use axum::http::Uri;
use axum::response::Response;
use axum::{Json, Router};
use serde_json::{Value, json};

use super::app::AppState;
use super::entities::query;
use super::error_response::ErrorResponse;
use super::handlers::get;
use super::messages::{json_response, segment};
use crate::error::Error;
use crate::index::{Cursor, JsonLookup, Lookup, PAGE_LEN_DEFAULT};
use crate::node::Node;

/// Marks a lookup that the hook has admitted. Its client may know only the entities that it finds.
#[derive(Clone, Copy)]
pub(super) struct AdmittedByHook;

/// The parameters of a lookup besides its [`values`].
#[derive(Default)]
struct Parameters {
    prefix: Option<String>,
    from: Option<String>,
    to: Option<String>,
    after: Option<Cursor>,
    limit: Option<usize>,
    descending: Option<bool>,
}

/// Returns the routes of lookups. An application without indexes may have their paths for routes of its own.
pub(super) fn routes(node: &Node) -> Router<AppState> {
    if node.indexes().all().next().is_none() {
        return Router::new();
    }
    Router::new()
        .route("/indexes/{kind}/{index}", get(page))
        .route("/indexes/{kind}/{index}/count", get(count))
}

pub(super) async fn list(State(app): State<AppState>) -> Json<Value> {
    let indexes = app.node.admin().indexes().await;
    Json(json!({ "indexes": indexes }))
}

pub(super) async fn verify(State(app): State<AppState>) -> Result<Json<Value>, ErrorResponse> {
    let checks = app.node.admin().verify_indexes().await?;
    Ok(Json(json!({ "indexes": checks })))
}

async fn page(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    let lookup = lookup(&app.node, request.uri())?;
    let page = lookup.await.map_err(|why| for_client(why, &request))?;
    Ok(json_response(json!(page).to_string().into()))
}

async fn count(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    let lookup = lookup(&app.node, request.uri())?;
    let count = lookup.count().await.map_err(|why| for_client(why, &request))?;
    Ok(json_response(json!({ "count": count }).to_string().into()))
}

fn lookup(node: &Node, uri: &Uri) -> Result<Lookup<Value>, ErrorResponse> {
    let Parameters { prefix, from, to, after, limit, descending } = Parameters::of(uri)?;
    let bounds = JsonLookup {
        equal: values(uri).into_iter().map(Value::String).collect(),
        prefix,
        from: from.map(Value::String),
        to: to.map(Value::String),
    };

    let lookup = node.indexes().lookup_json(&segment(uri, 1)?, &segment(uri, 2)?, &bounds)?;
    let lookup = lookup.limit(limit.unwrap_or(PAGE_LEN_DEFAULT)).after(after);
    Ok(if descending == Some(true) { lookup.descending() } else { lookup })
}

/// Returns the parameters `value`. The hook decides on the same texts that the lookup uses.
pub(super) fn values(uri: &Uri) -> Vec<String> {
    let pairs: Vec<(String, String)> = query(uri).unwrap_or_default();
    pairs.into_iter().filter(|(name, _)| name == "value").map(|(_, text)| text).collect()
}

/// The reason why an index isn't ready may name the entity of another user.
fn for_client(error: Error, request: &Request) -> Error {
    match error {
        Error::IndexNotReady(_) if request.extensions().get::<AdmittedByHook>().is_some() => {
            Error::IndexNotReady(
                "the index is not ready; retry later; `tumen status` shows the reason".into(),
            )
        }
        other => other,
    }
}

impl Parameters {
    /// Refuses unknown parameters, because a lookup that ignores one finds too much.
    fn of(uri: &Uri) -> Result<Self, ErrorResponse> {
        let mut all = Self::default();
        for (name, text) in query::<Vec<(String, String)>>(uri)? {
            match name.as_str() {
                "value" => {}
                "prefix" => set_once(&mut all.prefix, &name, &text)?,
                "from" => set_once(&mut all.from, &name, &text)?,
                "to" => set_once(&mut all.to, &name, &text)?,
                "after" => set_once(&mut all.after, &name, &text)?,
                "limit" => set_once(&mut all.limit, &name, &text)?,
                "descending" => set_once(&mut all.descending, &name, &text)?,
                _ => {
                    return Err(ErrorResponse::bad_request(format!(
                        "a lookup has no parameter {name:?}; use value, prefix, from, to, after, limit or descending"
                    )));
                }
            }
        }
        Ok(all)
    }
}

fn set_once<T: FromStr<Err: Display>>(
    place: &mut Option<T>,
    name: &str,
    text: &str,
) -> Result<(), ErrorResponse> {
    if place.is_some() {
        return Err(ErrorResponse::bad_request(format!("the parameter {name} is given twice")));
    }
    let invalid = |why| ErrorResponse::bad_request(format!("the parameter {name} is invalid: {why}"));
    *place = Some(text.parse::<T>().map_err(invalid)?);
    Ok(())
}
