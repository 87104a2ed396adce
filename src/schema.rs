//! JSON Schemas of serde types, found by observing what their `Deserialize` requests. A schema is either right or left
//! open.
//!
//! A field is required if the type reports it as missing. A type that accepts any form of input
//! (`untagged`, `tag`) gets the schema that allows everything, and so does a type within itself.

pub(crate) mod names;
mod probe;
mod sample;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use self::probe::{ProbeOutcome, Request, Shape, Step};

/// Depth from which a schema is left open. A description stays within the 128 levels that JSON parsers commonly accept.
const DEPTH_MAX: usize = 24;
/// Number of probes after which the rest of a schema is left open. Types that contain each other have very many paths.
const PROBES_MAX: usize = 10_000;
/// Name of no variant, which only `#[serde(other)]` accepts.
const UNKNOWN_VARIANT: &str = "\0";

/// The description of a type.
pub(crate) struct Schema {
    pub(crate) json: Value,
    /// True if the type contains itself through options and newtypes alone, as `struct Depth(Option<Box<Depth>>)` does. A JSON
    /// parser then recurses without reading input, until its stack overflows.
    pub(crate) is_endless: bool,
}

pub(crate) fn of<T: DeserializeOwned>() -> Schema {
    of_any(probe::follow::<T>)
}

fn of_any(follow: fn(&[Step]) -> ProbeOutcome) -> Schema {
    let mut walk = Walk::new(follow);
    let request = walk.request(None);
    Schema { json: walk.describe(request), is_endless: walk.is_endless }
}

/// A walk through all places of a type.
struct Walk {
    follow: fn(&[Step]) -> ProbeOutcome,
    path: Vec<Step>,
    /// The request before each step of the path.
    outer: Vec<Request>,
    probes: usize,
    is_endless: bool,
}

impl Walk {
    const fn new(follow: fn(&[Step]) -> ProbeOutcome) -> Self {
        Self { follow, path: Vec::new(), outer: Vec::new(), probes: 0, is_endless: false }
    }

    /// Describes the place at the end of the path.
    fn describe(&mut self, request: Option<Request>) -> Value {
        let Some(request) = request else { return json!({}) };
        if let Some(at) = self.outer.iter().position(|outer| *outer == request) {
            self.is_endless |= self.path[at..].iter().all(|step| *step == Step::Inner);
            return json!({});
        }
        self.outer.push(request);
        let schema = self.describe_shape(request.shape);
        self.outer.pop();
        schema
    }

    fn describe_shape(&mut self, shape: Shape) -> Value {
        match shape {
            Shape::Any | Shape::UnitVariant => json!({}),
            Shape::Null => json!({ "type": "null" }),
            Shape::Boolean => json!({ "type": "boolean" }),
            Shape::Integer => json!({ "type": "integer" }),
            Shape::Unsigned => json!({ "type": "integer", "minimum": 0 }),
            Shape::Number => json!({ "type": "number" }),
            Shape::Text => json!({ "type": "string" }),
            Shape::Bytes => {
                json!({ "type": ["array", "string"], "items": { "type": "integer", "minimum": 0 } })
            }
            Shape::Optional => json!({ "anyOf": [self.describe_step(Step::Inner), { "type": "null" }] }),
            Shape::Newtype => self.describe_step(Step::Inner),
            Shape::Sequence => json!({ "type": "array", "items": self.describe_items() }),
            Shape::Tuple(0) => json!({ "type": "array" }),
            Shape::Tuple(len) => {
                let elements = (0..len.min(PROBES_MAX)).map(|at| self.describe_step(Step::Element(at)));
                json!({ "type": "array", "prefixItems": elements.collect::<Vec<_>>() })
            }
            Shape::Map => {
                json!({ "type": "object", "additionalProperties": self.describe_step(Step::MapValue) })
            }
            Shape::Struct(fields) => self.describe_struct(fields),
            Shape::Enum(variants) => self.describe_variants(variants),
        }
    }

    fn describe_step(&mut self, step: Step) -> Value {
        let request = self.request(Some(step));
        self.path.push(step);
        let schema = self.describe(request);
        self.path.pop();
        schema
    }

