//! Reads encoded bytes into a tree, without knowing their type.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Head, Reader};
use crate::encoding::Error;
use crate::encoding::tree::{Form, Value};

/// Reads a value that takes the whole input.
pub(in crate::encoding) fn parse(bytes: &[u8]) -> Result<Arc<Value>, Error> {
    let mut parser = Parser { reader: Reader::new(bytes), names: BTreeMap::new() };
    let value = parser.value()?;
    match parser.reader.input.len() {
        0 => Ok(Arc::new(value)),
        more => Err(Error::new(format_args!("{more} bytes follow the value"))),
    }
}

struct Parser<'a> {
    reader: Reader<'a>,
    names: BTreeMap<&'a str, Arc<str>>,
}

impl<'a> Parser<'a> {
    fn value(&mut self) -> Result<Value, Error> {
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
            Head::Map(mut left) => {
                let is_open = left.is_none();
                while self.reader.has_next(&mut left) {
                    children.push(Arc::new(Value::new(Form::Entry, vec![self.child()?, self.child()?])));
                }
                match is_open.then(|| Value::entries_as_fields(&children)).flatten() {
                    Some(fields) => {
                        children = fields;
                        Form::Flattened
                    }
                    None => Form::Map,
                }
            }
            Head::Seq(mut left) => {
                while self.reader.has_next(&mut left) {
                    children.push(self.child()?);
                }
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

    fn child(&mut self) -> Result<Arc<Value>, Error> {
        self.value().map(Arc::new)
    }

    fn shared(&mut self, name: &'a str) -> Arc<str> {
        Arc::clone(self.names.entry(name).or_insert_with(|| name.into()))
    }
}
