//! Names in the cluster: 1 to 1,024 arbitrary bytes.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maximum length of a name in bytes.
pub const NAME_LEN_MAX: usize = 1024;

/// Maximum length of a name that is stored inline, in bytes. With this limit a [`Name`] takes three words.
const SHORT_LEN_MAX: usize = 22;

/// Length of `\xNN`.
const ESCAPE_LEN: usize = 4;

/// A name in the registry: 1 to [`NAME_LEN_MAX`] bytes, which are often text. Names are ordered by their
/// bytes, and are cheap to clone.
///
/// The registry compares names very often, so short names are stored inline to avoid following a pointer.
#[derive(Clone)]
pub struct Name(Bytes);

#[derive(Clone)]
enum Bytes {
    Short { len: u8, bytes: [u8; SHORT_LEN_MAX] },
    Long(Arc<[u8]>),
}

/// A name is empty or too long. Nothing changed; choose another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a name has 1 to {NAME_LEN_MAX} bytes, this one has {0}")]
pub struct NameLenError(pub usize);

impl Name {
    /// Checks the length and creates the name.
    ///
    /// # Errors
    /// The name is empty, or longer than [`NAME_LEN_MAX`] bytes.
    pub fn new(name: impl AsRef<[u8]>) -> Result<Self, NameLenError> {
        let name = name.as_ref();
        match name.len() {
            len @ 1..=SHORT_LEN_MAX => {
                let mut bytes = [0; SHORT_LEN_MAX];
                bytes[..len].copy_from_slice(name);
                Ok(Self(Bytes::Short { len: len as u8, bytes }))
            }
            1..=NAME_LEN_MAX => Ok(Self(Bytes::Long(name.into()))),
            len => Err(NameLenError(len)),
        }
    }

    /// Returns the name that is [displayed](Shown) as this text.
    pub fn from_shown(text: &str) -> Option<Self> {
        let mut bytes = Vec::new();
        let mut rest = text.as_bytes();
        while let Some(first) = rest.first() {
            let (byte, len) = escaped_byte(rest).map_or((*first, 1), |byte| (byte, ESCAPE_LEN));
            bytes.push(byte);
            rest = &rest[len..];
        }
        Self::new(bytes).ok()
    }

    /// Bytes of the name.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Bytes::Short { len, bytes } => &bytes[..usize::from(*len)],
            Bytes::Long(bytes) => bytes,
        }
    }
}

impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // Short names are padded with zeros, so their first bytes compare as one number. That usually decides.
        if let (Bytes::Short { bytes: ours, .. }, Bytes::Short { bytes: theirs, .. }) = (&self.0, &other.0)
            && let (Some(ours), Some(theirs)) = (ours.first_chunk(), theirs.first_chunk())
            && ours != theirs
        {
            return u128::from_be_bytes(*ours).cmp(&u128::from_be_bytes(*theirs));
        }
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl Borrow<[u8]> for Name {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Shown(self.as_bytes()).fmt(f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// Displays bytes as text. Control characters and bytes that aren't UTF-8 become `\xNN`, and so does a backslash that would
/// read as such an escape.
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a>(pub &'a [u8]);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = |f: &mut fmt::Formatter<'_>, bytes: &[u8]| {
            bytes.iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))
        };
        for chunk in self.0.utf8_chunks() {
            let mut rest = chunk.valid();
            while let Some(at) = rest.find(|it: char| it.is_control() || it == '\\') {
                let (special, after) = rest[at..].split_at(rest[at..].ceil_char_boundary(1));
                f.write_str(&rest[..at])?;
                if special == "\\" && escaped_byte(&rest.as_bytes()[at..]).is_none() {
                    f.write_str(special)?;
                } else {
                    escape(f, special.as_bytes())?;
                }
                rest = after;
            }
            f.write_str(rest)?;
            escape(f, chunk.invalid())?;
        }
        Ok(())
    }
}

/// Returns the byte whose escape begins the text.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let [b'\\', b'x', high, low, ..] = *text else { return None };
    u8::try_from(char::from(high).to_digit(16)? << 4 | char::from(low).to_digit(16)?).ok()
}

impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_bytes::Bytes::new(self.as_bytes()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(NameVisitor)
    }
}

/// Reads the bytes directly from the decoder's input.
struct NameVisitor;

impl<'de> Visitor<'de> for NameVisitor {
    type Value = Name;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a name of 1 to {NAME_LEN_MAX} bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Name, E> {
        Name::new(bytes).map_err(E::custom)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Name, E> {
        self.visit_bytes(text.as_bytes())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<Name, A::Error> {
        let mut name = Vec::new();
        while let Some(byte) = bytes.next_element::<u8>()? {
            if name.len() >= NAME_LEN_MAX {
                return Err(A::Error::custom(NameLenError(name.len() + 1)));
            }
            name.push(byte);
        }
        self.visit_bytes(&name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the bytes that are hashed.
    #[derive(Default)]
    struct Hashed(Vec<u8>);

    impl Hasher for Hashed {
        fn write(&mut self, bytes: &[u8]) {
            self.0.extend_from_slice(bytes);
        }

        fn finish(&self) -> u64 {
            0
        }
    }

    fn hashed(it: impl Hash) -> Vec<u8> {
        let mut hashed = Hashed::default();
        it.hash(&mut hashed);
        hashed.0
    }

    #[test]
    fn a_name_is_shown_as_text_and_found_by_it() {
        for (bytes, text) in [
            ("Иван \"O'Neil\"".as_bytes(), "Иван \"O'Neil\""),
            (br"C:\temp\x", r"C:\temp\x"),
            (br"\x41", r"\x5cx41"),
            (b"a\n\\\xff", r"a\x0a\\xff"),
            ("\u{85}".as_bytes(), r"\xc2\x85"),
        ] {
            let name = Name::new(bytes).unwrap();
            assert_eq!(name.to_string(), text);
            assert_eq!(Name::from_shown(text), Some(name));
        }
    }

    #[test]
    fn a_name_has_bytes_and_not_too_many() {
        assert_eq!(Name::new("").unwrap_err(), NameLenError(0));
        assert_eq!(Name::new([7; NAME_LEN_MAX + 1]).unwrap_err(), NameLenError(NAME_LEN_MAX + 1));
        let name = Name::new([b'a', 0, 0xff]).unwrap();
        assert_eq!(name.to_string(), "a\\x00\\xff");
        let bytes = bincode::serialize(&name).unwrap();
        assert_eq!(bincode::deserialize::<Name>(&bytes).unwrap(), name);
        assert!(bincode::deserialize::<Name>(&bincode::serialize(&vec![0_u8; 0]).unwrap()).is_err());
    }

    #[test]
    fn short_and_long_names_are_ordered_by_their_bytes_alone() {
        assert_eq!(size_of::<Name>(), 24);
        let of = |len: usize| Name::new(vec![b'x'; len]).unwrap();
        let names: Vec<Name> =
            [1, SHORT_LEN_MAX - 1, SHORT_LEN_MAX, SHORT_LEN_MAX + 1, NAME_LEN_MAX].map(of).into();
        assert!(names.is_sorted() && names.windows(2).all(|two| two[0] != two[1]));
        for name in &names {
            assert_eq!(name.as_bytes(), vec![b'x'; name.as_bytes().len()]);
            assert_eq!(hashed(name), hashed(name.as_bytes()), "a map finds it by its bytes");
        }
        assert!(
            Name::new("y").unwrap() > of(NAME_LEN_MAX) && Name::new("a\0").unwrap() > Name::new("a").unwrap()
        );
    }
}
