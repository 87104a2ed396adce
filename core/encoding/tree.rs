//! An encoded value of any type as a tree, with notes about the stored data that a program doesn't know.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use twox_hash::XxHash3_64;

use super::{decode, tag};
use crate::SortedMap;

/// A value and the values inside it.
pub(super) struct Value {
    /// Name of the field that holds it.
    pub(super) name: Option<Arc<str>>,
    pub(super) form: Form,
    pub(super) children: Vec<Arc<Self>>,
    /// Hash of the content. It ignores the value's own name, and the order of fields and of a map's entries.
    pub(super) hash: u64,
    /// As `hash`, and ignores the order of elements too, because a `HashSet` is written in random order.
    pub(super) unordered: u64,
    /// Set once, so the first of several sources decides.
    kept: OnceLock<Option<Arc<Kept>>>,
    /// See [`Self::seal`].
    holds_kept: AtomicBool,
    /// True once its successor after a change is known.
    is_carried: AtomicBool,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Form {
    /// The encoded bytes of a number, a flag, a unit, `None` or a string of bytes.
    Plain(Box<[u8]>),
    Text(Arc<str>),
    Struct,
    /// A map of unknown length with texts as keys. serde writes a struct with `flatten` in this way.
    Flattened,
    /// Its children are entries.
    Map,
    /// Its children are a key and a value.
    Entry,
    Seq,
    Some,
    /// Its child is the payload, if it has one.
    Variant(Arc<str>),
}

/// Difference between a value as the program writes it, and as it is stored.
pub(super) enum Kept {
    /// The program has read this stored value as something else, such as an `other` variant.
    Instead(Arc<Value>),
    /// The program has skipped these fields, entries or elements.
    More(Vec<Arc<Value>>),
    /// The field isn't stored, and the program has taken its default. It may be the previous name of a skipped field.
    Absent,
}

/// Returns the value to write in the place of another one.
pub(super) type Edit<'a> = &'a dyn Fn(&Value) -> Option<Value>;

pub(super) fn mix(seed: u64, hash: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, &hash.to_le_bytes())
}

pub(super) fn hash_text(text: &str) -> u64 {
    XxHash3_64::oneshot(text.as_bytes())
}

impl Value {
    pub(super) fn new(form: Form, children: Vec<Arc<Self>>) -> Self {
        let hash = Self::combine(&form, children.iter().map(|child| (child.name_hash(), child.hash)), true);
        let unordered =
            Self::combine(&form, children.iter().map(|child| (child.name_hash(), child.unordered)), false);
        Self {
            name: None,
            form,
            children,
            hash,
            unordered,
            kept: OnceLock::new(),
            holds_kept: false.into(),
            is_carried: false.into(),
        }
    }

    /// Hash of a value whose children have these hashes of name and content.
    pub(super) fn combine(form: &Form, children: impl Iterator<Item = (u64, u64)>, is_ordered: bool) -> u64 {
        let (start, is_ordered) = match form {
            Form::Plain(bytes) => return hash_plain(bytes, is_ordered),
            // A text and a unit variant read each other.
            Form::Text(text) | Form::Variant(text) => (hash_text(text), true),
            Form::Struct | Form::Flattened => (1, false),
            Form::Map => (2, false),
            Form::Entry => (3, true),
            Form::Seq => (4, is_ordered),
            Form::Some => (5, true),
        };
        children.fold(
            start,
            |all, (name, hash)| {
                if is_ordered { mix(all, hash) } else { all.wrapping_add(mix(name, hash)) }
            },
        )
    }

    pub(super) fn named(self, name: Option<Arc<str>>) -> Arc<Self> {
        Arc::new(Self { name, ..self })
    }

    /// The same content under another name, without notes.
    pub(super) fn renamed(&self, name: Arc<str>) -> Arc<Self> {
        Self::new(self.form.clone(), self.children.clone()).named(Some(name))
    }

    /// The entries of a map as fields. `None`: a key is no text.
    pub(super) fn entries_as_fields(entries: &[Arc<Self>]) -> Option<Vec<Arc<Self>>> {
        let as_field = |entry: &Arc<Self>| match &entry.children[0].form {
            Form::Text(name) => Some(entry.children[1].renamed(Arc::clone(name))),
            _ => None,
        };
        entries.iter().map(as_field).collect()
    }

