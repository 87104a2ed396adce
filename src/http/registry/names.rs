//! `GET /registry`: the registered names and their holders. This module also decodes names in paths and queries. A name
//! consists of any bytes; `%XX` stands for those that a URL cannot contain.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use bytes::Bytes;
use tumen_core::names::Name;

use crate::error::Error;
use crate::http::app::AppState;
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::http::requests::responses::tagged_by_content;
use crate::http::shapes;
use crate::node::Registration;
use crate::node::membership::unavailability;
use crate::text::text_of;

/// Number of names in a list if the request sets no limit.
pub(crate) const LIMIT: usize = 1000;
/// Maximum number of names in a list.
pub(crate) const LIMIT_MAX: usize = 10_000;

pub(crate) async fn list(
    State(app): State<AppState>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, ErrorResponse> {
    if ["partition", "epoch", "id"].iter().any(|name| query::has(&uri, name)) {
        return Ok(tagged_by_content(&headers, &workers(&app, &uri).await?));
    }
    let (prefix, limit) = list_query(&uri)?;
    let mut names: Vec<_> =
        app.node.known_holders(&prefix, limit + 1).into_iter().map(registration_shape).collect();
    if names.is_empty() {
        unavailability::check_all_names(app.node.runtime())?;
    }

    let more = names.len() > limit;
    names.truncate(limit);
    Ok(tagged_by_content(&headers, &shapes::Registry { count: names.len(), names, more }))
}

/// Returns the workers that match `?partition=P&epoch=N&id=KIND`. The last two are optional.
async fn workers(app: &AppState, uri: &Uri) -> Result<shapes::Workers, ErrorResponse> {
    #[derive(serde::Deserialize)]
    struct WorkerKey {
        partition: String,
        epoch: Option<u64>,
        id: Option<String>,
    }
    if query::has(uri, "prefix") || query::has(uri, "limit") {
        return Err(ErrorResponse::bad_request(
            "prefix and limit are for names, not for the workers of a partition",
        ));
    }

    let key: WorkerKey = query::fields(uri)?;
    let partition = app.node.admin().partition(&key.partition)?;
    let workers = app.node.admin().registered_workers(partition.id).await?.into_iter().map(|worker| {
        shapes::RegisteredWorker {
            partition: partition.name.clone(),
            epoch: worker.epoch.0,
            id: worker.id.to_string(),
            node: worker.node.node.to_string(),
            boot: format!("{:x}", worker.node.boot.0),
        }
    });
    let workers = workers.filter(|worker| {
        key.epoch.is_none_or(|epoch| epoch == worker.epoch)
            && key.id.as_ref().is_none_or(|id| *id == worker.id)
    });
    Ok(shapes::Workers { workers: workers.collect() })
}

pub(crate) async fn show(
    State(app): State<AppState>,
    uri: Uri,
) -> Result<Json<shapes::Registered>, ErrorResponse> {
    let name = name_in_path(&uri)?;
    if let Some(found) = app.node.known_holder(name.as_bytes()) {
        return Ok(Json(registration_shape(found)));
    }

    unavailability::check_name(app.node.runtime(), &name)?;
    Err(ErrorResponse::not_found(match app.node.name_client().child_info(&name) {
        Some(_) => {
            format!("the child {name} does not run at present; GET /children returns its state")
        }
        None => format!("no actor is registered under {name}"),
    }))
}

fn registration_shape(found: Registration) -> shapes::Registered {
    let Registration { name, fence, node, actor, kind, value } = found;
    shapes::Registered {
        name: text_of(name.as_bytes()),
        kind: kind.map(|kind| kind.to_string()),
        node: node.node.to_string(),
        boot: format!("{:x}", node.boot.0),
        actor,
        fence: fence.0,
        value: text_of(&value),
    }
}

/// Returns the name, which is the second segment of the path. `%XX` is decoded.
pub(crate) fn name_in_path(uri: &Uri) -> Result<Name, ErrorResponse> {
    let encoded = uri.path().split('/').nth(2).unwrap_or_default();
    let bytes = decode_bytes(encoded)?;
    Name::new(&bytes).map_err(|err| Error::BadName(err).into())
}

/// Returns the prefix of the requested names and the maximum number of results: `?prefix=P&limit=N`.
pub(crate) fn list_query(uri: &Uri) -> Result<(Bytes, usize), ErrorResponse> {
    let expected = format!("a whole number from 1 to {LIMIT_MAX}");
    let limit = query::parsed(uri, "limit", &expected)?.unwrap_or(LIMIT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(ErrorResponse::bad_request(format!("limit must be {expected}")));
    }
    Ok((query::bytes(uri, "prefix").unwrap_or_default(), limit))
}

/// Decodes a name in a path.
pub(crate) fn decode_bytes(encoded: &str) -> Result<Bytes, ErrorResponse> {
    query::percent_decoded(encoded.as_bytes()).ok_or_else(|| {
        ErrorResponse::bad_request("the name contains a % without two hexadecimal digits after it")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_may_hold_any_bytes_and_are_shown_as_text() {
        let of =
            |path: &'static str| name_in_path(&Uri::from_static(path)).map(|name| text_of(name.as_bytes()));
        assert_eq!(of("/children/a%2Fb%20c/move").unwrap(), "a/b c");
        assert_eq!(of("/registry/%E2%82%AC+").unwrap(), "€+");
        assert_eq!(of("/registry/%ff%00").unwrap(), "\\xff\\x00");
        assert!(of("/registry/%f").is_err() && of("/registry/").is_err());
        assert!(name_in_path(&format!("/registry/{}", "a".repeat(1025)).parse().unwrap()).is_err());
    }

    #[test]
    fn a_list_is_asked_for_by_prefix_and_bounded() {
        let of = |query: &str| list_query(&format!("/registry{query}").parse().unwrap());
        assert_eq!(of("").unwrap(), (Bytes::new(), LIMIT));
        assert_eq!(of("?prefix=a%2F&limit=10000").unwrap(), (Bytes::from_static(b"a/"), 10_000));
        for bad in ["?limit=0", "?limit=10001", "?limit=x"] {
            assert!(of(bad).is_err(), "{bad}");
        }
    }
}
