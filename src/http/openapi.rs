//! `GET /openapi.json`: an OpenAPI 3.1 description of the built-in routes and of those that the application registered.

use axum::Json;
use axum::extract::State;
use serde_json::{Map, Value, json};

use super::app::AppState;
use crate::json::{JsonRoute, Receiver, RouteDocs};

/// The built-in routes. A parameter with a capital is a header, and one that ends with `!` is required.
const OPERATIONS: &str = include_str!("openapi/operations.txt");
const ERROR_FIELDS: &str = "code:string message:string changed";

pub(super) async fn show(State(app): State<AppState>) -> Json<Value> {
    let mut description = describe(&app.node.json().routes);
    for (kind, events) in &app.node.json().events {
        let path = format!("/entities/{kind}/{{key}}/events");
        let summary = format!("Follow the events of {kind}");
        let stream = json!({ "text/event-stream": { "schema": (events.schema)() } });
        description["paths"][&path]["get"] =
            operation(&path, "after Last-Event-ID", [None, Some(stream)], &summary);
    }
    Json(description)
}

/// Returns the path of each built-in operation.
pub(super) fn built_in_paths() -> impl Iterator<Item = &'static str> {
    OPERATIONS.lines().skip(1).filter_map(|line| line.split(' ').nth(1))
}

fn describe(routes: &[JsonRoute]) -> Value {
    let mut paths = json!({});
    for line in OPERATIONS.lines().skip(1) {
        let columns: Vec<&str> = line.split('|').map(str::trim).collect();
        let [route, parameters, request, response, summary] = columns[..] else { continue };
        let Some((method, path)) = route.split_once(' ') else { continue };
        paths[path][method.to_lowercase()] =
            operation(path, parameters, [request, response].map(content), summary);
    }
    for route in routes {
        let bodies = route.schemas().map(|schema| json!({ "application/json": { "schema": schema } }));
        let parameters = if route.receiver == Receiver::EntityQuery { "" } else { "Idempotency-Key" };
        let sends = if route.receiver == Receiver::EntityHandler { "send delay_ms" } else { "" };
        let parameters = &format!("{parameters} {sends}");
        let summary = format!("Send {} to {}", route.name, route.kind);
        paths[route.path()]["post"] = operation(&route.path(), parameters, bodies.map(Some), &summary);
        add_docs(&mut paths[route.path()]["post"], &route.docs);
    }
    let error = json!({ "type": "object", "properties": { "error": object(ERROR_FIELDS) } });
    json!({
        "openapi": "3.1.0",
        "info": { "title": "tumen", "version": env!("CARGO_PKG_VERSION") },
        "security": [{ "token": [] }, {}],
        "paths": paths,
        "components": {
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
            "responses": { "Error": {
                "description": "The request failed. `changed` is true, false, or null if the node cannot know.",
                "content": { "application/json": { "schema": error } },
            } },
        },
    })
}

fn operation(path: &str, parameters: &str, [request, response]: [Option<Value>; 2], summary: &str) -> Value {
    let parameter = |name: &str, place: &str, required: bool| json!({ "name": name, "in": place, "required": required, "schema": { "type": "string" } });
    let in_path = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let others = parameters.split_whitespace().map(|name| {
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
        let mut fields = object(ERROR_FIELDS);
        fields["properties"]["type"] = json!({ "type": "string" });
        fields["properties"]["value"] =
            json!({ "anyOf": [schema(), { "description": "A value of another type" }] });
        operation["responses"]["default"] = json!({
            "description": format!("The request failed. If `type` is `{name}`, `value` is the method's own error."),
            "content": { "application/json": { "schema": { "type": "object", "properties": { "error": fields } } } },
        });
    }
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

/// The schema of an object with these fields, each as `name` or `name:type`.
fn object(fields: &str) -> Value {
    let mut properties = Map::new();
    properties.extend(fields.split_whitespace().map(|field| match field.split_once(':') {
        Some((name, kind)) => (name.to_owned(), json!({ "type": kind })),
        None => (field.to_owned(), json!({})),
    }));
    json!({ "type": "object", "properties": properties })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_description_has_exactly_the_routes_of_the_router() {
        let mut paths = describe(&[])["paths"].as_object().unwrap().clone();
        let (router, _) = include_str!("routes.rs").split_once(".fallback(").unwrap();
        for route in router.split(".route(").skip(1) {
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
