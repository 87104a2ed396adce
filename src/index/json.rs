//! Lookups by the names of a kind and an index. They take values as texts, and return them as JSON.

#[cfg(feature = "http")]
use serde_json::Value;
#[cfg(feature = "http")]
use tumen_core::entities::indexes::requests::RowRange;

use super::IndexInfo;
#[cfg(feature = "http")]
use super::matching::{beginning_with, extended, prefix_rows};
#[cfg(feature = "http")]
use super::{Lookup, PartType};
#[cfg(feature = "http")]
use crate::error::{Error, Result};
#[cfg(feature = "http")]
use crate::index_values::ORDERED;
#[cfg(feature = "http")]
use crate::index_values::rows::read_value;
#[cfg(feature = "http")]
use crate::index_values::time::Time;
use crate::node::Node;

/// The indexes of a node's program.
pub(crate) struct Indexes(Node);

/// The values that a lookup matches.
#[derive(Default)]
#[cfg(feature = "http")]
pub(crate) struct JsonLookup {
    /// The first parts of a value, or all of them. The other fields concern the next part.
    pub(crate) equal: Vec<Option<String>>,
    pub(crate) prefix: Option<String>,
    /// It is included.
    pub(crate) from: Option<String>,
    /// It is excluded.
    pub(crate) to: Option<String>,
}

impl Node {
    pub(crate) fn indexes(&self) -> Indexes {
        Indexes(self.clone())
    }
}

impl Indexes {
    #[cfg(feature = "http")]
    pub(crate) fn lookup_json(&self, kind: &str, name: &str, lookup: &JsonLookup) -> Result<Lookup<Value>> {
        let found = self.all().find(|(of, index)| *of == kind && index.name == name);
        let (kind, index) = found
            .ok_or_else(|| Error::NotFound(format!("the kind of entity {kind:?} has no index {name:?}")))?;
        Ok(Lookup::new(&self.0, kind, index, lookup.range(index.parts)?, read_value))
    }

    /// Each index with its kind.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, IndexInfo)> {
        let kinds = self.0.entity_client().entity_kinds().all.iter();
        kinds.flat_map(|kind| kind.indexes.iter().map(move |index| (kind.name, *index)))
    }
}

#[cfg(feature = "http")]
impl JsonLookup {
    fn range(&self, parts: &[PartType]) -> Result<RowRange> {
        let type_at = |at: usize| {
            let reason = || format!("the lookup has more parts than the index, which has {}", parts.len());
            parts.get(at).copied().ok_or_else(|| Error::BadLookup(reason()))
        };
        let mut leading = Vec::new();
        for (at, text) in self.equal.iter().enumerate() {
            leading = match text {
                Some(text) => with_part(&leading, type_at(at)?, text)?,
                None if type_at(at)?.is_optional() => extended(&leading, &None::<bool>),
                None => return Err(Error::BadLookup(format!("the part {at} of this index is never none"))),
            };
        }

        let next = self.equal.len();
        let mut range = match &self.prefix {
            Some(prefix) if matches!(type_at(next)?.plain(), PartType::Text) => prefix_rows(&leading, prefix),
            Some(_) => {
                return Err(Error::BadLookup("only a text has a prefix; use a value or a range".into()));
            }
            None => beginning_with(leading.clone()),
        };
        if let Some(from) = &self.from {
            range.start = range.start.max(with_bound(&leading, type_at(next)?, from)?);
        }
        if let Some(to) = &self.to {
            range.start = range.start.max([&leading[..], &[ORDERED]].concat());
            range.end = range.end.min(with_bound(&leading, type_at(next)?, to)?);
        }
        Ok(range)
    }
}

#[cfg(feature = "http")]
fn with_bound(leading: &[u8], part: PartType, text: &str) -> Result<Vec<u8>> {
    if part.is_enum() {
        return Err(Error::BadLookup(
            "an enum is sorted by its names, and has no ranges; use a value".into(),
        ));
    }
    let bytes = with_part(leading, part, text)?;
    if bytes[leading.len()] < ORDERED {
        return Err(Error::BadLookup(format!("{text:?} is in no range; use it as a value")));
    }
    Ok(bytes)
}

#[cfg(feature = "http")]
fn with_part(leading: &[u8], part: PartType, text: &str) -> Result<Vec<u8>> {
    parse(leading, part, text).ok_or_else(|| {
        let or_none =
            if part.is_optional() { "; to find none, name the part in `none`, counted from 0" } else { "" };
        Error::BadLookup(format!("the index has {} at this place, not {text:?}{or_none}", describe(part)))
    })
}

#[cfg(feature = "http")]
fn parse(leading: &[u8], part: PartType, text: &str) -> Option<Vec<u8>> {
    Some(match part {
        PartType::Text => extended(leading, &text),
        PartType::Bool => extended(leading, &text.parse::<bool>().ok()?),
        PartType::Integer if text.starts_with('-') => extended(leading, &text.parse::<i64>().ok()?),
        PartType::Integer => extended(leading, &text.parse::<u64>().ok()?),
        PartType::ShortFloat => extended(leading, &text.parse::<f32>().ok()?),
        PartType::Float => extended(leading, &text.parse::<f64>().ok()?),
        PartType::Time => {
            let mut bytes = leading.to_vec();
            Time::parse(text)?.write(&mut bytes);
            bytes
        }
        PartType::Enum(names) => extended(leading, names().iter().find(|name| *name == text)?),
        PartType::Optional(part) => parse(leading, *part, text)?,
    })
}

#[cfg(feature = "http")]
fn describe(part: PartType) -> String {
    match part {
        PartType::Text => "a text".into(),
        PartType::Bool => "true or false".into(),
        PartType::Integer => "an integer".into(),
        PartType::ShortFloat | PartType::Float => "a number".into(),
        PartType::Time => "a time such as 2030-01-31T09:30:00Z (in a URL, + is %2B)".into(),
        PartType::Enum(names) => format!("one of {}", names().join(", ")),
        PartType::Optional(part) => describe(*part),
    }
}
