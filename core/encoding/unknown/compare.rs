//! Compares a stored value with the program's reading of it, and notes what the reading is missing.
//!
//! A name that only the stored value has is unknown, or an alias. serde doesn't say which, so the comparison decodes an
//! edited copy: a known field is an error if it occurs twice, and an unknown variant reads like any other unknown one.

use std::sync::Arc;

use super::{Rewrite, lists};
use crate::SortedMap;
use crate::encoding::read::parse;
use crate::encoding::tree::{Form, Kept, Value};
use crate::encoding::{Error, json_number};

/// Number of edited copies for one value. Further names count as unknown.
const TRIALS_MAX: usize = 128;

/// Returns the tree of `known` with notes, or `None` if it is missing nothing of `stored`.
pub(super) fn find_unknown(
    stored: &[u8],
    known: &[u8],
    rewrite: Rewrite,
) -> Result<Option<Arc<Value>>, Error> {
    if stored == known {
        return Ok(None);
    }
    let stored = parse(stored)?;
    let known = parse(known)?;
    Comparison { stored: &stored, known: &known, rewrite, trials: SortedMap::new() }.compare(&stored, &known);
    Ok(known.seal().then_some(known))
}

/// Meaning of a stored name to the program.
#[derive(Clone, Copy)]
enum Meaning {
    Unknown,
    /// With the name under which the program writes the field, if the error has named it.
    Known(Option<&'static str>),
}

struct Comparison<'a> {
    stored: &'a Value,
    known: &'a Value,
    rewrite: Rewrite,
    /// By the hashes of the known surroundings and of the stored name.
    trials: SortedMap<(u64, u64), Meaning>,
}

impl Comparison<'_> {
    fn compare(&mut self, stored: &Arc<Value>, known: &Arc<Value>) {
        if stored.unordered == known.unordered || json_number::is_other_form(stored, known) {
            return;
        }

        let is_comparable = match (&stored.form, &known.form) {
            _ if stored.is_like(known) => true,
            (Form::Variant(_), Form::Variant(_)) | (Form::Text(_), Form::Text(_)) => {
                self.is_alias(stored, known)
            }
            _ => false,
        };

        match &known.form {
            Form::Struct | Form::Flattened if is_comparable => {
                self.compare_fields(stored, &stored.children, known);
            }
            Form::Struct | Form::Flattened
                if stored.form == Form::Map
                    && let Some(fields) = Value::entries_as_fields(&stored.children) =>
            {
                self.compare_fields(stored, &fields, known);
            }
            Form::Seq | Form::Map if is_comparable => {
                let (pairs, skipped) = lists::pair_stored(stored, known);
                pairs.into_iter().for_each(|(stored, known)| self.compare(stored, known));
                known.settle((!skipped.is_empty()).then(|| Arc::new(Kept::More(skipped))));
            }
            _ if is_comparable && stored.children.len() <= known.children.len() => {
                stored.children.iter().zip(&known.children).for_each(|(one, other)| self.compare(one, other));
            }
            _ => known.settle(Some(Arc::new(Kept::Instead(Arc::clone(stored))))),
        }
    }

    fn compare_fields(&mut self, stored: &Value, fields: &[Arc<Value>], known: &Value) {
        let mut unmatched = known.fields();
        let mut others = Vec::new();
        let mut unknown = Vec::new();
        let meaning = |comparison: &mut Self, field: &Arc<Value>| {
            let twice = || Value::new(known.form.clone(), fields.iter().chain([field]).cloned().collect());
            comparison.trial(known.shape(), field.name_hash(), stored, twice)
        };

        for field in fields {
            match unmatched.remove(field.field_name()) {
                // The program writes this field and never reads it, as with `skip_deserializing`.
                Some(same)
                    if known.form == Form::Struct
                        && same.unordered != field.unordered
                        && same.is_blank()
                        && self.trials.len() < TRIALS_MAX
                        && matches!(meaning(self, field), Meaning::Unknown) => {}
                Some(same) => self.compare(field, same),
                None => others.push(field),
            }
        }

        for field in others {
            let same = match meaning(self, field) {
                Meaning::Unknown => {
                    unknown.push(Arc::clone(field));
                    None
                }
                Meaning::Known(Some(name)) => unmatched.remove(name),
                Meaning::Known(None) if unmatched.len() == 1 => unmatched.pop_first().map(|(_, only)| only),
                Meaning::Known(None) => None,
            };
            same.into_iter().for_each(|same| self.compare(field, same));
        }

        if !unknown.is_empty() {
            known.settle(Some(Arc::new(Kept::More(unknown))));
            unmatched.values().for_each(|field| field.settle(Some(Arc::new(Kept::Absent))));
        }
    }

    /// True if the stored variant or text is another name of the known one.
    fn is_alias(&mut self, stored: &Value, known: &Value) -> bool {
        let name = |value: &Value| Value::combine(&value.form, std::iter::empty(), true);
        let nameless = || match stored.form {
            Form::Text(_) => Value::new(Form::Text("\0".into()), Vec::new()),
            _ => Value::new(Form::Variant("\0".into()), stored.children.clone()),
        };
        matches!(self.trial(name(known), name(stored), stored, nameless), Meaning::Known(_))
    }

    /// Decodes the whole stored value with a replacement for `place`. An edit of an unknown name has no effect.
    fn trial(
        &mut self,
        surroundings: u64,
        stored_name: u64,
        place: &Value,
        replacement: impl Fn() -> Value,
    ) -> Meaning {
        let key = (surroundings, stored_name);
        if let Some(meaning) = self.trials.get(&key) {
            return *meaning;
        }
        if self.trials.len() >= TRIALS_MAX {
            return Meaning::Unknown;
        }

        let read = |bytes: &[u8]| Ok::<_, Error>(parse(&(self.rewrite)(bytes)?)?.unordered);
        let edited = self.stored.encode_edited(&|value| std::ptr::eq(value, place).then(&replacement));
        let meaning = match read(&edited) {
            Err(err) => Meaning::Known(err.duplicate()),
            Ok(found) if found == self.known.unordered => Meaning::Unknown,
            // A default such as the present time differs at each reading, so the difference proves nothing.
            Ok(_) if read(&self.stored.encode()).ok() != Some(self.known.unordered) => Meaning::Unknown,
            Ok(_) => Meaning::Known(None),
        };

        self.trials.insert(key, meaning);
        meaning
    }
}
