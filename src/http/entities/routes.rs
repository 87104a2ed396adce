//! The paths for entities, and for their indexes, messages, effects and projections.

use axum::Router;

use super::{entity_events, indexes, listing, stored_entities};
use crate::http::app::AppState;
use crate::http::backup;
use crate::http::messages::backlog;
use crate::http::requests::handlers::{delete, get, post};
use crate::http::workers::calls;
use crate::node::Node;

/// `absent` lists the same paths.
pub(crate) fn routes(node: &Node) -> Router<AppState> {
    indexes::routes(node)
        .route("/cluster/indexes", get(indexes::list))
        .route("/cluster/indexes/verify", post(indexes::verify))
        .route("/cluster/messages", get(backlog::backlog))
        .route("/cluster/messages/check", get(backlog::check))
        .route("/cluster/messages/failing", get(backlog::failing))
        .route("/cluster/messages/dead", get(backlog::dead))
        .route("/cluster/messages/delayed", get(backlog::delayed))
        .route("/cluster/messages/{id}", delete(backlog::discard))
        .route("/cluster/messages/{id}/retry", post(backlog::retry))
        .route("/cluster/messages/{id}/retry-afresh", post(backlog::retry_afresh))
        .route("/cluster/messages/{id}/skip", post(backlog::skip))
        .route("/cluster/projections", get(backlog::projections))
        .route("/cluster/effects", get(backlog::effects))
        .route("/backup/entity", post(backup::one_entity::restore_entity))
        .route("/entities", get(listing::kinds))
        .route("/entities/{kind}", get(listing::keys))
        .route("/entities/{kind}/{key}", get(listing::show))
        .route("/entities/{kind}/{key}/{message}", get(entity_events::watch).merge(post(calls::call)))
        .route("/entities/{kind}/{key}/{message}/if-exists", post(calls::call_if_exists))
        .route("/state/entities/{kind}", get(listing::export))
        .route(
            "/state/entities/{kind}/{key}",
            get(stored_entities::show).merge(delete(stored_entities::delete)),
        )
}
