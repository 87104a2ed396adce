//! Responds to the queries of other nodes, with a table from each keyword to its handler.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::Serialize;
use serde_json::json;
use tumen_actors::task;
use tumen_actors::transport::{IncomingRequest, ServeError};

use super::peer_query::{PeerQuery, SERVICE};
use crate::node::handle::Node;

/// Computes the response from the query's argument.
#[derive(Clone, Copy)]
enum Handler {
    /// Runs on the connection's reader, which must not wait.
    Inline(fn(&Node, &[u8]) -> Vec<u8>),
    /// Runs in a task, because it takes locks.
    Spawned(fn(&Node, &[u8]) -> Vec<u8>),
    /// Runs in a task, because it reads files or calls actors.
    Async(for<'a> fn(&'a Node, &'a [u8]) -> BoxFuture<'a, Vec<u8>>),
}

/// No request matches two keywords, so the order doesn't matter.
const HANDLERS: &[(PeerQuery, Handler)] = &[
    (PeerQuery::LOAD, Handler::Inline(|node, _| node.loads().own().to_string().into_bytes())),
    (PeerQuery::PING, Handler::Inline(read_clock)),
    (PeerQuery::SINGLETONS, Handler::Inline(|node, _| node.declarations().answer().to_vec())),
    (PeerQuery::WORK, Handler::Spawned(read_work)),
    (PeerQuery::MARGIN, Handler::Spawned(|node, query| node.margins().answer(query))),
    (PeerQuery::VIEW, Handler::Spawned(|node, _| to_json(node.views().own()))),
    (PeerQuery::LIST_SET_ASIDE, Handler::Async(|node, _| Box::pin(node.set_aside().answer(None)))),
    (PeerQuery::REMOVE_SET_ASIDE, Handler::Async(|node, name| Box::pin(node.set_aside().answer(Some(name))))),
    (
        PeerQuery::READ_SET_ASIDE,
        Handler::Async(|node, piece| Box::pin(node.set_aside().respond_for_restore(piece))),
    ),
    (PeerQuery::BEGIN_PURGE, Handler::Spawned(|node, _| to_json(node.purges().begin_here(false)))),
    (
        PeerQuery::BEGIN_PURGE_WITH_ALL_KEYS,
        Handler::Spawned(|node, _| to_json(node.purges().begin_here(true))),
    ),
    (PeerQuery::LAST_PURGE, Handler::Spawned(|node, _| to_json(node.purges().own()))),
    #[cfg(feature = "entities")]
    (PeerQuery::FIND, Handler::Async(find)),
    (PeerQuery::TOP, Handler::Spawned(read_top)),
    (PeerQuery::TREE, Handler::Async(|node, query| Box::pin(node.trees().answer(query)))),
    (PeerQuery::RESTART, Handler::Spawned(|node, actor| to_json(node.restarts().answer(actor)))),
    (PeerQuery::DELETE_WORKER, Handler::Async(delete_worker)),
];

/// Responds to other nodes for as long as the node exists.
pub(crate) fn serve(node: &Node) {
    // The node holds the transport, so a strong reference would never be freed.
    let weak = Arc::downgrade(&node.inner);
    let serve = move |batch: &mut Vec<IncomingRequest>| {
        let Some(inner) = weak.upgrade() else { return };
        let node = Node { inner };
        batch.drain(..).for_each(|request| respond(&node, request));
    };
    node.runtime().transport().serve(SERVICE, Arc::new(serve));
}

fn respond(node: &Node, IncomingRequest { body, reply, .. }: IncomingRequest) {
    let Some((handler, argument)) = find_handler(&body) else { return reply.fail(ServeError::NotServed) };
    let node = node.clone();
    let argument = argument.to_vec();
    match handler {
        Handler::Inline(handle) => reply.send(&handle(&node, &argument)),
        Handler::Spawned(handle) => {
            task::spawn(async move { reply.send(&handle(&node, &argument)) });
        }
        Handler::Async(handle) => {
            task::spawn(async move { reply.send(&handle(&node, &argument).await) });
        }
    }
}

fn find_handler(request: &[u8]) -> Option<(Handler, &[u8])> {
    HANDLERS.iter().find_map(|(query, handler)| Some((*handler, query.argument_of(request)?)))
}

fn read_clock(node: &Node, _: &[u8]) -> Vec<u8> {
    node.runtime().lease_guard().clock().unix().0.to_be_bytes().to_vec()
}

fn read_work(node: &Node, _: &[u8]) -> Vec<u8> {
    serde_json::to_vec(&node.load_surveys().own()).unwrap_or_default()
}

#[cfg(feature = "entities")]
fn find<'a>(node: &'a Node, inquiry: &'a [u8]) -> BoxFuture<'a, Vec<u8>> {
    Box::pin(async move { node.index_client().answer(inquiry).await.unwrap_or_default() })
}

fn read_top(node: &Node, query: &[u8]) -> Vec<u8> {
    to_json(node.tops().own(&serde_json::from_slice(query).unwrap_or_default()))
}

fn delete_worker<'a>(node: &'a Node, kind: &'a [u8]) -> BoxFuture<'a, Vec<u8>> {
    Box::pin(async move { to_json(node.removed_workers().answer(kind).await) })
}

fn to_json(response: impl Serialize) -> Vec<u8> {
    json!(response).to_string().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(request: &str) -> Vec<(PeerQuery, &[u8])> {
        HANDLERS.iter().filter_map(|(it, _)| Some((*it, it.argument_of(request.as_bytes())?))).collect()
    }

    #[test]
    fn each_request_of_0_2_0_has_one_handler() {
        for (request, query, argument) in [
            ("", PeerQuery::LOAD, ""),
            ("ping", PeerQuery::PING, ""),
            ("work", PeerQuery::WORK, ""),
            ("margin x", PeerQuery::MARGIN, "x"),
            ("singletons", PeerQuery::SINGLETONS, ""),
            ("view", PeerQuery::VIEW, ""),
            ("set-aside", PeerQuery::LIST_SET_ASIDE, ""),
            ("set-aside remove x", PeerQuery::REMOVE_SET_ASIDE, "x"),
            ("set-aside restore x", PeerQuery::READ_SET_ASIDE, "x"),
            ("purge begin", PeerQuery::BEGIN_PURGE, ""),
            ("purge begin with all keys", PeerQuery::BEGIN_PURGE_WITH_ALL_KEYS, ""),
            ("purge", PeerQuery::LAST_PURGE, ""),
            ("find x", PeerQuery::FIND, "x"),
            ("top x", PeerQuery::TOP, "x"),
            ("tree x", PeerQuery::TREE, "x"),
            ("restart x", PeerQuery::RESTART, "x"),
            ("delete-worker x", PeerQuery::DELETE_WORKER, "x"),
        ] {
            assert_eq!(query.encode(argument.as_bytes()), request.as_bytes());
            assert_eq!(matches(request), [(query, argument.as_bytes())]);
        }
    }

    #[test]
    fn an_unknown_keyword_has_no_handler() {
        for request in ["weather", "workers", "purge cancel", "set-aside rename x", "top", " "] {
            assert!(find_handler(request.as_bytes()).is_none(), "{request:?}");
        }
    }
}