    pub(super) fn field_name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    pub(super) fn name_hash(&self) -> u64 {
        self.name.as_deref().map_or(0, hash_text)
    }

    pub(super) const fn has_fields(&self) -> bool {
        matches!(self.form, Form::Struct | Form::Flattened)
    }

    pub(super) const fn is_leaf(&self) -> bool {
        matches!(self.form, Form::Plain(_) | Form::Text(_))
    }

    /// True for zero, false, `None`, an empty text or collection, and a struct of such values.
    pub(super) fn is_blank(&self) -> bool {
        match &self.form {
            Form::Plain(bytes) => match &**bytes {
                [0 | tag::FALSE | tag::NONE | tag::UNIT] => true,
                [tag::F32 | tag::F64 | tag::BYTES, rest @ ..] => rest.iter().all(|byte| *byte == 0),
                _ => false,
            },
            Form::Text(text) => text.is_empty(),
            Form::Struct | Form::Flattened => self.children.iter().all(|field| field.is_blank()),
            Form::Map | Form::Seq => self.children.is_empty(),
            Form::Entry | Form::Some | Form::Variant(_) => false,
        }
    }

    pub(super) fn fields(&self) -> SortedMap<&str, &Arc<Self>> {
        self.children.iter().map(|field| (field.field_name(), field)).collect()
    }

    /// Hash of the names of its fields.
    pub(super) fn shape(&self) -> u64 {
        self.children.iter().fold(0, |all, field| all.wrapping_add(field.name_hash()))
    }

    /// True if the children of both values can be compared: both are structs, or lists, or the same variant.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.has_fields() && other.has_fields() || self.form == other.form
    }

    /// Visits the value and all inside it, the outer ones first.
    pub(super) fn walk<'a>(self: &'a Arc<Self>, visit: &mut impl FnMut(&'a Arc<Self>)) {
        visit(self);
        self.children.iter().for_each(|child| child.walk(visit));
    }

    pub(super) fn kept(&self) -> Option<&Arc<Kept>> {
        self.kept.get()?.as_ref()
    }

    /// Sets the value's note, unless it is settled already.
    pub(super) fn settle(&self, kept: Option<Arc<Kept>>) {
        self.kept.get_or_init(|| kept);
    }

    pub(super) fn is_settled(&self) -> bool {
        self.kept.get().is_some()
    }

    pub(super) fn set_carried(&self) {
        self.is_carried.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_carried(&self) -> bool {
        self.is_carried.load(Ordering::Relaxed)
    }

    /// Computes [`Self::holds_kept`] in the whole tree, after its notes were set, and returns it.
    pub(super) fn seal(&self) -> bool {
        let inside = self.children.iter().filter(|child| child.seal()).count();
        let holds_kept = inside > 0 || self.kept().is_some_and(|kept| !matches!(**kept, Kept::Absent));
        self.holds_kept.store(holds_kept, Ordering::Relaxed);
        holds_kept
    }

    /// True if the value, or one inside it, has data that the program doesn't know.
    pub(super) fn holds_kept(&self) -> bool {
        self.holds_kept.load(Ordering::Relaxed)
    }

    /// True if the value's own note has data that isn't empty.
    pub(super) fn has_unknown_content(&self) -> bool {
        self.own_unknown_hash() != 0
    }

    /// Hash of the data in the notes of this value and of those inside it. Empty fields don't count, and no data gives 0.
    pub(super) fn unknown_hash(&self) -> u64 {
        if !self.holds_kept() {
            return 0;
        }
        let inside =
            self.children.iter().map(|child| child.unknown_hash().wrapping_mul(child.name_hash() | 1));
        inside.fold(self.own_unknown_hash(), u64::wrapping_add)
    }

    fn own_unknown_hash(&self) -> u64 {
        let hash = |value: &Arc<Self>| mix(value.name_hash(), value.unordered);
        match self.kept().map(|kept| &**kept) {
            Some(Kept::Instead(stored)) => hash(stored),
            Some(Kept::More(more)) => {
                more.iter().filter(|value| !value.is_blank()).map(hash).fold(0, u64::wrapping_add)
            }
            Some(Kept::Absent) | None => 0,
        }
    }

    /// Returns the name of a field of this struct that the program doesn't know, and that isn't empty.
    pub(super) fn unknown_field(&self) -> Option<&str> {
        let Kept::More(more) = &**self.kept()? else { return None };
        more.iter().find(|field| !field.is_blank())?.name.as_deref()
    }

    /// Encodes the value as it is stored: with the data of its notes.
    pub(super) fn encode(&self) -> Vec<u8> {
        self.encode_edited(&|_| None)
    }

    pub(super) fn encode_edited(&self, edit: Edit<'_>) -> Vec<u8> {
        let mut writer = TreeWriter { out: Vec::new(), names: SortedMap::new(), edit };
        writer.value(self);
        writer.out
    }

    /// The children as they are stored.
    fn stored_children(&self) -> Vec<&Self> {
        let own = self.children.iter().map(|child| &**child);
        let Some(Kept::More(more)) = self.kept().map(|kept| &**kept) else { return own.collect() };
        let more = more.iter().map(|child| &**child);
        match self.form {
            Form::Seq => own.chain(more).collect(),
            // Of two entries whose keys read as equal, a map keeps the later one.
            Form::Map => more.chain(own).collect(),
            _ => {
                let names: BTreeSet<&str> = own.clone().map(Self::field_name).collect();
                let own =
                    own.filter(|field| !field.kept().is_some_and(|kept| matches!(**kept, Kept::Absent)));
                own.chain(more.filter(|field| !names.contains(field.field_name()))).collect()
            }
        }
    }
}

