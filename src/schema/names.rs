//! Finds the [names](tumen_core::encoding::type_names) of a type's fields and variants, with the probes that find its schema.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use tumen_core::encoding::type_names::{Content, KEY_STEP, Place, TypeNames, path_to};

use super::Walk;
use super::probe::{self, ProbeOutcome, Request, Shape, Step};

/// Number of places after which the rest of a type is truncated.
const PLACES_MAX: usize = 1024;
/// Number of a tuple's elements that are traced. serde's own tuples and arrays have no more.
const ELEMENTS_MAX: usize = 32;

/// A type whose names can be traced.
#[derive(Clone, Copy, Debug)]
pub struct TypeProbe(fn(&[Step]) -> ProbeOutcome);

/// A parameter of a child's `start`.
#[derive(Clone, Copy, Debug)]
pub struct ParameterType {
    /// The name under which its argument is stored.
    pub name: &'static str,
    /// True if it has a `#[default]`.
    pub has_default: bool,
    /// Its type.
    pub probe: TypeProbe,
}

/// The result of tracing a type.
#[derive(Default)]
pub(crate) struct Trace {
    places: BTreeMap<String, Place>,
    /// The paths of its stored collections.
    collections: Vec<String>,
    /// If it is set, fields without a default are marked as required.
    is_stored: bool,
}

impl TypeProbe {
    /// Returns the probe of a type.
    pub const fn of<T: DeserializeOwned>() -> Self {
        Self(probe::follow::<T>)
    }

    pub(crate) fn trace(self, is_stored: bool) -> Trace {
        let mut trace = Trace { is_stored, ..Trace::default() };
        trace.add_type("", self);
        trace
    }
}

impl Trace {
    /// Traces parameters as the fields of a struct.
    pub(crate) fn of_parameters(parameters: &[ParameterType], is_stored: bool) -> Self {
        let mut trace = Self { is_stored, ..Self::default() };
        trace.place("").content = Content::Struct;
        for &ParameterType { name, has_default, probe } in parameters {
            let path = path_to("", name);
            let is_optional = matches!(trace.add_type(&path, probe), Some(Shape::Optional | Shape::Any));
            trace.place(&path).is_required = is_stored && !has_default && !is_optional;
        }
        trace
    }

    pub(crate) fn into_names(self) -> TypeNames {
        TypeNames::new(self.places)
    }

    /// Returns the path of each stored collection, with the names of its items.
    pub(crate) fn items(&self) -> impl Iterator<Item = (&str, TypeNames)> {
        self.collections.iter().map(|collection| {
            let inside = |path: &str| {
                let rest = path.strip_prefix(collection.as_str())?;
                (rest.is_empty() || rest.starts_with('.')).then(|| rest.to_owned())
            };
            let mut places = BTreeMap::new();
            for (path, place) in &self.places {
                let alias_of = place.alias_of.as_deref().and_then(inside);
                places.extend(inside(path).map(|path| (path, Place { alias_of, ..place.clone() })));
            }
            // The attributes of the collection's field don't concern its items.
            places.insert(
                String::new(),
                Place { content: self.places[collection].content, ..Place::default() },
            );
            (collection.as_str(), TypeNames::new(places))
        })
    }

    fn place(&mut self, path: &str) -> &mut Place {
        self.places.entry(path.to_owned()).or_default()
    }

    fn add_type(&mut self, path: &str, TypeProbe(follow): TypeProbe) -> Option<Shape> {
        let mut walk = Walk::new(follow);
        let request = walk.request(None);
        self.add_value(&mut walk, path, request);
        request.map(|request| request.shape)
    }

    fn add_step(&mut self, walk: &mut Walk, path: &str, step: Step) {
        let request = walk.request(Some(step));
        walk.path.push(step);
        self.add_value(walk, path, request);
        walk.path.pop();
    }

    /// Adds the value at the end of the walk's path.
    fn add_value(&mut self, walk: &mut Walk, path: &str, request: Option<Request>) {
        let Some(request) = request else {
            self.place(path).content = if walk.may_probe() { Content::Hidden } else { Content::Truncated };
            return;
        };
        let has_names = matches!(request.shape, Shape::Struct(_) | Shape::Enum(_));
        if walk.outer.contains(&request) || (has_names && self.places.len() >= PLACES_MAX) {
            self.place(path).content = Content::Truncated;
            return;
        }

        self.place(path);
        if request.is_collection() {
            self.collections.push(path.to_owned());
        }
        walk.outer.push(request);
        self.add_shape(walk, path, request.shape);
        walk.outer.pop();
    }

    fn add_shape(&mut self, walk: &mut Walk, path: &str, shape: Shape) {
        match shape {
            Shape::Any => self.place(path).content = Content::Hidden,
            Shape::Optional | Shape::Newtype => self.add_step(walk, path, Step::Inner),
            Shape::Sequence => self.add_step(walk, path, Step::Element(0)),
            Shape::Tuple(len) => {
                for at in 0..len.min(ELEMENTS_MAX) {
                    self.add_position(walk, &path_to(path, &at.to_string()), Step::Element(at));
                }
            }
            Shape::Map => {
                self.add_position(walk, &path_to(path, KEY_STEP), Step::MapKey);
                self.add_step(walk, path, Step::MapValue);
            }
            Shape::Struct(fields) => self.add_fields(walk, path, fields),
            Shape::Enum(variants) => {
                for &name in variants {
                    self.add_step(walk, &path_to(path, name), Step::Variant(name));
                }
            }
            _ => {}
        }
    }

    /// A position without any names in it is left out.
    fn add_position(&mut self, walk: &mut Walk, path: &str, step: Step) {
        let count = self.places.len();
        self.add_step(walk, path, step);
        let is_collection = self.collections.last().is_some_and(|last| last == path);
        if self.places.len() <= count + 1 && self.places[path].content == Content::Other && !is_collection {
            self.places.remove(path);
        } else {
            self.place(path).is_position = true;
        }
    }

    fn add_fields(&mut self, walk: &mut Walk, path: &str, fields: &[&'static str]) {
        self.place(path).content = Content::Struct;
        let required = if self.is_stored { walk.required_fields(fields) } else { Vec::new() };
        for &name in fields {
            let main = walk.main_name(name).filter(|main| *main != name);
            let field = path_to(path, name);
            self.place(&field).is_required = required.contains(&name);
            self.place(&field).alias_of = main.map(|main| path_to(path, main));
            self.add_step(walk, &field, Step::Field(name));
        }
    }
}