    /// A handwritten visitor may expect another type for each element.
    fn describe_items(&mut self) -> Value {
        let [first, second] = [0, 1].map(|at| self.request(Some(Step::Element(at))));
        if second.is_none() || second == first { self.describe_step(Step::Element(0)) } else { json!({}) }
    }

    fn describe_struct(&mut self, names: &[&'static str]) -> Value {
        let mut required = self.required_fields(names);
        let mut fields = Map::new();
        for &name in names {
            let mut schema = self.describe_step(Step::Field(name));
            if let Some(main) = self.main_name(name).filter(|main| *main != name) {
                schema["deprecated"] = true.into();
                schema["description"] = format!("Another name of {main}. Send only one of them.").into();
                required.retain(|it| *it != main);
            }
            fields.insert(name.to_owned(), schema);
        }
        // An enum with `tag` and `content` looks like this, and only some of its variants need the content.
        if let [tag, content] = *names
            && fields[tag].get("anyOf").is_some()
            && fields[content] == json!({})
        {
            required.retain(|it| *it != content);
        }
        let mut schema = json!({ "type": "object", "properties": fields });
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        schema
    }

    /// A type reports only its first missing field, so each is supplied in turn. The search stops at a field that
    /// accepts no sample.
    fn required_fields(&self, names: &[&'static str]) -> Vec<&'static str> {
        let mut required = Vec::new();
        let mut path = self.path.clone();
        path.push(Step::OnlyGiven);
        let mut outcome = (self.follow)(&path);
        while let ProbeOutcome::MissingField(name) = outcome
            && names.contains(&name)
            && !required.contains(&name)
        {
            required.push(name);
            for text in sample::TEXTS {
                path.push(Step::Given { name, text });
                outcome = (self.follow)(&path);
                if matches!(outcome, ProbeOutcome::MissingField(_)) {
                    break;
                }
                path.pop();
            }
        }
        required
    }

    /// Supplies a field twice, so that the error contains its main name.
    fn main_name(&mut self, name: &'static str) -> Option<&'static str> {
        self.probes += 1;
        sample::TEXTS.into_iter().find_map(|text| {
            let given = Step::Given { name, text };
            match (self.follow)(&[&self.path[..], &[Step::OnlyGiven, given, given]].concat()) {
                ProbeOutcome::DuplicateField(main) => Some(main),
                _ => None,
            }
        })
    }

    fn describe_variants(&mut self, names: &[&'static str]) -> Value {
        let mut variants = Vec::new();
        for name in names {
            variants.push(match self.request(Some(Step::Variant(name))).map(|request| request.shape) {
                None => return json!({}),
                Some(Shape::UnitVariant) => json!({ "const": name }),
                Some(_) => {
                    let content = self.describe_step(Step::Variant(name));
                    json!({ "type": "object", "properties": { *name: content }, "required": [name] })
                }
            });
        }
        match self.request(Some(Step::Variant(UNKNOWN_VARIANT))).map(|request| request.shape) {
            Some(Shape::UnitVariant) => variants.push(json!({ "type": "string" })),
            None if self.may_probe() && !variants.is_empty() => {}
            _ => return json!({}),
        }
        json!({ "anyOf": variants })
    }

    /// The request at the end of the path, or one step further.
    fn request(&mut self, step: Option<Step>) -> Option<Request> {
        match self.probe(step) {
            ProbeOutcome::Reached(request) => Some(request),
            ProbeOutcome::DuplicateField(_) | ProbeOutcome::MissingField(_) | ProbeOutcome::Unknown => None,
        }
    }

    fn probe(&mut self, step: Option<Step>) -> ProbeOutcome {
        if !self.may_probe() {
            return ProbeOutcome::Unknown;
        }
        self.probes += 1;
        (self.follow)(&[&self.path[..], step.as_slice()].concat())
    }

    const fn may_probe(&self) -> bool {
        self.probes < PROBES_MAX && self.path.len() < DEPTH_MAX
    }
}
