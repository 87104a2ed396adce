//! Finds the parameters of a message that its receiver doesn't know, and would ignore although the caller has set them.
//!
//! An empty value counts as not set. For a parameter whose default isn't empty, the sender adds a field as a mark:
//!
//! | The value is | Mark |
//! |---|---|
//! | the default | `times~default: ()` |
//! | empty | `times~changed: true` |

use std::sync::Arc;

use super::compare::find_unknown;
use super::{Rewrite, may_have_unknown};
use crate::encoding::read::parse;
use crate::encoding::tree::{Kept, Value};
use crate::encoding::{Error, tag};

const DEFAULT_MARK: &str = "~default";
const CHANGED_MARK: &str = "~changed";
/// Length up to which a message is compared as a tree, in bytes. A longer one is rejected for any unknown field.
const COMPARED_LEN_MAX: usize = 1 << 20;

/// Encodes a value.
type Encode<'a> = &'a dyn Fn() -> Result<Vec<u8>, Error>;

/// Adds the mark of a parameter to the encoded struct of all parameters, if it needs one.
pub fn mark_parameter(message: &mut Vec<u8>, name: &str, value: Encode<'_>, default: Encode<'_>) {
    let Ok(default) = default() else { return };
    if is_blank(&default) {
        return;
    }
    match value() {
        Ok(value) if value == default => add_field(message, &[name, DEFAULT_MARK], tag::UNIT),
        Ok(value) if is_blank(&value) => add_field(message, &[name, CHANGED_MARK], tag::TRUE),
        _ => {}
    }
}

fn is_blank(encoded: &[u8]) -> bool {
    match encoded {
        [only] => tag::is_blank(*only),
        _ => encoded.len() <= COMPARED_LEN_MAX && parse(encoded).is_ok_and(|value| value.is_blank()),
    }
}

fn add_field(message: &mut Vec<u8>, name: &[&str], value: u8) {
    const FULL_STRUCT: u8 = tag::STRUCT + tag::SMALL_LEN_MAX as u8;
    match message[..] {
        [tag::STRUCT..FULL_STRUCT, ..] => message[0] += 1,
        [FULL_STRUCT, ..] => drop(message.splice(..1, [tag::LONG_STRUCT, tag::SMALL_LEN_MAX as u8 + 1])),
        [tag::LONG_STRUCT, 0..0x7f, ..] => message[1] += 1,
        _ => return,
    }
    // A name that hasn't occurred yet is written in full.
    message.push(0);
    tag::write_length(message, name.iter().map(|part| part.len()).sum());
    name.iter().for_each(|part| message.extend_from_slice(part.as_bytes()));
    message.push(value);
}

/// Checks that the type of `rewrite` knows all parameters of a message that are set, and all set fields within them.
///
/// # Errors
/// It doesn't. The error names the field.
#[cold]
pub fn check_parameters(message: &[u8], rewrite: Rewrite) -> Result<(), Error> {
    let known = rewrite(message)?;
    let unknown = if message.len() > COMPARED_LEN_MAX {
        may_have_unknown(message, &known, rewrite).then(|| "one of its fields".to_owned())
    } else {
        find_unknown(message, &known, rewrite)?.and_then(|tree| first_set_field(&tree))
    };
    let Some(unknown) = unknown else { return Ok(()) };
    Err(Error::new(format_args!(
        "this version doesn't know {unknown}, and would ignore it; nothing changed; set it only once all nodes have it"
    )))
}

fn first_set_field(tree: &Arc<Value>) -> Option<String> {
    let mut found = None;
    tree.walk(&mut |value| {
        if let Some(Kept::More(unknown)) = value.kept().map(|kept| &**kept)
            && value.has_fields()
        {
            let is_marked = |name: &str, mark: &str| {
                unknown.iter().any(|field| field.field_name().strip_suffix(mark) == Some(name))
            };
            let set = unknown.iter().find(|field| match field.field_name() {
                name if name.ends_with(CHANGED_MARK) || is_marked(name, DEFAULT_MARK) => false,
                name => !field.is_blank() || is_marked(name, CHANGED_MARK),
            });
            found = found.or(set);
        }
    });
    found.map(|field| format!("`{}`", field.field_name()))
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::encoding::{decode, encode, rewrite};

    #[derive(Serialize, Deserialize)]
    struct Old {
        item: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        item: u8,
        note: String,
        times: u32,
    }

    #[test]
    fn only_a_parameter_that_is_set_is_rejected() {
        for (note, times, is_accepted) in [("", 1, true), ("gift", 1, false), ("", 2, false), ("", 0, false)]
        {
            let new = New { item: 7, note: note.into(), times };
            let mut message = encode(&new).unwrap();
            mark_parameter(&mut message, "note", &|| encode(&new.note), &|| encode(&""));
            mark_parameter(&mut message, "times", &|| encode(&new.times), &|| encode(&1_u32));

            assert_eq!(check_parameters(&message, rewrite::<Old>).is_ok(), is_accepted, "{new:?}");
            check_parameters(&message, rewrite::<New>).unwrap();
            assert_eq!(decode::<New>(&message).unwrap(), new);
        }
    }

    #[test]
    fn marks_extend_a_struct_of_any_length() {
        let mut message = encode(&Old { item: 7 }).unwrap();
        for count in 2..20 {
            add_field(&mut message, &[&count.to_string()], tag::UNIT);
            assert_eq!(parse(&message).unwrap().children.len(), count);
        }
    }
}
