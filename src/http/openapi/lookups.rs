//! The operations of an index: a page, a count, and a page with the replies to each query.

use serde_json::{Value, json};

use super::{Paths, error_fields, object, operation};
use crate::index::{IndexInfo, PartType};
use crate::json::JsonRoute;

const BOUNDS: &str = "value prefix from to";
const PAGING: &str = "value prefix from to after limit descending";

pub(super) fn add(paths: &mut Paths, kind: &str, index: &IndexInfo, queries: &[&JsonRoute]) {
    let path = format!("/indexes/{kind}/{}", index.name);
    let words = format!("{kind} by {}", index.name);
    let mut insert =
        |ending: &str, summary: String, parameters: &str, arguments: Option<Value>, schema: Value| {
            let path = format!("{path}{ending}");
            let response = json!({ "application/json": { "schema": schema } });
            let mut operation = operation(&path, parameters, [None, Some(response)], &summary);
            operation["description"] = index.description.into();
            if let Some(parameters) = operation["parameters"].as_array_mut() {
                // `value` is repeated for the parts of a tuple.
                parameters[0]["schema"] =
                    json!({ "type": "array", "items": { "type": "string" }, "maxItems": index.parts.len() });
                parameters.extend(none_parameter(index.parts).into_iter().chain(arguments));
            }
            paths.add("get", &path, &summary, operation);
        };

    insert("", format!("Find {words}"), PAGING, None, page(found(index), ""));
    insert("/count", format!("Count {words}"), BOUNDS, None, object("count:integer! is_checked:boolean!"));
    for route in queries {
        let [request, reply] = route.schemas();
        let mut found = found(index);
        found["description"] = "It has either `reply` or `error`.".into();
        found["properties"]["reply"] = reply.clone();
        found["properties"]["error"] = error_fields("type:string value");

        // A text, because generated clients differ in how they put an object into a URL.
        let schema =
            json!({ "type": "string", "contentMediaType": "application/json", "contentSchema": request });
        let is_required = request.get("required").is_some();
        let arguments =
            json!({ "name": "arguments", "in": "query", "required": is_required, "schema": schema });
        let summary = format!("Find {words} with {}", route.name);
        insert(
            &format!("/query/{}", route.name),
            summary,
            PAGING,
            Some(arguments),
            page(found, "refused:integer!"),
        );
    }
}

fn none_parameter(parts: &[PartType]) -> Option<Value> {
    let optional: Vec<usize> = (0..parts.len()).filter(|at| parts[*at].is_optional()).collect();
    if optional.is_empty() {
        return None;
    }
    Some(json!({
        "name": "none",
        "in": "query",
        "description": "The parts that are null, counted from 0. `value` has the others.",
        "required": false,
        "schema": { "type": "array", "items": { "type": "integer", "enum": optional } },
    }))
}

fn page(found: Value, further_fields: &str) -> Value {
    let mut page = object(&format!("found:array! next! is_checked:boolean! {further_fields}"));
    page["properties"]["found"]["items"] = found;
    page["properties"]["next"] = json!({ "type": ["string", "null"] });
    page
}

fn found(index: &IndexInfo) -> Value {
    let mut found = object("key:string! value!");
    found["properties"]["value"] = match index.parts {
        [part] => part_schema(*part),
        parts => {
            let items: Vec<_> = parts.iter().copied().map(part_schema).collect();
            json!({ "type": "array", "prefixItems": items, "minItems": parts.len(), "maxItems": parts.len() })
        }
    };
    found
}

fn part_schema(part: PartType) -> Value {
    match part {
        PartType::Integer => json!({ "type": "integer" }),
        PartType::Text => json!({ "type": "string" }),
        PartType::Bool => json!({ "type": "boolean" }),
        PartType::ShortFloat | PartType::Float => {
            json!({ "anyOf": [{ "type": "number" }, { "type": "string", "enum": ["NaN", "inf", "-inf"] }] })
        }
        PartType::Time => json!({ "type": "string", "format": "date-time" }),
        PartType::Enum(names) => json!({ "type": "string", "enum": names() }),
        PartType::Optional(part) => json!({ "anyOf": [part_schema(*part), { "type": "null" }] }),
    }
}
