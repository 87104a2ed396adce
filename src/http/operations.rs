//! The list of tumen's routes, for their description and for the check of their parameters.

use std::sync::LazyLock;

use axum::http::Method;

/// Parameters of the application's messages. Only some messages support each.
pub(super) const MESSAGE_PARAMETERS: &str = "Idempotency-Key send delay_ms";
/// Parameters of the messages to children.
pub(super) const CHILD_PARAMETERS: &str = "shard_key shard_index";
/// Parameters of the lookups in an index.
const LOOKUP_PARAMETERS: &str = "value none prefix from to after limit descending arguments";
/// Parameters of the events of an entity.
pub(super) const WATCH_PARAMETERS: &str = "after Last-Event-ID";

/// The built-in routes.
pub(super) static OPERATIONS: LazyLock<Vec<Operation>> = LazyLock::new(|| {
    include_str!("openapi/operations.txt").lines().skip(1).filter_map(Operation::parse).collect()
});

/// One line of the list. A parameter or field that ends with `!` is required.
#[derive(Clone, Copy, Default)]
pub(crate) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// One with a capital is a header.
    pub(super) parameters: &'static str,
    /// A type of content, or the fields of an object, each as `name` or `name:type`.
    pub(super) request: &'static str,
    pub(super) response: &'static str,
    pub(super) summary: &'static str,
}

impl Operation {
    fn parse(line: &'static str) -> Option<Self> {
        let columns: Vec<&str> = line.split('|').map(str::trim).collect();
        let [route, parameters, request, response, summary] = columns[..] else { return None };
        let (method, path) = route.split_once(' ')?;
        Some(Self { method, path, parameters, request, response, summary })
    }

    /// Finds the operation of a request. That of a message, of events or of a lookup has only parameters.
    pub(super) fn find(method: &Method, path: &str) -> Option<Self> {
        let method = if method == Method::HEAD { "GET" } else { method.as_str() };
        let only = |parameters| Some(Self { parameters, ..Self::default() });
        let mut segments: Vec<&str> = path.split('/').collect();
        match segments[..] {
            [_, "entities", _, _, _] if method == "GET" => return only(WATCH_PARAMETERS),
            [_, "entities" | "workers", _, _, _] => return only(MESSAGE_PARAMETERS),
            [_, "children", _, _, _] => return only(CHILD_PARAMETERS),
            [_, "indexes", ..] => return only(LOOKUP_PARAMETERS),
            // Their keys may contain slashes.
            [_, "kv" | "config", ..] => segments.truncate(3),
            _ => {}
        }
        let matching = OPERATIONS.iter().filter(|it| it.method == method && it.has_path(&segments));
        matching.min_by_key(|it| it.path.matches('{').count()).copied()
    }

    /// Returns the names of its parameters and headers.
    pub(super) fn parameter_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.parameters.split_whitespace().map(|it| it.trim_end_matches('!'))
    }

    fn has_path(&self, segments: &[&str]) -> bool {
        let own = self.path.split('/');
        own.clone().zip(segments).all(|(own, other)| own == *other || own.starts_with('{'))
            && own.count() == segments.len()
    }
}
