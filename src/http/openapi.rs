//! `GET /openapi.json`: an OpenAPI 3.1 description of the built-in routes and of those that the application registered.

#[cfg(feature = "entities")]
mod lookups;

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::State;
use serde_json::{Map, Value, json};

use super::app::AppState;
use super::operations::{CHILD_PARAMETERS, MESSAGE_PARAMETERS, OPERATIONS, Operation, WATCH_PARAMETERS};
use super::requests::parameters::LAST_EVENT_ID;
use crate::json::{JsonInterface, JsonRoute, Receiver, RouteDocs};
use crate::node::Node;

pub(super) async fn show(State(app): State<AppState>) -> Json<Value> {
    Json(describe(app.node.json(), |paths| add_lookups(paths, &app.node)))
}

#[cfg(feature = "entities")]
fn add_lookups(paths: &mut Paths, node: &Node) {
    for (kind, index) in node.indexes().all().filter(|(_, index)| index.is_http) {
        lookups::add(paths, kind, &index, &node.json().queries_of(kind));
    }
}

#[cfg(not(feature = "entities"))]
const fn add_lookups(_: &mut Paths, _: &Node) {}

/// Returns the path of each built-in operation.
pub(super) fn built_in_paths() -> impl Iterator<Item = &'static str> {
    OPERATIONS.iter().map(|operation| operation.path).collect::<Vec<_>>().into_iter()
}

#[derive(Default)]
struct Paths {
    json: Value,
    ids: BTreeSet<String>,
}

impl Paths {
    /// Adds an operation. Its id, from which generators name a function, is `words` in camel case, numbered if that is taken.
    fn add(&mut self, method: &str, path: &str, words: &str, mut operation: Value) {
        let mut stem = String::new();
        for word in words.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty()) {
            let (first, rest) = word.split_at(1);
            let first = if stem.is_empty() { first.to_lowercase() } else { first.to_uppercase() };
            stem.extend([first.as_str(), rest]);
        }
        let mut ids =
            std::iter::once(stem.clone()).chain((2..u32::MAX).map(|number| format!("{stem}{number}")));
        operation["operationId"] = json!(ids.find(|id| self.ids.insert(id.to_lowercase())));
        self.json[path][method] = operation;
    }
}

fn describe(application: &JsonInterface, add_more: impl FnOnce(&mut Paths)) -> Value {
    let mut paths = Paths::default();
    for &Operation { method, path, parameters, request, response, summary } in OPERATIONS.iter() {
        let method = method.to_lowercase();
        let mut operation = operation(path, parameters, [request, response].map(content), summary);
        if request.contains('!') {
            operation["requestBody"]["required"] = true.into();
        }
        let ending = if path.ends_with('/') { "keys" } else { "" };
        paths.add(&method, path, &format!("{method} {} {ending}", path.replace('{', "by ")), operation);
    }

    for route in &application.routes {
        paths.add("post", &route.path(), &format!("{} {}", route.kind, route.name), message(route));
    }
    for (kind, events) in &application.events {
        let path = format!("/entities/{kind}/{{key}}/events");
        let stream = event_content(&(events.schema)(), "The event `start` or `missed`.", "unreadable:string");
        let operation =
            operation(&path, WATCH_PARAMETERS, [None, Some(stream)], &format!("Follow the events of {kind}"));
        paths.add("get", &path, &format!("{kind} events"), operation);
    }
    add_more(&mut paths);

    json!({
        "openapi": "3.1.0",
        "info": { "title": "tumen", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }, {}],
        "paths": paths.json,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "responses": { "Error": {
                "description": "The request failed. `changed` is true, false, or null if the node cannot know.",
                "content": error_content(&error_fields("")),
            } },
        },
    })
}

fn message(route: &JsonRoute) -> Value {
    let parameters = match route.receiver {
        Receiver::EntityHandler if route.is_stream => "Idempotency-Key",
        Receiver::EntityHandler => MESSAGE_PARAMETERS,
        Receiver::Worker => "Idempotency-Key",
        Receiver::Child => CHILD_PARAMETERS,
        Receiver::EntityQuery => "",
    };
    let bodies = route.schemas().map(|schema| Some(json!({ "application/json": { "schema": schema } })));
    let mut operation =
        operation(&route.path(), parameters, bodies, &format!("Send {} to {}", route.name, route.kind));
    let [request, reply] = route.schemas();
    if route.is_stream {
        operation["responses"]["2XX"] = json!({
            "description": "An event for each item. Only a stream that ends with the event `end` is complete; `failed` has an error.",
            "content": event_content(reply, "The event `end`: the stream is complete.", ""),
        });
    }
    let is_value = request.get("type").is_some_and(|it| it != "object" && it != "null");
    operation["requestBody"]["required"] = (is_value || request.get("required").is_some()).into();
    // Generators take the type of the reply from the lowest exact status.
    operation["responses"]["200"] = operation["responses"]["2XX"].clone();
    if route.receiver == Receiver::EntityHandler && !route.is_stream {
        operation["responses"]["202"] =
            json!({ "description": "With send=true: the message is stored. The body is empty." });
    }
    if route.waits {
        operation["responses"]["202"] = json!({
            "description": "Not yet: the query has waited without a result. Send the request again.",
            "content": { "application/json": { "schema": { "type": "null" } } },
        });
    }
    add_docs(&mut operation, &route.docs);
    operation
}

