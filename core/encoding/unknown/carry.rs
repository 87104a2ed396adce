//! Moves the notes about unknown data from a value to its changed version.

use std::collections::VecDeque;
use std::sync::Arc;

use super::lists;
use crate::SortedMap;
use crate::encoding::Error;
use crate::encoding::tree::{Form, Kept, Value};

/// Returns whether the second value has come from elsewhere, and is not the first one after a change.
type HasArrived<'a> = &'a dyn Fn(&Value, &Value) -> bool;

#[derive(Default)]
pub(super) struct Carrier<'a> {
    has_arrived: Option<HasArrived<'a>>,
    /// Values that have left their places.
    removed: Vec<Arc<Value>>,
    /// Values that are new in their places.
    added: Vec<Arc<Value>>,
    /// The first place where the right result is not certain.
    doubt: Option<Error>,
    /// Names of the fields around the present value, from the outermost.
    path: Vec<Arc<str>>,
}

impl<'a> Carrier<'a> {
    pub(super) fn with_arrivals(has_arrived: HasArrived<'a>) -> Self {
        Self { has_arrived: Some(has_arrived), ..Self::default() }
    }

    /// Settles `changed` and the values inside it, unless they are settled already. `known` is sealed.
    pub(super) fn carry(&mut self, known: &Arc<Value>, changed: &Arc<Value>) {
        if changed.is_settled() {
            return;
        }

        let is_equal = known.hash == changed.hash;
        match known.kept().map(|kept| (kept, &**kept)) {
            None if is_equal && !known.holds_kept() => return settle_whole(known, changed),
            Some((kept, Kept::Instead(_) | Kept::Absent)) if is_equal => {
                changed.settle(Some(Arc::clone(kept)));
                return settle_whole(known, changed);
            }
            Some((_, Kept::Instead(_))) => {
                if known.unordered == changed.unordered {
                    self.note_doubt("this version reads the stored value only in part, and has reordered it");
                }
                return self.replace(known, changed);
            }
            _ if !known.is_like(changed)
                || is_other_tag(known, changed)
                || !is_equal && self.has_arrived.is_some_and(|has_arrived| has_arrived(known, changed)) =>
            {
                return self.replace(known, changed);
            }
            Some((kept, Kept::More(_))) if !is_cleared(known, changed) => {
                changed.settle(Some(Arc::clone(kept)));
            }
            _ => changed.settle(None),
        }

        known.set_carried();
        self.path.extend(known.name.clone());
        self.carry_children(known, changed);
        self.path.truncate(self.path.len() - usize::from(known.name.is_some()));
    }

    fn carry_children(&mut self, known: &Value, changed: &Value) {
        let mut pairs = lists::Pairs::new(&known.children, &changed.children);
        match known.form {
            Form::Struct | Form::Flattened => pairs.pair_by(|field| Some(field.name_hash())),
            Form::Map => pairs.pair_by(|entry| Some(entry.children[0].unordered)),
            Form::Seq => {
                if !pairs.pair_changed() {
                    self.note_doubt(
                        "its elements have data that this version doesn't know, and it is unclear which of them the \
                         change has kept",
                    );
                }
            }
            _ => pairs.pair_by(|_| Some(0)),
        }
        pairs.paired().for_each(|(known, changed)| self.carry(known, changed));
        self.removed.extend(pairs.only_before().filter(|value| value.holds_kept()).cloned());
        self.added.extend(pairs.only_after().cloned());
    }

    fn replace(&mut self, known: &Arc<Value>, changed: &Arc<Value>) {
        self.removed.extend(known.holds_kept().then(|| Arc::clone(known)));
        self.added.push(Arc::clone(changed));
    }

    pub(super) fn note_doubt(&mut self, reason: &str) {
        let path = self.path.iter().rev();
        self.doubt.get_or_insert_with(|| path.fold(Error::new(reason), |reason, name| reason.in_field(name)));
    }

    /// Returns the values that are new in their places, unless the change is ambiguous.
    pub(super) fn into_added(self) -> Result<Vec<Arc<Value>>, Error> {
        self.doubt.map_or(Ok(self.added), Err)
    }

    /// Follows the values that have moved to another place unchanged.
    ///
    /// # Errors
    /// The change is ambiguous. The notes are at the most likely places.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        let mut moved: SortedMap<u64, VecDeque<Arc<Value>>> = SortedMap::new();
        for removed in &self.removed {
            removed.walk(&mut |value| {
                if value.holds_kept() && !value.is_leaf() {
                    moved.entry(value.hash).or_default().push_back(Arc::clone(value));
                }
            });
        }
        for added in std::mem::take(&mut self.added) {
            added.walk(&mut |value| {
                if !value.is_settled()
                    && let Some(known) = moved.get_mut(&value.hash).and_then(VecDeque::pop_front)
                {
                    self.carry(&known, value);
                }
            });
        }
        self.doubt.map_or(Ok(()), Err)
    }
}

/// Finishes two equal values that have no notes inside.
fn settle_whole(known: &Arc<Value>, changed: &Arc<Value>) {
    known.walk(&mut |value| value.set_carried());
    changed.walk(&mut |value| value.settle(None));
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
