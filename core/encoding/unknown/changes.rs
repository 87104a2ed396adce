//! Keeps the unknown data of a replicated worker, whose state a log of changes modifies.
//!
//! # Problem
//! During a deploy or after a rollback, an older program applies changes that a newer one has written. serde drops the fields that
//! its types lack, so its next snapshot would lose them for good. An entity is read and written as a whole, so its two versions
//! can be compared. But only the application's `apply` knows where a change puts its values.
//!
//! # Example
//! The state is a map of carts. The newer program has given `Cart` the field `coupon`.
//!
//! ```text
//!  log, from the newer program    Put("ann", Cart { items: 2, coupon: "X" })
//!  the older program's state      { "ann": Cart { items: 2 } }
//!  `merge` stores                 { "ann": Cart { items: 2, coupon: "X" } }
//!
//!  the older program commits      Put("ann", Cart { items: 3 })
//!  `complete` logs                Put("ann", Cart { items: 3, coupon: "X" })
//! ```
//!
//! For the snapshot, `merge` needs the place of the change's cart. The change has the text `"ann"` next to a struct
//! with the field `items`, and the state has such a struct under that key. So the coupon goes there.
//!
//! The second change would remove the coupon on each replica that runs the newer program. So `complete` finds the cart that it
//! replaces in the same way, and copies the coupon into the change before that is logged.
//!
//! # Rule
//! A value of a change belongs to the value of the state that has the same *place*. A place has two parts:
//!
//! - The *path* has the keys of the maps around the value. The keys next to a value in its change are the candidates.
//! - The *signature* has the names of a struct's fields. For a variant, and for anything in a list, it has the whole content.
//!
//! Each replica keeps the last stored state and the changes since, as bytes. For each place the latest of them counts.
//! If a place is not certain, `merge` reports that, and `complete` rejects the change.

mod unknown_parts;
mod whole_lists;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use self::unknown_parts::UnknownParts;
use self::whole_lists::WholeLists;
use super::carry::Carrier;
use super::compare::find_unknown;
use super::keys::Keys;
use super::{Rewrite, encode_checked};
use crate::SortedMap;
use crate::encoding::Error;
use crate::encoding::read::parse;
use crate::encoding::tree::{Form, Kept, Value, mix};

/// Length of the changes after which a merge is due, in bytes, unless the state is longer.
const MERGE_AFTER_LEN: usize = 64 << 10;

/// The types of a state and of its changes.
#[derive(Clone, Copy, Debug)]
pub struct Rewrites {
    /// Type of the state.
    pub state: Rewrite,
    /// Type of a change.
    pub change: Rewrite,
}

/// The sources of the data in one state that the program doesn't know.
#[derive(Clone, Default)]
pub struct KeptData {
    /// An earlier state, if it has unknown data.
    state: Option<Arc<[u8]>>,
    /// The changes since that state, or since the first one with unknown data.
    changes: Vec<Arc<[u8]>>,
    changes_len: usize,
    /// Length of the last state that was seen, in bytes.
    state_len: usize,
    /// On the primary: the values of `state`, and of the changes that have replaced them.
    places: Option<Locations>,
    /// Paths whose values a change since `state` may have removed, as `Remove("ann")` does. `places` may be wrong about them.
    touched: BTreeSet<u64>,
}

/// The structs and variants of a state.
#[derive(Clone, Default)]
struct Locations {
    /// Those of one place are in the order of the state.
    values: SortedMap<LocationKey, Vec<Arc<Value>>>,
    /// Hashes of the `other` variants that stand for unknown ones.
    fallbacks: BTreeSet<u64>,
    lists: WholeLists,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LocationKey {
    /// Sum of the hashes of the keys that lead to a value.
    path: u64,
    signature: u64,
}

/// A value of a change, with the place of the value that it replaces.
type Replacement = (LocationKey, Arc<Value>);

impl KeptData {
    /// Begins with a stored state of this length. `unknown` is the state, if it has unknown data.
    pub fn new(state_len: usize, unknown: Option<&[u8]>) -> Self {
        Self { state: unknown.map(Arc::from), state_len, ..Self::default() }
    }

    /// True if the state has no unknown data.
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.state.is_none() && self.changes.is_empty()
    }

