//! `POST /entities/{kind}/{key}/{message}`, and the same for `/workers` and `/children`: calls with JSON as message and reply.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderValue, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tumen_actors::partitions::router::{CallOptions, Target};
use tumen_core::encoding::Encoding;
use tumen_core::entities::handlers::condition::Condition;
use tumen_core::partitions::request::{BODY_LEN_MAX, MessageId, Reply};
use tumen_core::supervision::{ActorName, Role};

use super::kv;
use super::streams::{StreamSlot, opening_for, respond_to_reconnect};
use super::watchers::too_many_watchers;
use crate::error::Error;
use crate::http::app::AppState;
use crate::http::children::child_messages;
use crate::http::entities;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::{json_body, query};
use crate::http::security::role::MayChange;
use crate::json::{JsonRoute, Receiver};
use crate::message::{KeyedContent, check_key};
use crate::node::{Payload, with_message_name};
use crate::text;

pub(crate) async fn call(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    answer(&app, request).await
}

/// The condition is part of the path, because a node that knows no conditions would ignore a parameter or a header.
#[cfg(feature = "entities")]
pub(crate) async fn call_if_exists(
    State(app): State<AppState>,
    request: Request,
) -> Result<Response, ErrorResponse> {
    answer_on(Condition::IfExists, &app, request).await
}

pub(crate) fn answer(
    app: &AppState,
    request: Request,
) -> impl Future<Output = Result<Response, ErrorResponse>> {
    answer_on(Condition::Always, app, request)
}

async fn answer_on(
    condition: Condition,
    app: &AppState,
    request: Request,
) -> Result<Response, ErrorResponse> {
    let route = find_route(app, request.uri())?;
    if route.is_stream
        && let Some(response) = respond_to_reconnect(request.headers())
    {
        return Ok(response);
    }

    let opening = route.is_stream.then(|| opening_for(request.headers()));
    let key = segment(request.uri(), 2)?;
    let delay = sending_delay(route, request.uri())?;
    let shard = child_messages::shard_address(route, request.uri())?;
    let options = kv::change_options(app, request.headers())?;
    let mut options = app.node.partition_client().declared(route.deadline, options);
    options.idempotent = route.is_idempotent;
    let may_change = request.extensions().get::<MayChange>().is_some();

    let (json, permit) = kv::read_body(app, request.into_body(), BODY_LEN_MAX, "the message").await?;
    let json = text::decode(&json).map_err(|err| ErrorResponse::bad_request(format!("the message {err}")))?;
    let encoding = Encoding::Named;
    let body = json_body::read_message(route, &json).map_err(|err| {
        ErrorResponse::bad_request(format!(
            "the body is not a valid {:?}: {err}; GET /openapi.json describes it",
            route.name
        ))
    })?;

    let stream = if let Some(opening) = opening { StreamSlot::take(app, opening)? } else { None };
    if route.is_stream && stream.is_none() {
        return Ok(too_many_watchers(app));
    }

    if route.receiver == Receiver::Child {
        let reply =
            child_messages::call(&app.node, route, &key, shard.as_ref(), body, encoding, options).await;
        let response =
            reply.map_err(ErrorResponse::from).and_then(|reply| respond(route, reply, encoding, stream));
        let receiver = || child_messages::receiver(&app.node, route.kind, &key, shard.as_ref());
        return response.map_err(|error| error.rejected_by(receiver));
    }

    let mut keyed =
        options.idempotency_key.map(|_| (route.read_content)(route.receiver, &body, encoding)).transpose()?;
    if let Some(keyed) = &mut keyed {
        keyed.source = Some(json.into_owned().into());
    }
    let message = app.node.message_sender().message_id(route.message_name, encoding);

    let call = Call {
        route,
        key: &key,
        message,
        body,
        keyed,
        options,
        stream,
        permit,
        condition,
        delay,
        may_change,
    };
    if route.receiver == Receiver::Worker {
        call_worker(app, call).await
    } else {
        entities::call(app, call).await
    }
}

/// A request for a worker or an entity, whose message has been read.
#[cfg_attr(not(feature = "entities"), expect(dead_code, reason = "the last fields concern only entities"))]
pub(crate) struct Call<'a> {
    pub(crate) route: &'a JsonRoute,
    pub(crate) key: &'a str,
    pub(crate) message: MessageId,
    /// The message in [`Encoding::Named`].
    pub(crate) body: Bytes,
    pub(crate) keyed: Option<Box<KeyedContent>>,
    pub(crate) options: CallOptions,
    pub(crate) stream: Option<StreamSlot>,
    /// The memory of the request's body.
    pub(crate) permit: OwnedSemaphorePermit,
    pub(crate) condition: Condition,
    /// See [`sending_delay`].
    pub(crate) delay: Option<Duration>,
    /// True if the client may change state.
    pub(crate) may_change: bool,
}

