//! Compares types and derived values with their lines in `samples.txt`.

use bytes::BytesMut;
use data_encoding::HEXLOWER;
use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, Serialize, forward_to_deserialize_any};
use tumen_base::codec;

/// Returns the rest of each line that begins with this name.
fn lines_of(name: &str) -> Vec<&'static str> {
    let lines = include_str!("samples.txt").lines();
    let found: Vec<&str> = lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).collect();
    assert!(!found.is_empty(), "samples.txt has no line for {name}");
    found
}

/// Asserts that each sample of the type decodes as its variant, and encodes to the same bytes. Returns the samples.
pub(crate) fn assert_bytes<T: Serialize + DeserializeOwned>(name: &str) -> Vec<T> {
    let mut variants: &[&str] = &[];
    drop(T::deserialize(VariantNames(&mut variants)));

    let check = |line: &str| {
        let (variant, hex) = line.split_once(' ').expect("a sample has a variant and bytes");
        let bytes = HEXLOWER.decode(hex.as_bytes()).expect("a sample is hexadecimal");
        if variant != "-" {
            assert_eq!(variants.get(usize::from(bytes[0])), Some(&variant), "variant {} of {name}", bytes[0]);
        }

        let value: T = codec::decode_body(&bytes).unwrap_or_else(|err| panic!("{name} {variant}: {err}"));
        let mut encoded = BytesMut::new();
        codec::encode_body_into(&value, &mut encoded).expect("a sample is small");
        assert_eq!(HEXLOWER.encode(&encoded), hex, "{name} {variant}");
        value
    };
    lines_of(name).into_iter().map(check).collect()
}

/// Asserts that a derived value has its pinned text.
#[allow(dead_code, reason = "not every test program derives values")]
pub(crate) fn assert_text(name: &str, value: impl std::fmt::Display) {
    assert_eq!(lines_of(name), [value.to_string()], "{name}");
}

/// Notes the variants of the enum that tries to read from it.
struct VariantNames<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for VariantNames<'_> {
    type Error = Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = variants;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no value"))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
