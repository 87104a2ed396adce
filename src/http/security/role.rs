//! The roles that each of tumen's routes needs.

use axum::http::{Method, Uri};

use crate::http::workers::calls::borrow_segment;
use crate::json::JsonRoute;
use crate::node::security::token_role::Role;

/// Marks a query whose client may also call handlers. During a deploy the same method can be a handler on the primary.
#[derive(Clone, Copy)]
pub(crate) struct MayChange;

/// Returns the least roles that permit a request to one of tumen's routes. One of them is enough.
pub(crate) fn required_roles(method: &Method, uri: &Uri, routes: &[JsonRoute]) -> &'static [Role] {
    let is_get = matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS);
    let is_post = method == Method::POST;
    match segments(uri.path()) {
        [Some("entities"), _, _, Some("events"), None] if is_get => &[Role::Client, Role::Read],
        // These files also have deleted data, and that of other clusters.
        [Some("cluster"), Some("set-aside"), Some(_), ..] => &[Role::Operate],
        _ if is_get => &[Role::Read],
        // A backup only reads, and notes its time.
        [Some("backup"), Some("cuts" | "last"), ..] => &[Role::Read],
        [Some("entities"), _, _, Some(_), None | Some("if-exists")] if is_post => {
            if is_query(uri, "entities", routes) { &[Role::Client, Role::Read] } else { &[Role::Client] }
        }
        [Some("workers"), _, _, Some(_), None] if is_post && is_query(uri, "workers", routes) => {
            &[Role::Read]
        }
        _ if is_data_path(uri.path()) => &[Role::Write],
        _ => &[Role::Operate],
    }
}

fn is_query(uri: &Uri, root: &str, routes: &[JsonRoute]) -> bool {
    let (Ok(kind), Ok(name)) = (borrow_segment(uri, 1), borrow_segment(uri, 3)) else { return false };
    routes
        .iter()
        .any(|route| route.is_query && route.root() == root && route.kind == kind && route.name == name)
}

/// Returns whether a path leads to keys, or takes messages.
pub(crate) fn is_data_path(path: &str) -> bool {
    matches!(
        segments(path),
        [Some("entities" | "indexes" | "kv" | "topics" | "workers"), ..]
            | [Some("children" | "singletons"), _, Some("echo"), None, _]
            | [Some("children"), _, _, Some(_), None]
    )
}

pub(crate) fn segments(path: &str) -> [Option<&str>; 5] {
    let mut segments = path.split('/').skip(1);
    [(); 5].map(|()| segments.next())
}
