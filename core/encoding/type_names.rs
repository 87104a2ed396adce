//! The names of a type's fields and variants, and the differences between two versions of them that lose data.
//!
//! A path leads from the type to one of its names, as `.lines.price` does. Options, newtypes, lists and the values of
//! maps add nothing to a path. The type itself has the empty path.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::encode;
use crate::wire::stable_hash;

/// The step from a map to its keys.
pub const KEY_STEP: &str = "{key}";

/// The places of a type by their paths.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TypeNames {
    hash: u64,
    places: BTreeMap<String, Place>,
}

/// A field, a variant, or the type itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Place {
    /// What is known about the names below it.
    #[serde(skip_serializing_if = "is_default")]
    pub content: Content,
    /// True for an element of a tuple and for the key of a map, which aren't stored under a name.
    #[serde(skip_serializing_if = "is_default")]
    pub is_position: bool,
    /// True for a field of a stored type that has no default.
    #[serde(skip_serializing_if = "is_default")]
    pub is_required: bool,
    /// If this name is an alias, the path under which the type writes the field.
    #[serde(skip_serializing_if = "is_default")]
    pub alias_of: Option<String>,
}

/// The value at a place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Content {
    /// A plain value, a tuple or an enum.
    #[default]
    Other,
    /// A struct.
    Struct,
    /// Its type doesn't tell its names, as with `tag`, `untagged` and `flatten`.
    Hidden,
    /// Its names aren't listed, because its type contains itself or is very large.
    Truncated,
}

/// Why a type would misread the values of another version of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// It doesn't have the name.
    Missing,
    /// It has the name as an alias, and writes the field under a name that the other version doesn't read.
    OnlyAlias,
    /// It requires a field that the other version doesn't write.
    Required,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Returns the path of a name below `parent`.
pub fn path_to(parent: &str, name: &str) -> String {
    format!("{parent}.{}", name.replace('.', "%2E"))
}

/// Returns the paths above a path, the nearest first.
fn parents_of(path: &str) -> impl Iterator<Item = &str> {
    path.rmatch_indices('.').map(|(at, _)| &path[..at])
}

impl TypeNames {
    /// Creates the names of a type. The places include all parents of each place.
    pub fn new(places: BTreeMap<String, Place>) -> Self {
        Self { hash: stable_hash(&encode(&places).expect("plain data")), places }
    }

    /// Identifies this version of the type.
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns whether the type has no fields or variants that it tells.
    pub fn is_empty(&self) -> bool {
        self.places.keys().all(String::is_empty)
    }

    /// Returns whether this version has a name that `other` is known not to have.
    pub fn has_more_than(&self, other: &Self) -> bool {
        other.missing_of(self).next().is_some()
    }

    /// Returns the paths at which this version would misread the values of `recorded`, or the other way round.
    pub fn differences<'a>(&'a self, recorded: &'a Self) -> Vec<(&'a str, Difference)> {
        let mut found: Vec<_> = self.missing_of(recorded).map(|path| (path, Difference::Missing)).collect();
        for (path, place) in &self.places {
            if let Some(main) = &place.alias_of
                && recorded.places.contains_key(path)
                && !recorded.places.contains_key(main)
            {
                found.push((path.as_str(), Difference::OnlyAlias));
            }
            if place.is_required && self.is_new_field(path, recorded) {
                found.push((path.as_str(), Difference::Required));
            }
        }
        found
    }

    /// Returns the outermost names of `other` that this version doesn't have.
    fn missing_of<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let is_name = |path: &str| other.places.get(path).is_some_and(|place| !place.is_position);
        other.places.keys().map(String::as_str).filter(move |path| {
            let parent = parents_of(path).find(|parent| is_name(parent) || self.places.contains_key(*parent));
            let content = parent.and_then(|parent| self.places.get(parent)).map(|place| place.content);
            is_name(path)
                && !self.places.contains_key(*path)
                && matches!(content, Some(Content::Other | Content::Struct))
        })
    }

    /// Returns whether `recorded` has the struct of a field, but the field under none of its names.
    fn is_new_field(&self, path: &str, recorded: &Self) -> bool {
        let parent = parents_of(path).next().and_then(|parent| recorded.places.get(parent));
        let is_recorded_alias = |(alias, place): (&String, &Place)| {
            place.alias_of.as_deref() == Some(path) && recorded.places.contains_key(alias)
        };
        parent.is_some_and(|parent| parent.content == Content::Struct)
            && !recorded.places.contains_key(path)
            && !self.places.iter().any(is_recorded_alias)
    }
}

#[cfg(test)]
impl TypeNames {
    /// Parses paths. `.a!` is required, `.a?` hides its names, and `.a=.b` is an alias.
    pub(crate) fn of_paths(paths: &str) -> Self {
        let mut places = BTreeMap::from([(String::new(), Place::default())]);
        for text in paths.split_whitespace() {
            let (path, alias_of) =
                text.split_once('=').map_or((text, None), |(it, of)| (it, Some(of.into())));
            let content = if path.ends_with('?') { Content::Hidden } else { Content::Other };
            let place = Place { content, is_required: path.ends_with('!'), alias_of, is_position: false };
            let path = path.trim_end_matches(['!', '?']);
            places.get_mut(parents_of(path).next().unwrap()).unwrap().content = Content::Struct;
            places.insert(path.to_owned(), place);
        }
        Self::new(places)
    }
}

#[cfg(test)]
mod tests {
    use super::Difference::{Missing, OnlyAlias, Required};
    use super::*;

    #[test]
    fn only_edits_that_lose_data_are_differences() {
        for (before, after, expected) in [
            (".a", ".a .b .b.c!", &[][..]),
            (".a", ".a .b=.a", &[]),
            (".a .b=.a", ".b! .a=.b", &[]),
            (".a .a.b", ".a?", &[]),
            (".a?", ".a .a.b!", &[]),
            (".a .a.b .c", ".c", &[(".a", Missing)]),
            (".a .a.b .c", ".a .a.b .a.c", &[(".c", Missing)]),
            (".a", ".b! .a=.b", &[(".a", OnlyAlias)]),
            (".a .a.b", ".a .a.b .a.c!", &[(".a.c", Required)]),
        ] {
            let (before, after) = (TypeNames::of_paths(before), TypeNames::of_paths(after));
            assert_eq!(after.differences(&before), expected, "{before:?} to {after:?}");
        }
    }
}