fn hash_plain(bytes: &[u8], is_ordered: bool) -> u64 {
    match bytes.first() {
        Some(&(tag::F32 | tag::F64)) => mix(6, decode::<f64>(bytes).map_or(0, f64::to_bits)),
        Some(&tag::BYTE_SEQ) if !is_ordered => {
            bytes.iter().fold(7, |all: u64, byte| all.wrapping_add(mix(7, u64::from(*byte))))
        }
        _ => XxHash3_64::oneshot_with_seed(8, bytes),
    }
}

struct TreeWriter<'a> {
    out: Vec<u8>,
    /// Positions of the names that were written.
    names: SortedMap<Arc<str>, usize>,
    edit: Edit<'a>,
}

impl TreeWriter<'_> {
    fn value(&mut self, value: &Value) {
        let edited = (self.edit)(value);
        let value = match (&edited, value.kept().map(|kept| &**kept)) {
            (Some(edited), _) => edited,
            (None, Some(Kept::Instead(stored))) => stored,
            (None, _) => value,
        };
        let children = value.stored_children();

        match &value.form {
            Form::Plain(bytes) => self.out.extend_from_slice(bytes),
            Form::Text(text) => self.text(text),
            Form::Struct => self.head(tag::STRUCT, tag::SMALL_LEN_MAX, tag::LONG_STRUCT, children.len()),
            Form::Seq => self.head(tag::SEQ, tag::SMALL_LEN_MAX, tag::LONG_SEQ, children.len()),
            Form::Flattened => self.out.push(tag::OPEN_MAP),
            Form::Map => {
                self.out.push(tag::MAP);
                tag::write_length(&mut self.out, children.len());
            }
            Form::Entry => {}
            Form::Some => self.out.push(tag::SOME),
            Form::Variant(name) => {
                self.out.push(if children.is_empty() { tag::UNIT_VARIANT } else { tag::VARIANT });
                self.name(name);
            }
        }

        for child in children {
            match (&value.form, &child.name) {
                (Form::Struct, Some(name)) => self.name(name),
                (Form::Flattened, Some(name)) => self.text(name),
                _ => {}
            }
            self.value(child);
        }
        if value.form == Form::Flattened {
            self.out.push(tag::END);
        }
    }

    fn text(&mut self, text: &str) {
        self.head(tag::TEXT, tag::TEXT_SMALL_MAX, tag::LONG_TEXT, text.len());
        self.out.extend_from_slice(text.as_bytes());
    }

    fn name(&mut self, name: &Arc<str>) {
        if let Some(at) = self.names.get(name) {
            return tag::write_length(&mut self.out, at + 1);
        }
        self.out.push(0);
        tag::write_length(&mut self.out, name.len());
        self.out.extend_from_slice(name.as_bytes());
        self.names.insert(Arc::clone(name), self.names.len());
    }

    fn head(&mut self, short: u8, short_len_max: usize, long: u8, len: usize) {
        if len <= short_len_max {
            return self.out.push(short + len as u8);
        }
        self.out.push(long);
        tag::write_length(&mut self.out, len);
    }
}
