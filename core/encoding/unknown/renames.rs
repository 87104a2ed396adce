//! Notices a renamed field inside a type with `tag`, `untagged` or `flatten`. The cluster can't record those names, so only a
//! stored value shows the mistake: one struct has an unknown field, and is missing a known one.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Rewrite;
use super::compare::find_unknown;
use super::duplicates::DUPLICATE_MARK;
use crate::encoding::Error;
use crate::encoding::tree::{Kept, Value};

/// Checks a stored value against `known`, the program's reading of it. `skips_fields` returns whether the reader notices an
/// unknown field in a value, as it does outside of those types.
///
/// # Errors
/// A field seems to be renamed. The error has both names.
#[cold]
pub fn check_no_rename(
    stored: &[u8],
    known: &[u8],
    rewrite: Rewrite,
    skips_fields: fn(&[u8]) -> bool,
) -> Result<(), Error> {
    let Ok(Some(tree)) = find_unknown(stored, known, rewrite) else { return Ok(()) };
    let mut shapes = BTreeSet::new();
    let mut suspects = Vec::new();
    tree.walk(&mut |value| {
        let is_missing =
            |field: &&Arc<Value>| field.kept().is_some_and(|kept| matches!(**kept, Kept::Absent));
        if let Some(unknown) = value.unknown_field().filter(|name| !name.ends_with(DUPLICATE_MARK))
            && let Some(missing) = value.children.iter().find(is_missing)
            && shapes.insert(value.shape())
        {
            suspects.push((value, unknown, missing.field_name()));
        }
    });

    for (suspect, unknown, missing) in suspects {
        let without_note = |value: &Value| {
            let is_other = !std::ptr::eq(value, &**suspect) && value.kept().is_some();
            is_other.then(|| Value::new(value.form.clone(), value.children.clone()))
        };
        if !skips_fields(&tree.encode_edited(&without_note)) {
            return Err(Error::new(format_args!(
                "it has `{unknown}`, which this version doesn't know, and no `{missing}`. If you renamed the field, add \
                 `#[serde(rename = \"{unknown}\")]`. If you removed it, keep it with `#[serde(default, skip_serializing)]`"
            )));
        }
    }
    Ok(())
}
