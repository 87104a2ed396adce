//! `POST /entities/{kind}/{key}/{message}`: calls an entity, or stores a message for it.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tumen_actors::partitions::router::Target;
use tumen_core::encoding::Encoding;
use tumen_core::entities::messages::requests::Posted;
use tumen_core::entities::requests::{CALL, Envelope, QUERY};
use tumen_core::entities::watches::events::{EventId, QUERY_FOR_WATCH};
use tumen_core::supervision::{ActorName, Role};

use super::entity_events::with_event_id;
use super::waiting_queries;
use crate::entity::check_understood;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::workers::calls::{Call, respond};
use crate::json::Receiver;
use crate::node::{Payload, call_instead, is_unknown_type};

pub(crate) async fn call(app: &AppState, call: Call<'_>) -> Result<Response, ErrorResponse> {
    let Call {
        route,
        key,
        message,
        body,
        mut keyed,
        mut options,
        stream,
        permit,
        condition,
        delay,
        may_change,
    } = call;
    app.node.entity_client().check_entity(route.kind, key)?;

    if let Some(delay) = delay {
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

    let mut envelope = Vec::with_capacity(Envelope::head_len(route.kind, key) + body.len());
    Envelope::begin(route.kind, key, message, &mut envelope);
    condition.write(&mut envelope);
    envelope.extend_from_slice(&body);
    let message = if route.receiver == Receiver::EntityQuery { QUERY } else { CALL };
    let body = Bytes::from(envelope);
    let encoding = Encoding::Named;

    let entity = || ActorName::new(Role::Entity, route.kind, key);
    let key = key.as_bytes();
    if route.waits {
        // The primary limits the memory of waits, and other requests need this capacity for their bodies.
        drop(permit);
        return Ok(Box::pin(waiting_queries::answer(app, route, key, body, options.within)).await);
    }

    let node = &app.node;
    node.partition_client().check_served(|| node.partition_client().partition_of(key))?;
    let target = Target::Key(key);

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
    Ok(with_event_id(response.map_err(|error| error.rejected_by(entity))?, last_event))
}
