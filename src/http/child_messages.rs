//! The last steps of `POST /children/{kind}/{name}/{message}`. [`super::messages`] reads the request.

use bytes::Bytes;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::encoding::Encoding;
use tumen_core::names::Name;
use tumen_core::partitions::request::Reply;

use crate::error::{Error, Result};
use crate::json::JsonRoute;
use crate::node::{Address, Node, knowledge};

/// Calls the child with this name, if it has the route's kind.
pub(super) async fn call(
    node: &Node,
    route: &JsonRoute,
    name: &str,
    body: Bytes,
    encoding: Encoding,
    options: CallOptions,
) -> Result<Reply> {
    let name = Name::new(name)?;
    // An actor of another kind may handle the same message without offering it over HTTP.
    if !has_kind(node, &name, route.kind) {
        knowledge::check_name(node.runtime(), &name)?;
        return Err(Error::NotFound(format!("there is no child {name} of the kind {}", route.kind)));
    }
    let call = |id| node.name_client().call_encoded(&name, id, body.clone(), options);
    let sender = node.message_sender();
    match sender.message_address(route.message_name, encoding) {
        Address { id, moved: None } => call(id).await,
        Address { moved: Some(path), .. } => {
            sender.try_paths(path, encoding, |_, id| call(id), |it| it.as_ref().ok()?.as_ref().err()).await
        }
    }
}

fn has_kind(node: &Node, name: &Name, kind: &str) -> bool {
    let children = node.name_client();
    let child = children.child_info(name).or_else(|| children.child_info(&node.names().aliases().get(name)?));
    child.is_some_and(|child| child.spec.kind.as_str() == kind)
}
