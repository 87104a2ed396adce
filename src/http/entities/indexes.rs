//! `GET /indexes/{kind}/{index}` looks entities up, and `…/query/{query}` adds their replies. `/cluster/indexes` reports and verifies the indexes.

use std::collections::BTreeSet;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Uri};
use axum::response::Response;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};
use tumen_core::encoding::Encoding;
use tumen_core::entities::indexes::requests::{Findings, Wanted};
use tumen_core::partitions::request::Reply;

use crate::error::Error;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::handlers::get;
use crate::http::requests::{json_body, query};
use crate::http::security::audience::Audience;
use crate::http::security::guard::AdmittedByHook;
use crate::http::server::caveats::CAVEAT;
use crate::http::workers::calls::{json_response, segment};
use crate::index::{Cursor, EncodedQuery, Found, JsonLookup, Lookup, PAGE_LEN_DEFAULT, Replies};
use crate::json::JsonRoute;
use crate::node::Node;

/// The parameters of a lookup besides its [`values`].
#[derive(Deserialize)]
struct Parameters {
    prefix: Option<String>,
    from: Option<String>,
    to: Option<String>,
    after: Option<Cursor>,
    limit: Option<usize>,
    descending: Option<bool>,
    /// The JSON of a query.
    arguments: Option<String>,
}

/// Returns the routes of lookups. An application without indexes may have their paths for routes of its own.
pub(crate) fn routes(node: &Node) -> Router<AppState> {
    if node.indexes().all().next().is_none() {
        return Router::new();
    }
    Router::new()
        .route("/indexes/{kind}/{index}", get(page))
        .route("/indexes/{kind}/{index}/count", get(count))
        .route("/indexes/{kind}/{index}/query/{query}", get(page_with_replies))
}

pub(crate) async fn list(State(app): State<AppState>) -> Json<Value> {
    let indexes = app.node.admin().indexes().await;
    Json(json!({ "indexes": indexes }))
}

pub(crate) async fn verify(State(app): State<AppState>) -> Result<Json<Value>, ErrorResponse> {
    let checks = app.node.admin().verify_indexes().await?;
    Ok(Json(json!({ "indexes": checks })))
}

async fn page(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    let lookup = lookup(&app.node, request.uri())?;
    let page = lookup.await?;
    Ok(respond(json!(page).to_string(), page.is_checked))
}

async fn count(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    let lookup = lookup(&app.node, request.uri())?;
    let Findings { count, unchecked, .. } = lookup.request.send(Wanted::Count).await?;
    let is_checked = unchecked == 0;
    Ok(respond(json!({ "count": count, "is_checked": is_checked }).to_string(), is_checked))
}

fn respond(json: String, is_checked: bool) -> Response {
    let mut response = json_response(json.into());
    if !is_checked {
        response.headers_mut().insert(CAVEAT, HeaderValue::from_static("index_unchecked"));
    }
    response
}