    /// Records a change that was applied. After one with unknown data, every change must be recorded.
    pub fn record(&mut self, change: &[u8]) {
        self.changes_len += change.len();
        self.changes.push(change.into());
    }

    /// True if the recorded changes take so much memory that [`Self::merge`] should run.
    pub fn is_merge_due(&self) -> bool {
        self.changes_len > MERGE_AFTER_LEN.max(self.state_len)
    }

    /// Adds the unknown data to the present state, and continues from the result. Also returns the reason if some of it has no
    /// certain place.
    pub fn merge(&mut self, state: Vec<u8>, types: Rewrites) -> (Vec<u8>, Option<Error>) {
        let merged = parse(&state).and_then(|tree| {
            let doubt = self.annotate(&tree, types)?;
            Ok((encode_checked(&tree, state.clone(), types.state)?, tree.holds_kept(), doubt))
        });
        let (state, has_unknown, doubt) = merged.unwrap_or_else(|err| (state, false, Some(err)));
        *self = Self::new(state.len(), has_unknown.then_some(&state[..]));
        (state, doubt)
    }

    /// Sets the notes of the present state. The latest source of each value counts.
    fn annotate(&self, state: &Arc<Value>, types: Rewrites) -> Result<Option<Error>, Error> {
        let mut places = Locations::default();
        let mut carrier = Carrier::default();
        if !self.changes.is_empty() {
            places.add(state, 0, false);
        }

        // A value takes only its first note, so the sources come from the latest to the oldest.
        for change in self.changes.iter().rev() {
            let known = (types.change)(change)?;
            let change = find_unknown(change, &known, types.change)?.map_or_else(|| parse(&known), Ok)?;
            let is_placed = places.place(&change, &Keys::default(), false, &mut carrier);
            let payload = if matches!(change.form, Form::Variant(_)) { &change.children[..] } else { &[] };
            if !is_placed && payload.iter().chain([&change]).any(|it| has_unknown_content(it)) {
                carrier.note_doubt("a change has a field or is a variant that this version doesn't know");
            }
        }

        if let Some(known) = self.stored_with_notes(types)? {
            carrier.carry(&known, state);
        }
        Ok(carrier.finish().err())
    }

    /// Returns the earlier state as this program reads it, with notes on the data that this reading is missing.
    fn stored_with_notes(&self, types: Rewrites) -> Result<Option<Arc<Value>>, Error> {
        let Some(stored) = &self.state else { return Ok(None) };
        find_unknown(stored, &(types.state)(stored)?, types.state)
    }

    /// Returns a change of the primary with the unknown data of the values that it replaces. `state` encodes the present
    /// state, and `changed_state` the state that the change would lead to.
    ///
    /// # Errors
    /// The change would overwrite unknown data.
    pub fn complete(
        &mut self,
        change: &[u8],
        state: impl Fn() -> Result<Vec<u8>, Error>,
        changed_state: impl Fn() -> Result<Vec<u8>, Error>,
        types: Rewrites,
    ) -> Result<Vec<u8>, Error> {
        let tree = parse(change)?;

        // A new cart must not inherit the coupon of one that was removed. Only the present state shows whether it was.
        let is_outdated = match &mut self.places {
            None => true,
            Some(places) => {
                let replaced = places.all_replaced_by(&tree, &self.touched, &changed_state)?;
                replaced.iter().any(|(key, _)| self.touched.contains(&key.path) && places.holds_kept(*key))
            }
        };

        if is_outdated {
            self.merge(state()?, types);
            let mut places = Locations::default();
            if let Some(known) = self.stored_with_notes(types)? {
                places.add(&known, 0, false);
            }
            self.places = Some(places);
        }

        let places = self.places.get_or_insert_default();
        let replaced = places.all_replaced_by(&tree, &self.touched, &changed_state)?;
        let mut carrier = Carrier::default();
        for (key, value) in replaced.iter().filter(|(key, _)| places.holds_kept(*key)) {
            let [previous] = &places.values[key][..] else {
                return Err(Error::new(
                    "it may replace one of several values with data that this version doesn't know",
                ));
            };
            carrier.carry(previous, value);
        }
        carrier.finish()?;

        let mut has_fallback = false;
        tree.walk(&mut |value| has_fallback |= places.fallbacks.contains(&value.hash) && !is_fallback(value));
        if has_fallback {
            return Err(Error::new(
                "it has an `other` variant in the place of one that this version doesn't know",
            ));
        }

        let completed = encode_checked(&tree, change.to_vec(), types.change)?;

        // `places` follows the change, so that the next one needs no pass over the whole state.
        if replaced.is_empty() {
            self.touched.extend(Keys::all_paths_in(&tree));
        }
        for (key, value) in replaced {
            if let Some([previous]) = places.values.get_mut(&key).map(Vec::as_mut_slice) {
                *previous = value;
            }
        }
        Ok(completed)
    }
}

