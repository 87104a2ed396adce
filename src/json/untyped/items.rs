//! Shows the state of an entity with the items of its collections.

use std::collections::BTreeSet;

use serde_json::Value;
use tumen_core::encoding;
use tumen_core::table::Row;

use super::Untyped;
use crate::collections::binding::CopiedItems;
use crate::collections::entity_copy::EntityCopy;
use crate::collections::handle::{Handle, Shape};
use crate::collections::key::{KeyPart, parts_of};

/// Converts a state as it is stored, with the items of its collections.
pub(crate) fn with_items(copy: EntityCopy) -> Result<Value, encoding::Error> {
    let EntityCopy { record, items } = copy;
    let mut state: Untyped = encoding::decode(record.state())?;
    state.insert_items(&items)?;
    Ok(state.into_json())
}

impl Untyped {
    /// Replaces each handle by the items of its collection.
    fn insert_items(&mut self, items: &CopiedItems) -> Result<(), encoding::Error> {
        match self {
            Self::List(elements) => elements.iter_mut().try_for_each(|it| it.insert_items(items))?,
            Self::Map(entries) => entries.iter_mut().try_for_each(|(_, it)| it.insert_items(items))?,
            Self::Plain(Value::String(text)) => {
                if let Some(handle) = Handle::parse(text)
                    && let Some(rows) = items.get(&handle.id)
                {
                    *self = Self::of_items(handle.shape, rows)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn of_items(shape: Shape, rows: &BTreeSet<Row>) -> Result<Self, encoding::Error> {
        let values: Vec<Self> =
            rows.iter().map(|row| encoding::decode(row.value())).collect::<Result<_, _>>()?;
        Ok(match shape {
            Shape::List => Self::List(values),
            Shape::Map => Self::Map(rows.iter().map(|row| Self::of_key(row.key())).zip(values).collect()),
        })
    }

    fn of_key(key: &[u8]) -> Self {
        let Some(parts) = parts_of(key) else { return Self::Plain(key.into()) };
        let parts = parts.into_iter().map(|part| match part {
            KeyPart::Integer(number) => Self::Signed(number),
            KeyPart::Text(text) => Self::Plain(text.into()),
            KeyPart::Bytes(bytes) => Self::Plain(bytes.into()),
        });
        <[Self; 1]>::try_from(parts.collect::<Vec<_>>()).map_or_else(Self::List, |[only]| only)
    }
}
