//! Reads encoded bytes into a tree, without knowing their type.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Head, Reader};
use crate::SortedMap;
use crate::encoding::Error;
use crate::encoding::tree::{Form, Value};

/// A sample has this many elements from the beginning of each list and map, so that tuples and arrays stay whole.
const SAMPLE_ELEMENTS: usize = 32;
/// Replaces `SAMPLE_ELEMENTS` for a map of unknown length, which may be a struct with `flatten`.
const SAMPLE_FIELDS: usize = 256;
/// Maximum number of values in a sample. Each takes about 150 bytes.
const SAMPLE_VALUES_MAX: usize = 1 << 20;

/// Reads a value that takes the whole input.
pub(in crate::encoding) fn parse(bytes: &[u8]) -> Result<Arc<Value>, Error> {
    parse_whole(bytes, None)
}

/// As [`parse`], but of a long list or map it keeps only the beginning, and the elements that contain one of these places. A
/// place is the number of bytes behind it.
pub(in crate::encoding) fn parse_sample(bytes: &[u8], places: &BTreeSet<usize>) -> Result<Arc<Value>, Error> {
    parse_whole(bytes, Some(places))
}

fn parse_whole(bytes: &[u8], sampled: Option<&BTreeSet<usize>>) -> Result<Arc<Value>, Error> {
    let mut parser = Parser { reader: Reader::new(bytes), names: SortedMap::new(), sampled, values: 0 };
    let value = parser.value()?;
    match parser.reader.input.len() {
        0 => Ok(Arc::new(value)),
        more => Err(Error::new(format_args!("{more} bytes follow the value"))),
    }
}

struct Parser<'a> {
    reader: Reader<'a>,
    names: SortedMap<&'a str, Arc<str>>,
    /// The places of [`parse_sample`].
    sampled: Option<&'a BTreeSet<usize>>,
    /// Number of values in the tree.
    values: usize,
}

impl<'a> Parser<'a> {
    fn value(&mut self) -> Result<Value, Error> {
        self.values += 1;
        if self.sampled.is_some() && self.values > SAMPLE_VALUES_MAX {
            return Err(Error::new("its sample is too large"));
        }

        let start = self.reader.input;
        let head = self.reader.head()?;
        let depth = self.reader.depth;
        let mut children = Vec::new();
        if self.reader.is_level(&head) {
            self.reader.enter()?;
        }

        let form = match head {
            Head::Struct(len) => {
                for _ in 0..len {
                    let name = self.reader.name()?;
                    children.push(self.value()?.named(Some(self.shared(name))));
                }
                Form::Struct
            }
            Head::Map(left) => {
                let is_open = left.is_none();
                let beginning = if is_open { SAMPLE_FIELDS } else { SAMPLE_ELEMENTS };
                children = self.elements(left, beginning, Self::entry)?;
                match is_open.then(|| Value::entries_as_fields(&children)).flatten() {
                    Some(fields) => {
                        children = fields;
                        Form::Flattened
                    }
                    None => Form::Map,
                }
            }
            Head::Seq(left) => {
                children = self.elements(left, SAMPLE_ELEMENTS, Self::child)?;
                Form::Seq
            }
            Head::Some => {
                children.push(self.child()?);
                Form::Some
            }
            Head::Variant(name) => {
                children.push(self.child()?);
                Form::Variant(self.shared(name))
            }
            Head::UnitVariant(name) => Form::Variant(self.shared(name)),
            Head::Text(text) => Form::Text(text.into()),
            _ => Form::Plain(start[..start.len() - self.reader.input.len()].into()),
        };

        self.reader.depth = depth;
        Ok(Value::new(form, children))
    }

    /// Reads a list or a map. `beginning` is the number of its elements that any sample has.
    fn elements(
        &mut self,
        mut left: Option<usize>,
        beginning: usize,
        read: fn(&mut Self) -> Result<Arc<Value>, Error>,
    ) -> Result<Vec<Arc<Value>>, Error> {
        let mut elements = Vec::new();
        while self.reader.has_next(&mut left) {
            let values = self.values;
            let before = self.reader.input.len();
            let element = read(self)?;
            let span = self.reader.input.len()..before;
            if elements.len() < beginning
                || self.sampled.is_none_or(|places| places.range(span).next().is_some())
            {
                elements.push(element);
            } else {
                self.values = values;
            }
        }
        Ok(elements)
    }

    fn entry(&mut self) -> Result<Arc<Value>, Error> {
        Ok(Arc::new(Value::new(Form::Entry, vec![self.child()?, self.child()?])))
    }

    fn child(&mut self) -> Result<Arc<Value>, Error> {
        self.value().map(Arc::new)
    }

    fn shared(&mut self, name: &'a str) -> Arc<str> {
        Arc::clone(self.names.entry(name).or_insert_with(|| name.into()))
    }
}