/// Describes the data of all events of a response, because generated clients yield it whatever the event's name is. In
/// addition to items and `failed` there is a mark, with a description and fields.
fn event_content(item: &Value, mark_description: &str, mark_fields: &str) -> Value {
    let mut mark = object(mark_fields);
    mark["description"] = mark_description.into();
    mark["additionalProperties"] = false.into();

    let mut failed = error_body(&error_fields("type:string value"));
    failed["description"] = "The event `failed`, which ends the response.".into();
    json!({ "text/event-stream": { "schema": { "anyOf": [item, mark, failed] } } })
}

fn operation(path: &str, parameters: &str, [request, response]: [Option<Value>; 2], summary: &str) -> Value {
    let in_path = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let last_event = parameters.contains("Last-Event-ID").then_some(LAST_EVENT_ID);
    let others = parameters.split_whitespace().chain(last_event).map(|name| {
        let place = if name.starts_with(char::is_uppercase) { "header" } else { "query" };
        parameter(name.trim_end_matches('!'), place, name.ends_with('!'))
    });
    let mut operation = json!({
        "summary": summary,
        "tags": [path.split('/').nth(1)],
        "parameters": in_path.map(|name| parameter(name, "path", true)).chain(others).collect::<Vec<_>>(),
        "responses": { "2XX": { "description": "Success" }, "default": { "$ref": "#/components/responses/Error" } },
    });
    if let Some(content) = request {
        operation["requestBody"]["content"] = content;
    }
    if let Some(content) = response {
        operation["responses"]["2XX"]["content"] = content;
    }
    operation
}

fn parameter(name: &str, place: &str, required: bool) -> Value {
    let kind = match name {
        "send" | "force" | "lost" | "watch" | "retain" | "local" | "names" | "gaps" | "check"
        | "descending" | "forget_keys" | "all" | "projections" => "boolean",
        "delay_ms" | "max_age_ms" | "limit" | "add" | "shard_index" => "integer",
        _ => "string",
    };
    json!({ "name": name, "in": place, "required": required, "schema": { "type": kind } })
}

/// Adds the doc comments of a method and its typed error. The first paragraph of the comment is the summary.
fn add_docs(operation: &mut Value, RouteDocs { text, parameters, error }: &RouteDocs) {
    if let Some(summary) = text.split("\n\n").next().filter(|summary| !summary.is_empty()) {
        operation["summary"] = summary.replace('\n', " ").into();
        operation["description"] = (*text).into();
    }
    for (name, text) in *parameters {
        let place = format!("/requestBody/content/application~1json/schema/properties/{name}");
        if let Some(property) = operation.pointer_mut(&place) {
            property["description"] = (*text).into();
        }
    }
    if let Some((name, schema)) = error {
        let mut typed = error_fields("type! value!");
        typed["properties"]["type"] = json!({ "type": "string", "enum": [name] });
        typed["properties"]["value"] = schema();
        operation["responses"]["default"] = json!({
            "description": format!("The request failed. If `type` is `{name}`, `value` is the method's own error."),
            "content": error_content(&json!({ "anyOf": [typed, error_fields("")] })),
        });
    }
}

fn error_fields(further: &str) -> Value {
    let mut fields = object(&format!("code:string! message:string! changed! {further}"));
    fields["properties"]["changed"] = json!({ "type": ["boolean", "null"] });
    fields["properties"]["id"] = json!({ "type": "string" });
    fields["properties"]["cause"] = object("code:string! message:string! actor!");
    fields
}

fn error_content(error: &Value) -> Value {
    json!({ "application/json": { "schema": error_body(error) } })
}

fn error_body(error: &Value) -> Value {
    json!({ "type": "object", "properties": { "error": error }, "required": ["error"] })
}

fn content(body: &str) -> Option<Value> {
    let media_type = match body {
        "" => return None,
        "json" => "application/json",
        "text" => "text/plain",
        "bytes" => "*/*",
        "lines" => "application/x-ndjson",
        "events" => "text/event-stream",
        fields => return Some(json!({ "application/json": { "schema": object(fields) } })),
    };
    Some(json!({ media_type: { "schema": {} } }))
}

/// The schema of an object with these fields, as an [`Operation`] lists them.
fn object(fields: &str) -> Value {
    let mut properties = Map::new();
    let mut required = Vec::new();
    for field in fields.split_whitespace() {
        let bare = field.trim_end_matches('!');
        let (name, kind) = bare.split_once(':').unwrap_or((bare, ""));
        let schema = match kind {
            "" => json!({}),
            "array" => json!({ "type": kind, "items": {} }),
            _ => json!({ "type": kind }),
        };
        properties.insert(name.to_owned(), schema);
        required.extend(field.ends_with('!').then_some(name));
    }
    json!({ "type": "object", "properties": properties, "required": required })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_has_exactly_the_routes_of_the_router() {
        let mut paths = describe(&JsonInterface::default(), |_| {})["paths"].as_object().unwrap().clone();
        let (router, _) = include_str!("routes.rs").split_once(".fallback(").unwrap();
        let routers = [router, include_str!("entities/routes.rs")];
        for route in routers.into_iter().flat_map(|router| router.split(".route(").skip(1)) {
            let path = route.split('"').nth(1).unwrap().replace('*', "");
            // The first two only return errors. The application's messages have a path each.
            if path == "/kv" || path == "/kv/" || path.ends_with("{message}") {
                continue;
            }
            let described = paths.remove(&path).unwrap_or_else(|| panic!("add {path} to operations.txt"));
            for method in ["get", "put", "post", "delete"] {
                let is_served = route.replace("kv()", "get( put( delete(").contains(&format!("{method}("));
                assert_eq!(described.get(method).is_some(), is_served, "{method} {path}");
            }
        }
        assert_eq!(paths, Map::new());
    }
}
