//! Moves the notes about unknown data from a value to its changed version, as far as its structs stay in their places.
//!
//! A struct that a handler has changed is the same struct only if something identifies it: its `id`, or its [`Place`].

use std::sync::Arc;

use super::lists::{Pairs, id};
use super::origins::Origins;
use crate::encoding::Error;
use crate::encoding::tree::{Form, Kept, Value};

/// The reason why a change is ambiguous.
pub(super) const UNCLEAR: &str = "a struct has data that this version doesn't know, and it is unclear what the change has made \
    of it (a field `id` would identify it)";

/// What the place of a value says about its identity.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// It is the whole state.
    Root,
    /// It is under a key of a map, or at the index that was given to `List::set`.
    Key,
    /// It is in a field, to which the handler may have assigned another struct.
    Field,
    /// It is at a position in a list, or inside an element that nothing else identifies.
    Position,
}

pub(super) struct Carrier<'a> {
    origins: &'a Origins,
    /// Values that are new in their places.
    added: Vec<Arc<Value>>,
    /// The first place where the right result is not certain.
    doubt: Option<Error>,
    /// Names of the fields around the present value, from the outermost.
    path: Vec<Arc<str>>,
}

impl<'a> Carrier<'a> {
    /// Settles `changed` and the values inside it, and returns those that are new in their places. `known` is sealed.
    ///
    /// # Errors
    /// The change is ambiguous.
    pub(super) fn run(
        origins: &'a Origins,
        known: &Arc<Value>,
        changed: &Arc<Value>,
        place: Place,
    ) -> Result<Vec<Arc<Value>>, Error> {
        let mut carrier = Self { origins, added: Vec::new(), doubt: None, path: Vec::new() };
        carrier.carry(known, changed, place);
        carrier.doubt.map_or(Ok(carrier.added), Err)
    }

    fn carry(&mut self, known: &Arc<Value>, changed: &Arc<Value>, place: Place) {
        let note = known.kept().map(|kept| &**kept);
        let is_read_as_other = matches!(note, Some(Kept::Instead(_)));
        if known.hash == changed.hash && (is_read_as_other || !known.holds_kept()) {
            changed.settle(known.kept().cloned());
            known.walk(&mut |value| value.set_carried());
            return;
        }

        self.path.extend(known.name.clone());
        if is_read_as_other && known.unordered == changed.unordered {
            self.note_doubt("this version reads the stored value only in part, and has reordered it");
        }
        if is_read_as_other || !self.is_same(known, changed, place) {
            self.added.push(Arc::clone(changed));
        } else {
            let stays = matches!(note, Some(Kept::More(_))) && !is_cleared(known, changed);
            changed.settle(known.kept().filter(|_| stays).cloned());
            known.set_carried();
            self.carry_children(known, changed, place);
        }
        self.path.truncate(self.path.len() - usize::from(known.name.is_some()));
    }

    /// Decides whether `changed` continues `known`, in whose place it stands.
    fn is_same(&mut self, known: &Value, changed: &Value, place: Place) -> bool {
        if !known.is_like(changed) || is_other_tag(known, changed) {
            return false;
        }
        if !known.has_fields() || known.unordered == changed.unordered || place == Place::Root {
            return true;
        }
        if id(known).is_some() || id(changed).is_some() {
            return id(known) == id(changed);
        }

        let has_left = self.origins.has_left(known);
        let has_arrived = self.origins.has_arrived(changed);
        if place != Place::Key {
            // Empty fields can do no harm, so they pass to the successor.
            return !has_left && !has_arrived && !known.has_unknown_content();
        }

        // The key says that the struct was edited, and the content that it was exchanged.
        if has_left && known.unknown_hash() != 0
            || has_arrived && self.origins.has_other_data(changed, known.unknown_hash())
        {
            self.note_doubt(UNCLEAR);
        }
        true
    }

    fn carry_children(&mut self, known: &Value, changed: &Value, place: Place) {
        let mut pairs = Pairs::new(&known.children, &changed.children);
        let is_guess =
            place == Place::Position && known.unordered != changed.unordered && id(known).is_none();
        let inner = match known.form {
            Form::Struct | Form::Flattened => {
                pairs.pair_by(|field| Some(field.name_hash()));
                if is_guess { place } else { Place::Field }
            }
            Form::Map => {
                pairs.pair_by(|entry| Some(entry.children[0].unordered));
                if is_guess { place } else { Place::Key }
            }
            Form::Seq => {
                if !pairs.pair_changed() {
                    self.note_doubt(UNCLEAR);
                }
                Place::Position
            }
            _ => {
                pairs.pair_by(|_| Some(0));
                place
            }
        };
        pairs.paired().for_each(|(known, changed)| self.carry(known, changed, inner));
        self.added.extend(pairs.only_after().cloned());
    }

    fn note_doubt(&mut self, reason: &str) {
        let path = self.path.iter().rev();
        self.doubt.get_or_insert_with(|| path.fold(Error::new(reason), |reason, name| reason.in_field(name)));
    }
}

/// True if both are variants of an enum with `tag`, and differ. serde writes the tag as a text in the first field.
fn is_other_tag(known: &Value, changed: &Value) -> bool {
    let (Some(tag), Some(new)) = (known.children.first(), changed.children.first()) else { return false };
    let lacks_field_of = |one: &Value, other: &Value| {
        let fields = one.fields();
        other.children.iter().any(|field| !fields.contains_key(field.field_name()))
    };
    known.has_fields()
        && matches!(tag.form, Form::Text(_))
        && tag.name == new.name
        && tag.hash != new.hash
        && (tag.holds_kept() && known.children.len() == 1
            || lacks_field_of(known, changed) && lacks_field_of(changed, known))
}

/// True if the program has emptied a list or a map, and so also removed the parts that it doesn't see.
fn is_cleared(known: &Value, changed: &Value) -> bool {
    !known.has_fields() && changed.children.is_empty() && !known.children.is_empty()
}
