//! The last steps of `POST /children/{kind}/{name}/{message}`. [`crate::http::workers::calls`] reads the request.

use axum::http::Uri;
use bytes::Bytes;
use tumen_actors::names::Recipient;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::encoding::Encoding;
use tumen_core::names::Name;
use tumen_core::names::children::shards::Target;
use tumen_core::partitions::request::Reply;
use tumen_core::supervision::{ActorName, Role};
use tumen_core::wire::stable_hash;

use crate::error::{Error, Result};
use crate::http::requests::error_response::ErrorResponse;
use crate::http::requests::query;
use crate::json::{JsonRoute, Receiver};
use crate::node::Node;
use crate::node::membership::unavailability;

const CHOOSE_SHARD: &str = "choose one shard with ?shard_key=KEY or ?shard_index=NUMBER";

/// A shard, and the key that has chosen it, if one has.
pub(crate) struct ShardAddress {
    target: Target,
    key: Option<Bytes>,
}

/// Names the child or shard to which a call goes.
pub(crate) fn receiver(node: &Node, kind: &str, name: &str, shard: Option<&ShardAddress>) -> ActorName {
    let shard = shard.and_then(|it| node.shard_client().find(&Name::new(name).ok()?, it.target).ok()?);
    ActorName::new(Role::Child, kind, shard.map_or_else(|| name.to_owned(), |it| it.to_string()))
}

/// Returns the shard that the parameters choose, if they choose one.
pub(crate) fn shard_address(route: &JsonRoute, uri: &Uri) -> Result<Option<ShardAddress>, ErrorResponse> {
    if route.receiver != Receiver::Child {
        return Ok(None);
    }

    match (query::key(uri, "shard_key")?, query::parsed(uri, "shard_index", "a whole number")?) {
        (None, None) => Ok(None),
        (Some(key), None) => {
            Ok(Some(ShardAddress { target: Target::Key(stable_hash(&key)), key: Some(key) }))
        }
        (None, Some(index)) => Ok(Some(ShardAddress { target: Target::Index(index), key: None })),
        (Some(_), Some(_)) => Err(ErrorResponse::bad_request(CHOOSE_SHARD)),
    }
}

/// Calls the child with this name, or a shard of the set with this name, if it has the route's kind.
pub(crate) async fn call(
    node: &Node,
    route: &JsonRoute,
    name: &str,
    shard: Option<&ShardAddress>,
    body: Bytes,
    encoding: Encoding,
    options: CallOptions,
) -> Result<Reply> {
    let name = Name::new(name)?;
    let kind = route.kind;

    // An actor of another kind may handle the same message without offering it over HTTP.
    if shard.is_some() && !node.shard_client().has_set(&name, kind) {
        unavailability::check_name(node.runtime(), &name)?;
        return Err(Error::NotFound(format!("there is no set of shards {name} of the kind {kind}")));
    }
    if shard.is_none() && !has_kind(node, &name, kind) {
        if node.shard_client().has_set(&name, kind) {
            return Err(Error::NotFound(format!("{name} is a set of shards, not a child; {CHOOSE_SHARD}")));
        }
        unavailability::check_name(node.runtime(), &name)?;
        return Err(Error::NotFound(format!("there is no child {name} of the kind {kind}")));
    }

    if let Some(ShardAddress { key: Some(key), .. }) = shard {
        node.shard_client().count_key(&name, key);
    }
    let shard = shard.map(|it| it.target);
    let id = node.message_sender().message_id(route.message_name, encoding);
    node.name_client().call_encoded(Recipient { name: &name, shard }, id, body, options).await
}

fn has_kind(node: &Node, name: &Name, kind: &str) -> bool {
    let children = node.name_client();
    let child = children.child_info(name).or_else(|| children.child_info(&node.names().aliases().get(name)?));
    child.is_some_and(|child| child.spec.kind.as_str() == kind)
}
