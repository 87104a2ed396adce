//! Hashes of a message's fields, which can be compared between two versions of its type.
//!
//! ```text
//!  Order { items: [{sku: "tea", count: 2}, {sku: "rye", count: 1}] }
//!     items ─▶ hash(2 structs)     items.sku ─▶ hash("tea", "rye")     items.count ─▶ hash(2, 1)
//! ```
//!
//! Digests are stored and sent, so the way in which they are computed never changes.

use bytes::{Buf, BufMut};
use twox_hash::XxHash3_64;

use super::{Content, Map, Seq, SeqKind, Value};
use crate::encoding::Encoding;
use crate::wire::stable_hash;

/// Maximum number of fields with a hash of their own. A value with more, such as a deep tree, is hashed as a whole.
const FIELDS_MAX: usize = 128;

/// Hashes of a message's type and of each of its fields, at any depth.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest {
    /// Hash of the type's name, and of everything that is in no field.
    root: u64,
    /// Hash of the text from which the message was read. Zero if there is none.
    source: u64,
    /// Hash of the path, and hash of the values at that path. Sorted.
    fields: Vec<(u32, u32)>,
}

impl Content {
    /// Computes the digest of a message with this name. The module of its type doesn't count. The encoding does, because
    /// the stored reply has the encoding of the first message.
    pub fn digest(&self, name: &str, encoding: Encoding) -> Digest {
        let words = name.split_inclusive(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
        let name: String = words.filter_map(|word| word.rsplit("::").next()).collect();
        let Hashes { own, fields } = Hashes::of(&self.0);
        let mut fields: Vec<_> = fields.into_iter().map(|(path, hash)| (path as u32, hash as u32)).collect();
        fields.sort_unstable();
        Digest {
            root: mix(mix(stable_hash(name.as_bytes()), u64::from(encoding == Encoding::Named)), own),
            source: 0,
            fields,
        }
    }
}

impl Digest {
    /// Returns the digest of a message of which only the bytes are known.
    pub fn of_bytes(bytes: &[u8]) -> Self {
        Self { root: XxHash3_64::oneshot(bytes), source: 0, fields: Vec::new() }
    }

    /// Adds the text from which the message was read. The same text is the same message, even if reading it fills a field
    /// with the time or a random id.
    #[must_use]
    pub fn with_source(self, text: &[u8]) -> Self {
        Self { source: XxHash3_64::oneshot_with_seed(self.root, text), ..self }
    }

    /// Returns whether both belong to the same message. Fields that only one version of the type has don't count. If
    /// each version has fields that the other doesn't, those of one must be renamed fields of the other, with the same
    /// values.
    pub fn matches(&self, other: &Self) -> bool {
        if self.source != 0 && self.source == other.source {
            return true;
        }
        let differs = |(path, hash): &(u32, u32)| other.has(*path) && !other.fields.contains(&(*path, *hash));
        if self.root != other.root || self.fields.iter().any(differs) {
            return false;
        }
        let here = self.values_missing_in(other);
        let there = other.values_missing_in(self);
        let (fewer, more) = if here.len() <= there.len() { (here, there) } else { (there, here) };
        let mut more = more.iter();
        fewer.iter().all(|hash| more.any(|other| other == hash))
    }

    fn has(&self, path: u32) -> bool {
        self.fields.binary_search_by_key(&path, |(path, _)| *path).is_ok()
    }

    fn values_missing_in(&self, other: &Self) -> Vec<u32> {
        let missing = self.fields.iter().filter(|(path, _)| !other.has(*path));
        let mut values: Vec<u32> = missing.map(|(_, hash)| *hash).collect();
        values.sort_unstable();
        values
    }

    /// Appends the digest.
    pub fn encode(&self, into: &mut impl BufMut) {
        into.put_u64_le(self.root);
        into.put_u64_le(self.source);
        into.put_u8(self.fields.len() as u8);
        for (path, hash) in &self.fields {
            into.put_u32_le(*path);
            into.put_u32_le(*hash);
        }
    }

    /// Reads a digest from the beginning of `bytes` and removes it. `None`: it is truncated.
    pub fn decode(bytes: &mut impl Buf) -> Option<Self> {
        let root = bytes.try_get_u64_le().ok()?;
        let source = bytes.try_get_u64_le().ok()?;
        let len = bytes.try_get_u8().ok()?;
        let fields = (0..len).map(|_| Some((bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?)));
        Some(Self { root, source, fields: fields.collect::<Option<_>>()? })
    }
}

/// Hashes of one value.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Hashes {
    /// Hash of everything but its fields.
    own: u64,
    /// By the hash of their path, in the order of their declaration.
    fields: Vec<(u64, u64)>,
}

