//! `POST /entities/{kind}/{key}/{message}`, and the same for `/workers` and `/children`: calls with JSON as message and reply.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use tumen_actors::partitions::router::Target;
use tumen_core::encoding::Encoding;
use tumen_core::entities::handlers::condition::Condition;
use tumen_core::entities::messages::requests::Posted;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::entities::watches::events::{EventId, QUERY_FOR_WATCH};
use tumen_core::partitions::request::{BODY_LEN_MAX, Reply};
use tumen_core::supervision::{ActorName, Role};

use super::kv;
use super::streams::{StreamSlot, opening_for, respond_to_reconnect};
use crate::entity::check_understood;
use crate::error::Error;
use crate::http::app::AppState;
use crate::http::children::child_messages;
use crate::http::entities::entity_events::{too_many_watchers, with_event_id};
use crate::http::entities::waiting_queries;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::security::role::MayChange;
use crate::json::{JsonRoute, Receiver};
use crate::message::check_key;
use crate::node::{Payload, call_instead, is_unknown_type, with_message_name};
use crate::text;

pub(crate) async fn call(State(app): State<AppState>, request: Request) -> Result<Response, ErrorResponse> {
    answer(&app, request).await
}

/// The condition is part of the path, because a node that knows no conditions would ignore a parameter or a header.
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
    let body = route.read_message(&json, encoding).map_err(|err| {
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

    if let Some(delay) = delay {
        app.node.entity_client().check_entity(route.kind, &key)?;
        let to = &format!("{}/{key}", route.kind);
        let mut marked = Vec::new();
        condition.write(&mut marked);
        marked.extend_from_slice(&body);
        app.node
            .message_client()
            .post(&Posted { to, message, name: route.message_name, delay, body: &marked }, keyed, options)
            .await?;
        return Ok(StatusCode::ACCEPTED.into_response());
    }

    let (message, body) = if route.receiver == Receiver::Worker {
        check_key(key.as_bytes())?;
        (message, body)
    } else {
        app.node.entity_client().check_entity(route.kind, &key)?;
        let mut envelope = Vec::with_capacity(Envelope::head_len(route.kind, &key) + body.len());
        Envelope::begin(route.kind, &key, message, &mut envelope);
        condition.write(&mut envelope);
        envelope.extend_from_slice(&body);
        (if route.receiver == Receiver::EntityQuery { QUERY } else { CALL }, envelope.into())
    };

    let key = key.as_bytes();
    if route.waits {
        // The primary limits the memory of waits, and other requests need this capacity for their bodies.
        drop(permit);
        return Ok(Box::pin(waiting_queries::answer(app, route, key, body, options.within)).await);
    }

    let node = &app.node;
    node.partition_client().check_served(|| node.partition_client().partition_of(key))?;
    let target = if route.receiver == Receiver::Worker { Target::SentKey(key) } else { Target::Key(key) };

    let query = (message == QUERY && may_change).then(|| body.clone());
    let call_options = options;
    // Some clients send a key with every POST. A query needs it only if it is repeated as a call.
    let unused_key = if route.is_query { keyed.take() } else { None };
    if route.is_query {
        options.idempotency_key = None;
    }

    let mut last_event = None;
    let (mut reply, encoding) = match keyed {
        None if message == QUERY && node.json().events.contains_key(route.kind) => {
            let router = node.runtime().router();
            let mut reply = router.call(key, QUERY_FOR_WATCH, body.clone(), options).await;
            last_event = reply.as_mut().ok().and_then(EventId::take_from);
            if reply.as_ref().is_err_and(is_unknown_type) {
                // The primary may have an older version, which has no events.
                reply = router.call(key, QUERY, body, options).await;
            }
            (reply, encoding)
        }
        None => (node.runtime().router().call_target(target, message, body, options, None).await, encoding),
        Some(keyed) => {
            node.message_sender()
                .call_keyed(target, Payload { id: message, body, encoding }, keyed, options, None)
                .await
        }
    };
    if let Some(query) = query
        && reply.as_ref().is_err_and(is_unknown_type)
    {
        reply = call_instead(node, query, unused_key, call_options, None).await.unwrap_or(reply);
    }

    check_understood(condition, &reply)?;
    node.partition_client().check_cause(&reply, || node.partition_client().partition_of(key))?;
    let response = respond(route, reply, encoding, stream);
    Ok(with_event_id(response.map_err(|error| error.rejected_by(|| receiver(app, route, key)))?, last_event))
}

/// Names the worker or entity to which a call goes.
fn receiver(app: &AppState, route: &JsonRoute, key: &[u8]) -> ActorName {
    if route.receiver != Receiver::Worker {
        return ActorName::new(Role::Entity, route.kind, String::from_utf8_lossy(key));
    }
    let partition = app.node.partition_client().partition_of(key);
    ActorName::new(Role::Worker, route.kind, partition.map(|it| it.to_string()).unwrap_or_default())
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