impl Locations {
    /// Adds a value of the state, and all values within it.
    fn add(&mut self, value: &Arc<Value>, path: u64, is_in_list: bool) {
        if let Some(signature) = signature(value, is_in_list) {
            self.values.entry(LocationKey { path, signature }).or_default().push(Arc::clone(value));
        }
        if value.form == Form::Seq && !is_in_list {
            self.add_list(value, path);
        }
        if is_fallback(value) {
            self.fallbacks.insert(value.hash);
        }
        match (&value.form, &value.children[..]) {
            (Form::Entry, [key, value]) => self.add(value, path.wrapping_add(key.hash), is_in_list),
            (form, children) => {
                children.iter().for_each(|child| self.add(child, path, is_in_list || *form == Form::Seq));
            }
        }
    }

    /// Carries the notes of a change's values to their places in the state. Returns whether the whole value, or the payload
    /// of its variant, has a place.
    fn place(
        &mut self,
        value: &Arc<Value>,
        keys: &Keys,
        is_payload: bool,
        carrier: &mut Carrier<'_>,
    ) -> bool {
        for (path, is_in_list) in
            keys.paths_of(value).into_iter().flat_map(|path| [(path, false), (path, true)])
        {
            let found = signature(value, is_in_list)
                .and_then(|signature| self.values.get_mut(&LocationKey { path, signature }));
            let Some(found) = found else { continue };

            let target = match &found[..] {
                // Later changes come first, and a list grows at its end.
                _ if is_in_list => std::iter::from_fn(|| found.pop()).find(|it| !it.is_settled()),
                // A variant of the change may have the fields of a struct in the state by chance.
                [only] if !is_payload || value.holds_kept() => Some(Arc::clone(only)),
                several => several.iter().find(|it| it.hash == value.hash).cloned(),
            };
            if let Some(target) = target {
                carrier.carry(value, &target);
                return true;
            }
        }

        // The value itself is not stored, as `Put` is not. Those within it may be.
        let is_variant = matches!(value.form, Form::Variant(_));
        let placed =
            keys.children_of(value).filter(|(child, keys)| self.place(child, keys, is_variant, carrier));
        placed.count() > 0 && is_variant
    }

    /// The outermost values of a change that have a place outside of lists, each with that place.
    fn replaced_by(&self, value: &Arc<Value>, keys: &Keys) -> Vec<Replacement> {
        let place = signature(value, false).and_then(|signature| {
            keys.paths_of(value)
                .into_iter()
                .map(|path| LocationKey { path, signature })
                .find(|it| self.values.contains_key(it))
        });
        match place {
            Some(place) => vec![(place, Arc::clone(value))],
            None => {
                keys.children_of(value).flat_map(|(child, keys)| self.replaced_by(child, &keys)).collect()
            }
        }
    }

    /// Returns whether a value at this place has unknown data.
    fn holds_kept(&self, key: LocationKey) -> bool {
        self.values[&key].iter().any(|value| value.holds_kept())
    }
}

/// Hash by which a struct or a variant is found again.
fn signature(value: &Value, is_in_list: bool) -> Option<u64> {
    match value.form {
        Form::Struct | Form::Flattened | Form::Variant(_) if is_in_list => Some(mix(1, value.hash)),
        Form::Struct | Form::Flattened => Some(value.shape()),
        Form::Variant(_) => Some(value.hash),
        _ => None,
    }
}

/// True if the value itself is unknown, or has unknown fields that aren't empty.
fn has_unknown_content(value: &Value) -> bool {
    match value.kept().map(|kept| &**kept) {
        Some(Kept::Instead(_)) => true,
        Some(Kept::More(fields)) => fields.iter().any(|field| !field.is_blank()),
        Some(Kept::Absent) | None => false,
    }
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
