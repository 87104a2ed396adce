//! Finds the changes of a replicated worker that could overwrite data which the program doesn't know.
//!
//! Only the application's `apply` knows where a change puts its values. Suppose that a newer version has given `Cart` the field
//! `coupon`. The older version's `Put(owner, cart)` would then replace a cart with a coupon by one without. So the older
//! version rejects each change that contains a `Cart`, and still commits `Remove(owner)`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Rewrite;
use super::compare::find_unknown;
use crate::encoding::Error;
use crate::encoding::read::parse;
use crate::encoding::tree::{Form, Kept, Value};
use crate::encoding::write::{StructName, TypedEncoding};

/// Stands for all structs with `flatten`.
const FLATTENED: StructName = ["#[serde(flatten)]", ""];

/// The types in which a worker has met unknown data.
#[derive(Clone, Debug, Default)]
pub struct UnknownTypes {
    structs: BTreeMap<StructName, UnknownStruct>,
    /// Hashes of the `other` variants that stand for unknown ones.
    fallbacks: BTreeSet<u64>,
    has_content: bool,
}

#[derive(Clone, Debug)]
struct UnknownStruct {
    /// One of its unknown fields, if the data is in a field of its own.
    field: Option<Arc<str>>,
    /// True once the state is known to contain this type. `apply` may only read a struct of a change.
    is_in_state: bool,
}

impl UnknownTypes {
    /// Compares a stored state or change with `known`, the program's reading of it. `None`: the program knows all of it.
    pub fn of(stored: &[u8], known: &TypedEncoding, rewrite: Rewrite) -> Option<Self> {
        let tree = find_unknown(stored, &known.bytes, rewrite).ok()??;
        let mut types = Self::default();
        types.add(&tree, None, &mut known.structs.iter());
        Some(types)
    }

    fn add(
        &mut self,
        value: &Value,
        outer: Option<StructName>,
        names: &mut std::slice::Iter<'_, StructName>,
    ) {
        let name = match value.form {
            Form::Struct => names.next().copied(),
            Form::Flattened => Some(FLATTENED),
            _ => outer,
        };

        if is_fallback(value) {
            self.fallbacks.insert(value.hash);
            self.has_content = true;
            // The rest of the unknown variant says nothing about the known ones.
            return;
        }
        if value.has_unknown_content() {
            self.has_content = true;
            if let Some(name) = name {
                let field = value.unknown_field().map(Arc::from);
                self.structs.entry(name).or_insert(UnknownStruct { field, is_in_state: false });
            }
        }
        value.children.iter().for_each(|child| self.add(child, name, names));
    }

    /// Adds the types of a further value.
    pub fn extend(&mut self, other: Self) {
        for (name, unknown) in other.structs {
            self.structs.entry(name).or_insert(unknown);
        }
        self.fallbacks.extend(other.fallbacks);
        self.has_content |= other.has_content;
    }

    /// Returns false if all the unknown data consists of empty fields.
    pub const fn has_content(&self) -> bool {
        self.has_content
    }

    /// Checks a change of this program. `state` encodes the present state, and runs at most once for each type.
    ///
    /// # Errors
    /// The change could overwrite unknown data.
    pub fn check_change(
        &mut self,
        change: &TypedEncoding,
        state: &dyn Fn() -> Result<TypedEncoding, Error>,
    ) -> Result<(), Error> {
        if !self.fallbacks.is_empty() {
            let mut has_fallback = false;
            parse(&change.bytes)?.walk(&mut |value| has_fallback |= self.fallbacks.contains(&value.hash));
            if has_fallback {
                return Err(Error::new(
                    "it contains an `other` variant, which may stand for one that this version doesn't know",
                ));
            }
        }

        if self.structs.iter().any(|(name, unknown)| !unknown.is_in_state && contains(change, name)) {
            let state = state()?;
            self.structs.retain(|name, unknown| {
                unknown.is_in_state = contains(&state, name);
                unknown.is_in_state
            });
        }
        let Some(([name, _], unknown)) = self.structs.iter().find(|(name, _)| contains(change, name)) else {
            return Ok(());
        };
        let data = unknown.field.as_ref().map_or_else(|| "data".to_owned(), |field| format!("`{field}`"));
        Err(Error::new(format_args!(
            "its `{name}` could overwrite a stored one with {data}, which this version doesn't know"
        )))
    }
}

fn contains(value: &TypedEncoding, name: &StructName) -> bool {
    if *name == FLATTENED { value.has_flattened } else { value.structs.contains(name) }
}

/// True if the value is an `other` variant that stands for an unknown one.
fn is_fallback(value: &Value) -> bool {
    let name = match (&value.form, &value.children[..]) {
        (Form::Variant(_), []) => value,
        // An enum with `tag`.
        (Form::Struct | Form::Flattened, [tag]) if matches!(tag.form, Form::Text(_)) => tag,
        _ => return false,
    };
    name.kept().is_some_and(|kept| matches!(&**kept, Kept::Instead(stored) if stored.form != name.form))
}
