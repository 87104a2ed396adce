//! Lookups by the names of a kind and an index, with values in JSON.

use serde_json::Value;
use tumen_core::entities::index::requests::RowRange;

use super::matching::{beginning_with, extended};
use super::{IndexInfo, IndexValue, Lookup, Match, PartType, Prefix};
use crate::error::{Error, Result};
use crate::node::Node;

/// The indexes of a node's program.
pub(crate) struct Indexes(Node);

/// The values that a lookup matches. A string also stands for the integer or boolean that it spells.
#[derive(Default)]
pub(crate) struct JsonLookup {
    /// The first parts of a value, or all of them. The other fields concern the next part.
    pub(crate) equal: Vec<Value>,
    pub(crate) prefix: Option<String>,
    /// It is included.
    pub(crate) from: Option<Value>,
    /// It is excluded.
    pub(crate) to: Option<Value>,
}

impl Node {
    pub(crate) fn indexes(&self) -> Indexes {
        Indexes(self.clone())
    }
}

impl Indexes {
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

impl JsonLookup {
    fn range(&self, parts: &[PartType]) -> Result<RowRange> {
        let type_at = |at: usize| {
            let why = || format!("the lookup has more parts than the index, which has {}", parts.len());
            parts.get(at).copied().ok_or_else(|| Error::BadLookup(why()))
        };
        let mut leading = Vec::new();
        for (at, value) in self.equal.iter().enumerate() {
            leading = with_part(&leading, type_at(at)?, value)?;
        }

        let next = self.equal.len();
        let mut range = match &self.prefix {
            Some(prefix) if type_at(next)? == PartType::Text => Prefix::new(prefix).rows(&leading),
            Some(_) => return Err(Error::BadLookup("only a text has a prefix; use a range".into())),
            None => beginning_with(leading.clone()),
        };
        if let Some(from) = &self.from {
            range.start = range.start.max(with_part(&leading, type_at(next)?, from)?);
        }
        if let Some(to) = &self.to {
            range.end = range.end.min(with_part(&leading, type_at(next)?, to)?);
        }
        Ok(range)
    }
}

fn with_part(leading: &[u8], part: PartType, value: &Value) -> Result<Vec<u8>> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let bytes = match part {
        PartType::Text => value.is_string().then(|| extended(leading, &text)),
        PartType::Bool => text.parse::<bool>().ok().map(|it| extended(leading, &it)),
        PartType::Integer if text.starts_with('-') => {
            text.parse::<i64>().ok().map(|it| extended(leading, &it))
        }
        PartType::Integer => text.parse::<u64>().ok().map(|it| extended(leading, &it)),
    };
    bytes.ok_or_else(|| Error::BadLookup(format!("{value} is no {part}, which the index has at this place")))
}

fn read_value(parts: &[PartType], from: &mut &[u8]) -> Option<Value> {
    match parts {
        [PartType::Text] => String::read_value(from).map(Value::from),
        [PartType::Bool] => bool::read_value(from).map(Value::from),
        [PartType::Integer] if u64::read_value(&mut &from[..]).is_some() => {
            u64::read_value(from).map(Value::from)
        }
        [PartType::Integer] => i64::read_value(from).map(Value::from),
        _ => parts.iter().map(|part| read_value(&[*part], from)).collect(),
    }
}
