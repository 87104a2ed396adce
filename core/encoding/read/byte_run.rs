//! Reads a sequence whose elements take one byte each.

use serde::de::value::U8Deserializer;
use serde::de::{DeserializeSeed, SeqAccess};

use super::{Head, Reader, too_many_elements};
use crate::encoding::{Error, is_byte, tag};

/// A test fails if serde renames it.
const BYTES_VISITOR: &str = "serde_core::de::impls::<impl serde_core::de::Deserialize<'_> for alloc::vec::Vec<_>>::deserialize::VecVisitor<u8>";

/// Each byte with its tag.
static TAGGED: [[u8; 2]; 256] = {
    let mut tagged = [[tag::U8; 2]; 256];
    let mut byte = 0;
    while byte < tagged.len() {
        tagged[byte][1] = byte as u8;
        byte += 1;
    }
    tagged
};

impl<'de> Reader<'de> {
    /// Takes the elements of a long sequence in one step, if all are numbers below 128. Text in a `Vec<u8>` is written
    /// that way.
    #[inline]
    pub(super) fn with_byte_run(&mut self, head: Head<'de>) -> Head<'de> {
        if let Head::Seq(Some(len)) = head
            && len > tag::SMALL_LEN_MAX
            && let Some((run, rest)) = self.input.split_at_checked(len)
            && run.is_ascii()
        {
            self.input = rest;
            return Head::ByteSeq(run);
        }
        head
    }
}

/// True for serde's own visitor of a `Vec<u8>`, which only pushes each element. A user's visitor may do anything, so it gets
/// its elements one by one. As with [`is_byte`], the name only selects the faster of two ways to the same result.
#[inline]
pub(super) fn collects_bytes<V>() -> bool {
    std::any::type_name::<V>() == BYTES_VISITOR
}

/// Copies the bytes into the empty vector that such a visitor has returned.
#[inline]
pub(super) fn fill<T>(value: &mut T, bytes: &[u8]) -> Result<(), Error> {
    match castaway::cast!(value, &mut Vec<u8>) {
        Ok(vector) => {
            *vector = bytes.to_vec();
            Ok(())
        }
        Err(_) => Err(Error::new("serde's visitor of bytes has returned another type")),
    }
}

/// The elements of such a sequence.
pub(super) struct ByteRun<'a, 'de> {
    reader: &'a mut Reader<'de>,
    len: usize,
    left: std::slice::Iter<'de, u8>,
}

impl<'a, 'de> ByteRun<'a, 'de> {
    #[inline]
    pub(super) fn new(reader: &'a mut Reader<'de>, bytes: &'de [u8]) -> Self {
        Self { reader, len: bytes.len(), left: bytes.iter() }
    }

    #[inline]
    pub(super) fn finish(self, allow_surplus: bool) -> Result<(), Error> {
        let surplus = self.left.len();
        if surplus > 0 && !allow_surplus {
            return Err(too_many_elements(self.len - surplus));
        }
        self.reader.has_skipped_fields |= surplus > 0;
        Ok(())
    }
}

impl<'de> SeqAccess<'de> for ByteRun<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(&byte) = self.left.next() else { return Ok(None) };
        let value = if is_byte::<T::Value>() {
            seed.deserialize(U8Deserializer::new(byte))
        } else {
            // The number may be inside an option or a newtype, so the reader gets it as it would be written alone.
            let alone = &TAGGED[usize::from(byte)][usize::from(byte <= tag::SMALL_MAX)..];
            let rest = std::mem::replace(&mut self.reader.input, alone);
            let value = seed.deserialize(&mut *self.reader);
            self.reader.input = rest;
            value
        };

        match value {
            Ok(value) => Ok(Some(value)),
            Err(err) => Err(err.in_element(self.len - self.left.len() - 1)),
        }
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left.len())
    }
}

#[cfg(test)]
mod tests {
    use serde::de::{Deserialize, Deserializer, Visitor};

    use super::*;

    /// Fails with the name of the visitor that it gets.
    struct Probe;

    impl<'de> Deserializer<'de> for Probe {
        type Error = Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            Err(Error::new(std::any::type_name::<V>()))
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct newtype_struct
            seq tuple tuple_struct map struct enum identifier ignored_any
        }
    }

    #[test]
    fn serde_reads_bytes_with_the_known_visitor() {
        assert_eq!(Vec::<u8>::deserialize(Probe).unwrap_err().to_string(), BYTES_VISITOR);
    }
}
