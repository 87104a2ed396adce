//! Searches for the bytes that an earlier attempt of a message had. Releases before 0.1.2 store only a hash of these bytes.

use std::cell::Cell;
use std::collections::BTreeSet;

use serde::ser::{Serialize, SerializeMap, SerializeSeq, SerializeStruct, Serializer};

use crate::encoding;
use crate::partitions::content::{Content, Map, Seq, SeqKind, Value};

/// Maximum number of forms that one search tries: all orders of one map with 7 entries, three times.
const TRIES_MAX: usize = 1 << 14;
/// Maximum number of bytes that one search encodes.
const ENCODED_MAX: usize = 16 << 20;

impl Content {
    /// Returns whether `is_wanted` accepts the message, with field names, in some order of its maps and sets, and without up
    /// to two fields that a deploy may have added. The search is bounded, so `false` proves nothing.
    pub fn has_form(&self, mut is_wanted: impl FnMut(&[u8]) -> bool) -> bool {
        let mut names = BTreeSet::new();
        self.0.add_field_names(&mut names);
        let single = names.iter().map(|name| [*name, ""]);
        let pairs = names.iter().flat_map(|one| names.range(..*one).map(move |other| [*one, *other]));

        let mut tries = 0;
        let mut encoded = 0;
        let mut bytes = Vec::new();
        for omitted in [["", ""]].into_iter().chain(single).chain(pairs) {
            for order in 0.. {
                let choice = Choice { omitted, order: Cell::new(order) };
                bytes.clear();
                if encoding::encode_into(&Form(&self.0, &choice), &mut bytes).is_err() {
                    return false;
                }
                if is_wanted(&bytes) {
                    return true;
                }

                tries += 1;
                encoded += bytes.len();
                if tries >= TRIES_MAX || encoded >= ENCODED_MAX {
                    return false;
                }
                if choice.order.get() > 0 {
                    break;
                }
            }
        }
        false
    }
}

impl Value {
    fn add_field_names(&self, names: &mut BTreeSet<&'static str>) {
        match self {
            Self::Some(inner) | Self::Variant(_, Some(inner)) => inner.add_field_names(names),
            Self::Struct(fields) => fields.iter().for_each(|(name, value)| {
                names.insert(name);
                value.add_field_names(names);
            }),
            Self::Seq(seq) => seq.rest.iter().for_each(|value| value.add_field_names(names)),
            Self::Map(map) => {
                map.fields.iter().chain(&map.entries).for_each(|(_, value)| value.add_field_names(names));
            }
            _ => {}
        }
    }
}

/// Selects one form of a message.
struct Choice {
    omitted: [&'static str; 2],
    /// Number of the order. Each map and set takes its digits from it. A remainder means that all orders were tried.
    order: Cell<usize>,
}

impl Choice {
    fn shuffled<'a, T>(&self, elements: &'a [T]) -> Vec<&'a T> {
        let mut elements: Vec<&T> = elements.iter().collect();
        for len in (2..=elements.len()).rev() {
            let order = self.order.replace(self.order.get() / len);
            elements.swap(len - 1, order % len);
        }
        elements
    }
}

/// A value that serialises as its original did, apart from the choice.
struct Form<'a>(&'a Value, &'a Choice);

impl Serialize for Form<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Self(value, choice) = *self;
        match value {
            Value::Unit => out.serialize_unit(),
            Value::None | Value::Skipped => out.serialize_none(),
            Value::Bool(value) => out.serialize_bool(*value),
            Value::Unsigned(number) => out.serialize_u128(*number),
            Value::Signed(number) => out.serialize_i128(*number),
            Value::F32(number) => out.serialize_f32(*number),
            Value::F64(number) => out.serialize_f64(*number),
            Value::Text(text) => out.serialize_str(text),
            Value::Bytes(bytes) => out.serialize_bytes(bytes),
            Value::Some(inner) => out.serialize_some(&Form(inner, choice)),
            Value::Variant(name, None) => out.serialize_unit_variant("", 0, name),
            Value::Variant(name, Some(inner)) => {
                out.serialize_newtype_variant("", 0, name, &Form(inner, choice))
            }
            Value::Struct(fields) => {
                let is_written = |(name, value): &&(&str, Value)| {
                    !matches!(value, Value::Skipped) && !choice.omitted.contains(name)
                };
                let mut out = out.serialize_struct("", fields.iter().filter(is_written).count())?;
                for (name, value) in fields.iter().filter(is_written) {
                    out.serialize_field(name, &Form(value, choice))?;
                }
                out.end()
            }
            Value::Seq(seq) => {
                let Seq { kind, has_len, small, rest } = &**seq;
                let mut out = out.serialize_seq(has_len.then_some(small.len() + rest.len()))?;
                small.iter().try_for_each(|number| out.serialize_element(number))?;
                let rest = if *kind == SeqKind::Set { choice.shuffled(rest) } else { rest.iter().collect() };
                rest.into_iter().try_for_each(|value| out.serialize_element(&Form(value, choice)))?;
                out.end()
            }
            Value::Map(map) => {
                let Map { has_len, fields, entries } = &**map;
                let mut out = out.serialize_map(has_len.then_some(entries.len()))?;
                for (key, value) in fields.iter().chain(choice.shuffled(entries)) {
                    out.serialize_entry(&Form(key, choice), &Form(value, choice))?;
                }
                out.end()
            }
        }
    }
}