/// Distinguishes the kinds of values. The numbers never change.
#[derive(Clone, Copy)]
enum Tag {
    Struct = 1,
    None = 2,
    Some = 3,
    Bool = 4,
    Natural = 5,
    Negative = 6,
    Float = 7,
    Text = 8,
    Bytes = 9,
    Variant = 10,
    List = 11,
    Set = 12,
}

fn mix(first: u64, second: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(first, &second.to_le_bytes())
}

impl Hashes {
    fn of(value: &Value) -> Self {
        match value {
            // A struct without fields may get its first one.
            Value::Unit => Self::plain(Tag::Struct, &[]),
            Value::None | Value::Skipped => Self::plain(Tag::None, &[]),
            Value::Bool(value) => Self::plain(Tag::Bool, &[u8::from(*value)]),
            Value::Unsigned(number) => Self::plain(Tag::Natural, &number.to_le_bytes()),
            Value::Signed(number @ 0..) => Self::plain(Tag::Natural, &number.to_le_bytes()),
            Value::Signed(number) => Self::plain(Tag::Negative, &number.to_le_bytes()),
            Value::F32(number) => Self::plain(Tag::Float, &f64::from(*number).to_le_bytes()),
            Value::F64(number) => Self::plain(Tag::Float, &number.to_le_bytes()),
            Value::Text(text) => Self::plain(Tag::Text, text.as_bytes()),
            Value::Bytes(bytes) => Self::plain(Tag::Bytes, bytes),
            Value::Some(inner) if matches!(**inner, Value::None | Value::Some(_)) => {
                Self::plain(Tag::Some, &[]).followed_by(Self::of(inner))
            }
            // A field may become optional.
            Value::Some(inner) => Self::of(inner),
            Value::Variant(name, inner) => Self::plain(Tag::Variant, name.as_bytes())
                .followed_by(Self::of(inner.as_deref().unwrap_or(&Value::Unit))),
            Value::Struct(fields) => Self::of_fields(
                fields.iter().map(|(name, value)| (Self::plain(Tag::Text, name.as_bytes()).own, value)),
            ),
            Value::Seq(seq) => Self::of_seq(seq),
            Value::Map(map) => Self::of_map(map),
        }
    }

    fn plain(tag: Tag, bytes: &[u8]) -> Self {
        Self { own: XxHash3_64::oneshot_with_seed(tag as u64, bytes), fields: Vec::new() }
    }

    fn of_fields<'a>(fields: impl Iterator<Item = (u64, &'a Value)>) -> Self {
        let mut all = Self::plain(Tag::Struct, &[]);
        for (name, value) in fields {
            let Self { own, fields } = Self::of(value);
            all.fields.push((name, own));
            all.fields.extend(fields.into_iter().map(|(path, hash)| (mix(name, path), hash)));
        }
        all.bounded()
    }

    fn of_seq(Seq { kind, small, rest, .. }: &Seq) -> Self {
        match kind {
            SeqKind::List => rest.iter().map(Self::of).fold(Self::plain(Tag::List, small), Self::followed_by),
            SeqKind::Set => Self::plain(Tag::Set, &[]).followed_by_set(rest.iter().map(Self::of)),
            SeqKind::Fields => Self::of_fields((0..).map(|at| mix(0, at)).zip(rest)),
        }
    }

    fn of_map(Map { fields, entries, .. }: &Map) -> Self {
        let fields = Self::of_fields(fields.iter().map(|(name, value)| (Self::of(name).own, value)));
        fields.followed_by_set(entries.iter().map(|(key, value)| Self::of(key).followed_by(Self::of(value))))
    }

    fn followed_by_set(self, elements: impl Iterator<Item = Self>) -> Self {
        let mut elements: Vec<Self> = elements.collect();
        elements.sort_unstable();
        elements.into_iter().fold(self, Self::followed_by)
    }

    /// Adds the next element of a sequence. Its fields share their paths with those of the other elements.
    fn followed_by(mut self, next: Self) -> Self {
        // This hash differs for each position, so the values of a field keep their order.
        self.own = mix(self.own, next.own);
        for (path, hash) in next.fields {
            match self.fields.iter_mut().find(|(known, _)| *known == path) {
                Some((_, all)) => *all = mix(*all, mix(self.own, hash)),
                None => self.fields.push((path, mix(self.own, hash))),
            }
        }
        self.bounded()
    }

    fn bounded(mut self) -> Self {
        if self.fields.len() > FIELDS_MAX {
            self.own = self.fields.drain(..).fold(self.own, |own, (path, hash)| mix(mix(own, path), hash));
        }
        self
    }
}
