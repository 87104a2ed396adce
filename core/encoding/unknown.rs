//! Keeps the data that another version of the program wrote, when this version changes a value.
//!
//! ```text
//!  stored ─ decode, encode ─▶ known ─ handler ─▶ changed
//!     └─────── `compare` ───────┘└──── `carry` ────┘
//!     notes on `known`: what it lacks    the notes move to the same places in `changed`
//! ```
//!
//! The comparison needs no help from the type, so it works for `flatten`, `tag`, `untagged` and hand-written code too.
//!
//! | File | Job |
//! |---|---|
//! | `compare` | finds the stored data that the program doesn't know |
//! | `sampling` | notices such data in a value that is too large for that |
//! | `carry` | keeps it with the structs that stay in their places |
//! | `lists` | pairs the elements of two lists |
//! | `moves`, `origins` | follow structs to other places, also between a state and its items |
//! | `duplicates` | opens a state that has one field under two names |
//! | `parameters` | rejects a message whose unknown data would be ignored |
//! | `renames` | notices a renamed field in the types whose names aren't recorded |
//! | `types` | finds the changes of a replicated worker that could overwrite it |

mod carry;
mod compare;
mod duplicates;
mod lists;
mod moves;
mod origins;
mod parameters;
mod renames;
mod sampling;
#[cfg(test)]
mod tests;
mod types;

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::duplicates::resolve_duplicates;
pub use self::moves::{Container, SeparateOutcome, SeparateValue, keep_unknown_in};
pub use self::parameters::{check_parameters, mark_parameter};
pub use self::renames::check_no_rename;
pub use self::sampling::may_have_unknown;
pub use self::types::UnknownTypes;
use super::read::parse;
use super::tree::Value;
use super::{Error, decode, encode};

/// Decodes a value as one type and encodes it again.
pub type Rewrite = fn(&[u8]) -> Result<Vec<u8>, Error>;

/// The [`Rewrite`] of `T`.
///
/// # Errors
/// As [`decode`] and [`encode`].
pub fn rewrite<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    encode(&decode::<T>(bytes)?)
}

/// True if `stored` has data that the program doesn't know. `known` is the value that it has read, encoded again.
pub fn has_unknown(stored: &[u8], known: &[u8], rewrite: Rewrite) -> bool {
    compare::find_unknown(stored, known, rewrite).is_ok_and(|known| known.is_some())
}

/// Returns `changed` with the data of `stored` that the program doesn't know and didn't change. Both are encoded values of
/// the type of `rewrite`.
///
/// Unknown fields stay with their struct. An unknown variant stays as long as its `other` variant does.
///
/// # Errors
/// The data can't be kept with certainty, because the change is ambiguous. Or `stored` is no value of the type.
pub fn keep_unknown(stored: &[u8], changed: Vec<u8>, rewrite: Rewrite) -> Result<Vec<u8>, Error> {
    let outcome = SeparateOutcome::Written(&changed);
    let place =
        SeparateValue { container: Container::State, rewrite, stored: Some(stored), was_read: true, outcome };
    Ok(keep_unknown_in(&[place])?.pop().flatten().unwrap_or(changed))
}

/// Encodes the tree of `changed` with its notes. The program must read the result as it reads `changed`.
fn encode_checked(tree: &Arc<Value>, changed: Vec<u8>, rewrite: Rewrite) -> Result<Vec<u8>, Error> {
    if !tree.seal() {
        return Ok(changed);
    }
    let merged = tree.encode();
    let read = |bytes: &[u8]| Ok::<_, Error>(parse(&rewrite(bytes)?)?.unordered);
    let found = read(&merged)?;
    if found != tree.unordered {
        let expected = read(&changed)?;
        // A default such as the present time differs at each reading.
        if found != expected && expected == read(&changed)? {
            return Err(Error::new("the change conflicts with data that this version doesn't know"));
        }
    }
    Ok(merged)
}