async fn page_with_replies(
    State(app): State<AppState>,
    mut request: Request,
) -> Result<Response, ErrorResponse> {
    let route = find_query(&app.node, request.uri())?;
    let mut parameters: Parameters = query::fields(request.uri())?;
    let query = encode_query(route, &parameters.arguments.take().unwrap_or_default())?;
    let lookup = lookup_with(&app.node, request.uri(), parameters)?;

    let mut found = lookup.request.found_rows().await?;
    let mut rejected = 0;
    let hook = request.extensions().get::<AdmittedByHook>().cloned();
    if let Some(hook) = hook {
        match hook.retain_admitted(&mut request, route, &mut found.rows).await {
            Ok(count) => rejected = count,
            Err(undecided) => return Ok(*undecided),
        }
    }

    // These errors name no entity, and `tumen status` doesn't show them.
    let Replies { rows, next, is_checked } = lookup.request.ask_all(found, &query).await?;
    let mut results = Vec::new();
    for (row, reply) in rows {
        let Found { key, value } = lookup.read(&row)?;
        results.push(format!(r#"{{"key":{},"value":{value},{}}}"#, json!(key), reply_field(route, reply)));
    }
    let page = format!(
        r#"{{"found":[{}],"next":{},"is_checked":{is_checked},"refused":{rejected}}}"#,
        results.join(","),
        json!(next)
    );
    Ok(respond(page, is_checked))
}

fn lookup(node: &Node, uri: &Uri) -> Result<Lookup<Value>, ErrorResponse> {
    lookup_with(node, uri, query::fields(uri)?)
}

fn lookup_with(node: &Node, uri: &Uri, parameters: Parameters) -> Result<Lookup<Value>, ErrorResponse> {
    let Parameters { prefix, from, to, after, limit, descending, arguments } = parameters;
    if arguments.is_some() {
        return Err(ErrorResponse::bad_request("the parameter arguments needs /query/NAME after the index"));
    }

    let bounds = JsonLookup { equal: values(uri)?, prefix, from, to };
    let lookup = node.indexes().lookup_json(&segment(uri, 1)?, &segment(uri, 2)?, &bounds)?;
    let lookup = lookup.limit(limit.unwrap_or(PAGE_LEN_DEFAULT)).after(after);
    Ok(if descending == Some(true) { lookup.descending() } else { lookup })
}

/// Returns the parts that the parameters `value` and `none` fix. The hook decides on the same texts that the lookup uses.
///
/// No text stands for none, so a user's name can't be mistaken for it. `none` has the place of its part, because clients keep
/// the order only among parameters with the same name.
pub(crate) fn values(uri: &Uri) -> Result<Vec<Option<String>>, ErrorResponse> {
    let invalid = || {
        ErrorResponse::bad_request(
            "the parameter none names a part once, counted from 0; each part before it needs a value or none",
        )
    };
    let mut values = Vec::new();
    let mut places = BTreeSet::new();
    for (name, text) in query::all(uri)? {
        if name == "value" {
            values.push(Some(text));
        } else if name == "none" && !text.parse().is_ok_and(|place: usize| places.insert(place)) {
            return Err(invalid());
        }
    }

    for place in places {
        if place > values.len() {
            return Err(invalid());
        }
        values.insert(place, None);
    }
    Ok(values)
}

/// Returns the query that the path names.
fn find_query<'a>(node: &'a Node, uri: &Uri) -> Result<&'a JsonRoute, ErrorResponse> {
    let kind = segment(uri, 1)?;
    let name = segment(uri, 4)?;
    let queries = node.json().queries_of(&kind);
    queries.iter().copied().find(|route| route.name == name).ok_or_else(|| {
        let names: Vec<&str> = queries.iter().map(|route| route.name).collect();
        ErrorResponse::not_found(format!(
            "the kind {kind:?} has no query {name:?} over HTTP; those with #[http] or queries_http are {names:?}"
        ))
    })
}

fn encode_query(route: &JsonRoute, arguments: &str) -> Result<EncodedQuery, ErrorResponse> {
    let body = json_body::read_message(route, arguments).map_err(|err| {
        ErrorResponse::bad_request(format!(
            "the parameter arguments is not a valid {:?}: {err}; GET /openapi.json describes it",
            route.name
        ))
    })?;
    Ok(EncodedQuery { name: route.message_name, body })
}

/// Returns the field `reply` or `error` of a result. A reply stays text, because it may be nested too deeply for a [`Value`].
fn reply_field(route: &JsonRoute, reply: Reply) -> String {
    let json = reply.map_err(Error::from).and_then(|reply| {
        let json = (route.write_reply)(&reply, Encoding::Named);
        json.map_err(|err| Error::failed(format!("the reply has no JSON form: {err}")))
    });
    match json {
        Ok(json) => format!(r#""reply":{}"#, String::from_utf8_lossy(&json)),
        Err(err) => format!(r#""error":{}"#, ErrorResponse::from(err).into_json(Audience::current())),
    }
}