async fn call_worker(app: &AppState, call: Call<'_>) -> Result<Response, ErrorResponse> {
    let Call { route, key, message, body, mut keyed, mut options, stream, permit: _permit, .. } = call;
    let node = &app.node;
    let key = key.as_bytes();
    check_key(key)?;
    let partition = || node.partition_client().partition_of(key);
    node.partition_client().check_served(partition)?;

    // Some clients send a key with every POST.
    if route.is_query {
        keyed = None;
        options.idempotency_key = None;
    }

    let target = Target::SentKey(key);
    let encoding = Encoding::Named;
    let (reply, encoding) = match keyed {
        None => (node.runtime().router().call_target(target, message, body, options, None).await, encoding),
        Some(keyed) => {
            let payload = Payload { id: message, body, encoding };
            node.message_sender().call_keyed(target, payload, keyed, options, None).await
        }
    };
    node.partition_client().check_cause(&reply, partition)?;

    let worker =
        || ActorName::new(Role::Worker, route.kind, partition().map(|it| it.to_string()).unwrap_or_default());
    respond(route, reply, encoding, stream).map_err(|error| error.rejected_by(worker))
}

pub(crate) fn respond(
    route: &JsonRoute,
    reply: Reply,
    encoding: Encoding,
    stream: Option<StreamSlot>,
) -> Result<Response, ErrorResponse> {
    let reply = reply.map_err(|failure| Error::from(with_message_name(failure, route.message_name)))?;
    if let Some(stream) = stream {
        return stream.respond(route, &reply, encoding);
    }
    let json = (route.write_reply)(&reply, encoding);
    let json = json.map_err(|err| Error::failed(format!("the reply has no JSON form: {err}")))?;
    Ok(json_response(json))
}

/// Returns the delay if the message is to be stored, and not to be called.
pub(crate) fn sending_delay(route: &JsonRoute, uri: &Uri) -> Result<Option<Duration>, ErrorResponse> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct SendQuery {
        send: bool,
        delay_ms: Option<u64>,
    }
    if uri.query().is_none() {
        return Ok(None);
    }
    match query::fields(uri)? {
        SendQuery { send: false, delay_ms: None } => Ok(None),
        _ if route.is_stream => Err(ErrorResponse::bad_request(
            "a sent message has no reply, so it can't open a stream; omit send and delay_ms",
        )),
        SendQuery { send: true, delay_ms } if route.receiver == Receiver::EntityHandler => {
            Ok(Some(Duration::from_millis(delay_ms.unwrap_or(0))))
        }
        _ => Err(ErrorResponse::bad_request(
            "send=true is for messages that change an entity, and delay_ms needs it",
        )),
    }
}

pub(crate) fn json_response(json: Vec<u8>) -> Response {
    let mut response = Response::new(Body::from(json));
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    response.headers_mut().insert(CACHE_CONTROL, const { HeaderValue::from_static("no-store") });
    response
}

fn find_route<'a>(app: &'a AppState, uri: &Uri) -> Result<&'a JsonRoute, ErrorResponse> {
    let root = borrow_segment(uri, 0)?;
    let kind = borrow_segment(uri, 1)?;
    let name = borrow_segment(uri, 3)?;
    let routes = app.node.json().routes.iter().filter(|route| route.root() == root && route.kind == kind);
    routes.clone().find(|route| route.name == name).ok_or_else(|| {
        let names: Vec<&str> = routes.map(|route| route.name).collect();
        ErrorResponse::not_found(format!(
            "{root} of the kind {kind:?} accept no message {name:?} over HTTP; registered with #[http], handles_http or queries_http: {names:?}"
        ))
    })
}

/// Returns a segment of the path, counted from 0. `%XX` is decoded.
pub(crate) fn segment(uri: &Uri, nth: usize) -> Result<String, ErrorResponse> {
    borrow_segment(uri, nth).map(Cow::into_owned)
}

/// As [`segment`], without a copy where nothing is encoded.
pub(crate) fn borrow_segment(uri: &Uri, nth: usize) -> Result<Cow<'_, str>, ErrorResponse> {
    let encoded = uri.path().split('/').nth(nth + 1).unwrap_or_default();
    if !encoded.contains('%') {
        return Ok(Cow::Borrowed(encoded));
    }
    let text =
        query::percent_decoded(encoded.as_bytes()).and_then(|bytes| String::from_utf8(bytes.into()).ok());
    text.map(Cow::Owned).ok_or_else(|| {
        ErrorResponse::bad_request("the path must be UTF-8, with two hexadecimal digits after each %")
    })
}
