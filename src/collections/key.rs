//! Keys of a map as bytes that sort as the keys do.
//!
//! ```text
//!  integer          `n` and 8 bytes if it is negative, otherwise `p` and 8 bytes; big-endian, whatever its type
//!  text, bytes      `s` or `b` · the bytes, with 255 after each 0 · 0 0
//!  tuple            its parts
//! ```

/// A value that you can use to look up a key in a [`Map`](super::Map), such as a `str` for a `String` key.
pub trait AsKey {
    /// Appends bytes that sort in the same order as the keys, and that are never a prefix of another key's bytes.
    fn write_key(&self, into: &mut Vec<u8>);
}

/// The key of a [`Map`](super::Map): an integer of up to 64 bits, a `String`, a `Vec<u8>`, or a tuple of up
/// to three keys. A later version of your application can change an integer key to a wider integer type.
///
/// To use your own type as a key, delegate both methods to its field:
///
/// ```
/// use tumen::collections::{AsKey, Key};
///
/// struct OrderId(u64);
///
/// impl AsKey for OrderId {
///     fn write_key(&self, into: &mut Vec<u8>) { self.0.write_key(into) }
/// }
///
/// impl Key for OrderId {
///     fn read_key(from: &mut &[u8]) -> Option<Self> { u64::read_key(from).map(Self) }
/// }
/// ```
pub trait Key: AsKey + Sized {
    /// Reads what [`AsKey::write_key`] wrote from the beginning of `from`. Returns `None` if the bytes are not a key of
    /// this type.
    fn read_key(from: &mut &[u8]) -> Option<Self>;
}

/// A part of a stored key.
pub(crate) enum KeyPart {
    Integer(i128),
    Text(String),
    Bytes(Vec<u8>),
}

/// Reads a key without its type. `None`: that type writes bytes of its own.
pub(crate) fn parts_of(mut key: &[u8]) -> Option<Vec<KeyPart>> {
    let mut parts = Vec::new();
    while let Some(tag) = key.first() {
        parts.push(match tag {
            b's' => KeyPart::Text(String::read_key(&mut key)?),
            b'b' => KeyPart::Bytes(Vec::read_key(&mut key)?),
            _ => KeyPart::Integer(read_integer(&mut key)?),
        });
    }
    Some(parts)
}

/// Returns whether the types of two keys differ at most in the widths of their integers.
pub(super) fn have_same_parts(one: &[u8], other: &[u8]) -> bool {
    parts_of(one).zip(parts_of(other)).is_some_and(|(one, other)| {
        one.iter().map(std::mem::discriminant).eq(other.iter().map(std::mem::discriminant))
    })
}

/// Reads a key that takes all these bytes.
pub(super) fn read_whole<K: Key>(mut bytes: &[u8]) -> Option<K> {
    let key = K::read_key(&mut bytes)?;
    if bytes.is_empty() { Some(key) } else { None }
}

macro_rules! integer_keys {
    ($($type:ty),*) => {$(
        impl AsKey for $type {
            fn write_key(&self, into: &mut Vec<u8>) {
                write_integer(*self as i128, into);
            }
        }

        impl Key for $type {
            fn read_key(from: &mut &[u8]) -> Option<Self> {
                read_integer(from)?.try_into().ok()
            }
        }
    )*};
}

integer_keys!(u8, u16, u32, u64, usize, i8, i16, i32, i64, isize);

fn write_integer(number: i128, into: &mut Vec<u8>) {
    into.push(if number < 0 { b'n' } else { b'p' });
    into.extend((number as u64).to_be_bytes());
}

fn read_integer(from: &mut &[u8]) -> Option<i128> {
    let (&[sign, bytes @ ..], rest) = from.split_first_chunk::<9>()?;
    *from = rest;
    match sign {
        b'n' => Some(i64::from_be_bytes(bytes).into()),
        b'p' => Some(u64::from_be_bytes(bytes).into()),
        _ => None,
    }
}

impl AsKey for str {
    fn write_key(&self, into: &mut Vec<u8>) {
        write_bytes(b's', self.as_bytes(), into);
    }
}

impl AsKey for String {
    fn write_key(&self, into: &mut Vec<u8>) {
        self.as_str().write_key(into);
    }
}

impl Key for String {
    fn read_key(from: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(read_bytes(b's', from)?).ok()
    }
}

impl AsKey for [u8] {
    fn write_key(&self, into: &mut Vec<u8>) {
        write_bytes(b'b', self, into);
    }
}

impl AsKey for Vec<u8> {
    fn write_key(&self, into: &mut Vec<u8>) {
        self.as_slice().write_key(into);
    }
}

impl Key for Vec<u8> {
    fn read_key(from: &mut &[u8]) -> Option<Self> {
        read_bytes(b'b', from)
    }
}

fn write_bytes(tag: u8, bytes: &[u8], into: &mut Vec<u8>) {
    into.push(tag);
    for part in bytes.split_inclusive(|byte| *byte == 0) {
        into.extend_from_slice(part);
        // Without the 255, two zeros in the bytes would look like the end.
        into.extend(part.ends_with(&[0]).then_some(255));
    }
    into.extend([0, 0]);
}

fn read_bytes(tag: u8, from: &mut &[u8]) -> Option<Vec<u8>> {
    let mut rest = from.strip_prefix(&[tag])?;
    let mut bytes = Vec::new();
    loop {
        rest = match rest {
            [0, 0, after @ ..] => {
                *from = after;
                return Some(bytes);
            }
            [byte @ 0, 255, after @ ..] | [byte @ 1..=255, after @ ..] => {
                bytes.push(*byte);
                after
            }
            _ => return None,
        };
    }
}

macro_rules! tuple_keys {
    ($(($($part:ident $at:tt),*))*) => {$(
        impl<$($part: AsKey),*> AsKey for ($($part,)*) {
            fn write_key(&self, into: &mut Vec<u8>) {
                $(self.$at.write_key(into);)*
            }
        }

        impl<$($part: Key),*> Key for ($($part,)*) {
            fn read_key(from: &mut &[u8]) -> Option<Self> {
                Some(($($part::read_key(from)?,)*))
            }
        }
    )*};
}

tuple_keys!((A 0, B 1) (A 0, B 1, C 2));

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    type Mixed = (Vec<u8>, i64, String);

    fn mixed() -> impl Strategy<Value = Mixed> {
        let bytes = prop::collection::vec(prop::sample::select(vec![0, 1, 255]), 0..3);
        (bytes, prop_oneof![any::<i64>(), -1_i64..2], "[\\x00aя]{0,3}")
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 4000, ..ProptestConfig::default() })]

        #[test]
        fn keys_read_back_and_sort_as_their_bytes_do(one in mixed(), other in mixed()) {
            let mut first = Vec::new();
            let mut second = Vec::new();
            one.write_key(&mut first);
            other.write_key(&mut second);
            prop_assert_eq!(first.cmp(&second), one.cmp(&other));
            prop_assert_eq!(Mixed::read_key(&mut &first[..first.len() - 1]), None);
            prop_assert_eq!(Mixed::read_key(&mut &first[..]), Some(one));
        }
    }
}
